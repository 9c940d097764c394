//! One env file of a Compose app, and the edits to its values.

use std::fs::{self, Metadata};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Component, Path, PathBuf};

use coffer_core::placeholder;
use coffer_shared::dotenv::{self, Content, Edit, Variable};
use coffer_shared::private_file::{self, WriteError};
use zeroize::Zeroizing;

use crate::commands::import::env;
use crate::exit::Failure;

pub(super) const DOTENV: &str = ".env";

pub(super) struct EnvFile {
    /// Its path as the project names it, relative to the project's directory if it is below that.
    pub name: PathBuf,
    /// The file behind any symlinks.
    pub path: PathBuf,
    /// Its owner and mode when it was read, unless it does not exist.
    pub metadata: Option<Metadata>,
    pub text: Zeroizing<String>,
    pub variables: Vec<Variable>,
}

impl EnvFile {
    /// Reads a file. One that does not exist yet is empty.
    pub(super) fn read(dir: &Path, path: &Path) -> Result<Self, Failure> {
        let name = path.strip_prefix(dir).unwrap_or(path).to_owned();
        let metadata = path.metadata().ok();
        let text = if metadata.is_some() { env::read_text(path)? } else { Zeroizing::default() };
        let variables = dotenv::parse(&text)
            .map_err(|reason| Failure::new(format_args!("{}, {reason}", name.display())))?;

        Ok(Self { name, path: real_path(path), metadata, text, variables })
    }

    /// Returns the path of a variable's secret within the app's folder.
    pub(super) fn secret_path(&self, variable: &str) -> String {
        if self.name == Path::new(DOTENV) {
            return variable.to_owned();
        }

        // Where the project lies differs from host to host, so only a relative path is kept whole.
        let name = if self.name.is_absolute() { self.file_name().as_ref() } else { &*self.name };
        let mut path = String::new();
        for component in name.components() {
            let Component::Normal(segment) = component else { continue };
            let segment = segment.to_string_lossy().replace(|c| !placeholder::is_path_char(c), "_");
            path.extend([segment.trim_start_matches('.'), "/"]);
        }
        path + variable
    }

    pub(super) fn file_name(&self) -> &str {
        self.name.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }

    pub(super) fn contents(&self) -> impl Iterator<Item = &Content> {
        self.variables.iter().filter_map(|variable| variable.value.as_ref())
    }

    /// Returns the definition that counts, which is the last.
    pub(super) fn value_of(&self, name: &str) -> Option<&Content> {
        let mut named = self.variables.iter().rev().filter(|variable| variable.name == name);
        named.find_map(|variable| variable.value.as_ref())
    }

    pub(super) fn references(&self) -> impl Iterator<Item = &str> {
        self.contents().flat_map(|content| placeholder::references(&content.text))
    }

    /// Returns whether a reference is in the line that its path was named after.
    pub(super) fn defines(&self, reference: &str) -> bool {
        let path = path_of(reference);
        let mut lines = self.variables.iter().filter(|line| self.secret_path(&line.name) == path);
        lines.any(|line| line.value.as_ref().is_some_and(|value| value.text.contains(reference)))
    }

    pub(super) fn edited(&self, edits: Vec<Edit>) -> Zeroizing<String> {
        dotenv::apply(&self.text, edits)
    }

    /// Fails if someone has changed the file since it was read.
    pub(super) fn require_unchanged(&self) -> Result<(), Failure> {
        if Self::read(Path::new(""), &self.path)?.text == self.text {
            return Ok(());
        }
        let name = self.name.display();
        Err(Failure::new(format_args!("{name} has changed meanwhile: run this command again")))
    }
}

pub(super) fn has_placeholder(text: &str) -> bool {
    placeholder::references(text).next().is_some()
}

/// Returns the path within the app's folder that a placeholder's reference names.
pub(super) fn path_of(reference: &str) -> &str {
    let (_tag, path) = placeholder::split(reference);
    path
}

pub(super) fn real_path(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// Replaces a file atomically, and gives it the owner and the mode in `original`.
pub(super) fn write(path: &Path, text: &str, original: &Metadata) -> Result<(), Failure> {
    let temp_path = path.with_added_extension("coffer-new");
    fs::remove_file(&temp_path).ok();
    let mut file = private_file::create(&temp_path)?;

    let result: io::Result<()> = file.write_all(text.as_bytes()).and_then(|()| {
        let created = file.metadata()?;
        let is_same_owner = (created.uid(), created.gid()) == (original.uid(), original.gid());
        if !is_same_owner
            && let Err(error) = fchown(&file, Some(original.uid()), Some(original.gid()))
            && path.exists()
        {
            return Err(error);
        }
        file.set_permissions(original.permissions())?;
        file.sync_all()?;

        fs::rename(&temp_path, path)?;
        path.parent().map_or(Ok(()), |dir| fs::File::open(dir)?.sync_all())
    });

    fs::remove_file(&temp_path).ok();
    Ok(result.map_err(|error| WriteError::new(path, &error))?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use coffer_shared::dotenv::replace_value;

    use super::*;

    #[test]
    fn secret_path_includes_every_file_but_dotenv() {
        for (path, expected) in [
            ("/none/app/.env", "PW"),
            ("/none/app/env/db one.env", "env/db_one.env/PW"),
            ("/none/app/.env.production", "env.production/PW"),
            ("/none/.env", "env/PW"),
        ] {
            let file = EnvFile::read(Path::new("/none/app"), Path::new(path)).unwrap();
            assert_eq!(file.secret_path("PW"), expected);
        }
    }

    #[test]
    fn edit_keeps_comments_symlinks_and_modes() {
        let dir = coffer_testkit::temp_dir();
        let [real, link] = ["app.conf", DOTENV].map(|name| dir.path().join(name));
        fs::write(&real, "\u{feff}# one\r\nexport A = b # two\r\nC='d\ne' # three\nF: g").unwrap();
        fs::set_permissions(&real, fs::Permissions::from_mode(0o640)).unwrap();
        symlink("app.conf", &link).unwrap();

        let file = EnvFile::read(dir.path(), &link).unwrap();
        let edits = file.contents().map(|content| replace_value(content, "x\0")).collect();
        write(&file.path, &file.edited(edits), file.metadata.as_ref().unwrap()).unwrap();

        let expected = "\u{feff}# one\r\nexport A = X # two\r\nC=X # three\nF: X";
        assert_eq!(fs::read_to_string(&link).unwrap(), expected.replace('X', r#""x\0000""#));
        assert!(link.is_symlink() && file.require_unchanged().is_err());
        assert_eq!(real.metadata().unwrap().mode() & 0o777, 0o640);
    }
}
