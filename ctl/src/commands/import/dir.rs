//! `import dir`: imports each regular file in a directory as a secret.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use coffer_core::secret::Class;
use rustix::fs::OFlags;
use rustix::io::Errno;

use super::target::{SourceValue, Target};
use crate::args::ImportArgs;
use crate::client::Labels;
use crate::exit::Failure;
use crate::host::Host;
use crate::human::os_error;
use crate::limits::IMPORT_MAX;
use crate::plaintext::Plaintext;
use crate::platform::open_beneath;

/// An error from reading the directory.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum DirError {
    #[error("cannot read the directory {dir}: {reason}")]
    Unreadable { dir: String, reason: String },
    #[error("{0} has more than {IMPORT_MAX} entries")]
    TooMany(String),
}

/// The reason that a directory entry was not imported.
#[derive(Debug, PartialEq, Eq)]
enum EntryError {
    Skipped(&'static str),
    Failed(String),
}

/// Imports each file in the directory. A file that fails does not stop the others.
pub(super) async fn import(
    host: &Host,
    args: &ImportArgs,
    path: &Path,
    is_recursive: bool,
) -> Result<(), Failure> {
    let dir_name = path.display().to_string();
    let unreadable =
        |error| DirError::Unreadable { dir: dir_name.clone(), reason: os_error(&error) };

    let dir = File::open(path).map_err(unreadable)?;
    let names = list_entry_names(path, is_recursive).map_err(unreadable)?;
    if names.len() > IMPORT_MAX {
        return Err(DirError::TooMany(dir_name).into());
    }

    let mut target = Target::open(host, args, &[Class::Secret]).await?;
    for name in names {
        let source = name.to_string_lossy().into_owned();
        match open(&dir, &name) {
            Ok(file) => target.import_value(read(source, file)).await,
            Err(EntryError::Skipped(reason)) => target.skip(source, reason),
            Err(EntryError::Failed(reason)) => target.fail(source, reason),
        }
    }
    target.finish(&dir_name)
}

fn read(source: String, file: File) -> SourceValue {
    let class = Class::Secret;
    let value = Plaintext::read(class, &source, || Ok(file));
    let looks_like_echo = value.as_ref().is_ok_and(Plaintext::looks_like_echo);
    let note = if looks_like_echo { "it ends with a newline, which was kept" } else { "" };
    SourceValue { class, name: source.clone(), source, labels: Labels::new(), value, note }
}

/// Returns the directory's entry names, sorted. Reads at most `IMPORT_MAX + 1` entries, which is
/// enough to detect that there are too many.
fn list_entry_names(path: &Path, is_recursive: bool) -> io::Result<Vec<OsString>> {
    let mut names = Vec::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(path.join(&dir))? {
            if names.len() > IMPORT_MAX {
                return Ok(names);
            }
            let entry = entry?;
            let name = dir.join(entry.file_name());
            // `file_type` does not follow symlinks, so the walk cannot loop or leave the directory.
            if is_recursive && entry.file_type()?.is_dir() && !is_hidden(&name) {
                pending.push(name);
            } else {
                names.push(name.into_os_string());
            }
        }
    }
    names.sort();
    Ok(names)
}

fn is_hidden(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
}

/// Opens a regular file in the directory. Symlinks are followed if they stay inside the directory,
/// because mounted secret volumes often consist of such links.
fn open(dir: &File, name: &OsStr) -> Result<File, EntryError> {
    use EntryError::{Failed, Skipped};

    if is_hidden(Path::new(name)) {
        return Err(Skipped("a hidden file"));
    }

    // Use `NONBLOCK` so that a FIFO without a writer does not hang the open.
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
    let file = match open_beneath(dir, name, flags) {
        Ok(file) => file,
        Err(Errno::XDEV) => return Err(Skipped("a symlink that points outside the directory")),
        // Linux and macOS report a socket with different errors.
        Err(Errno::NXIO | Errno::OPNOTSUPP) => return Err(Skipped("not a regular file")),
        Err(error) => return Err(Failed(os_error(&io::Error::from(error)))),
    };

    // Check the open file and not its path, which could have been swapped in the meantime.
    match file.metadata() {
        Ok(metadata) if metadata.is_file() => Ok(file),
        Ok(metadata) if metadata.is_dir() => Err(Skipped("a directory: import it separately")),
        Ok(_) => Err(Skipped("not a regular file")),
        Err(error) => Err(Failed(os_error(&error))),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::random;

    #[test]
    fn opens_only_regular_files_inside_directory() {
        let path = std::env::temp_dir().join(format!("coffer-import-{}", random::hex::<8>()));
        fs::create_dir_all(path.join("inner")).unwrap();
        for (name, text) in [("plain", "a"), (".hidden", "b"), ("inner/file", "c")] {
            fs::write(path.join(name), text).unwrap();
        }
        for (name, target) in [("in", "inner/file"), ("out", "/etc/hostname"), ("up", "../x")] {
            symlink(target, path.join(name)).unwrap();
        }
        let dir = File::open(&path).unwrap();
        let read = |name: &str| -> Result<String, EntryError> {
            let mut text = String::new();
            open(&dir, OsStr::new(name))?.read_to_string(&mut text).unwrap();
            Ok(text)
        };
        let skipped = |reason| Err(EntryError::Skipped(reason));
        for (name, expected) in [
            ("plain", Ok("a".to_owned())),
            ("in", Ok("c".to_owned())),
            (".hidden", skipped("a hidden file")),
            ("inner", skipped("a directory: import it separately")),
            ("out", skipped("a symlink that points outside the directory")),
            ("up", skipped("a symlink that points outside the directory")),
            ("none", Err(EntryError::Failed("no such file or directory".to_owned()))),
        ] {
            assert_eq!(read(name), expected, "{name}");
        }
        assert_eq!(list_entry_names(&path, false).unwrap().len(), 6);
        fs::remove_dir_all(&path).unwrap();
    }
}
