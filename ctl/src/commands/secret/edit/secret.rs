//! `coffer secret edit`. Works like `config edit`, except that the file must be in memory and is
//! always deleted.

use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::process::Command;

use coffer_core::secret::{Class, fields};
use coffer_core::words::quoted;
use coffer_shared::private_file;

use super::{Draft, EditError, MEMORY, run_editor, store};
use crate::client::{CallError, Client, RejectionKind};
use crate::commands::secret::{folder, rotate};
use crate::exit::Failure;
use crate::host::Host;
use crate::plaintext::Plaintext;
use crate::platform::{LinuxOnly, require_linux};
use crate::{context, out};

/// Edits a secret and prints its new version number.
pub(super) async fn edit(host: &Host, reference: &str) -> Result<(), Failure> {
    let memory_dir = memory_dir()?;
    let client = Client::connect(host).await?;
    let mut original = match client.read_secret(reference).await {
        Err(error @ CallError::Refused { refusal: RejectionKind::NotFound, .. }) => {
            return Err(suggest_folder(&client, reference, error.into()).await);
        }
        result => result?,
    };
    // The editor may stay open for a long time, so `store` makes a new connection.
    drop(client);

    if original.is_object {
        original.value = fields::pretty(original.value.expose())?.into();
    }

    let name = original.name.as_str();
    let draft = Draft::create(&memory_dir, original.name.last_segment(), original.value.expose())?;
    run_editor(&draft, Class::Secret)?;
    let mut value = Plaintext::read_or_prompt(Class::Secret, name, Some(&draft.file))?;
    // Delete the plaintext file as soon as it has been read.
    drop(draft);

    // Editors add a trailing newline, which would change a password. Remove it unless the original
    // value had one.
    if !original.value.expose().ends_with(b"\n") {
        value.trim_newline();
    }

    if value.expose() == original.value.expose() {
        return Ok(out::text(rotate::format_result(name, rotate::UNCHANGED))?);
    }

    let expected = NonZeroU64::new(original.version_index);
    let number = store(host, Class::Secret, name, expected, value, original.is_object).await?;
    Ok(out::text(rotate::format_result(name, number))?)
}

/// Adds a hint to a failure if the name is that of a folder without its slash.
async fn suggest_folder(client: &Client, name: &str, failure: Failure) -> Failure {
    let path = format!("{name}/");
    if folder::list_prefix(client, &path).await.is_ok_and(|secrets| !secrets.is_empty()) {
        return failure
            .with_note(format!("To edit the folder: coffer secret edit {}", quoted(&path)));
    }
    failure
}

pub(super) fn memory_dir() -> Result<PathBuf, Failure> {
    require_linux(LinuxOnly::SecretEdit)?;
    let dirs = context::env_dir("XDG_RUNTIME_DIR").into_iter().chain([MEMORY.into()]);
    Ok(find_in_memory_dir(dirs).ok_or(EditError::NoMemory)?)
}

/// Keeps the editor's swap files and history off the disk where possible. By default, Vim writes
/// deleted lines to `~/.viminfo`.
pub(super) fn confine_editor_files(dir: &Path, editor: &str, command: &mut Command) {
    command.env("TMPDIR", dir).env("XDG_STATE_HOME", dir);
    if is_vim(editor) {
        // Turn off the swap file and `.viminfo`, and then the undo and backup files.
        command.args(["-n", "-i", "NONE"]);
        command.args(["-c", "setlocal noundofile", "-c", "set nobackup nowritebackup"]);
    }
}

/// Returns whether the editor is Vim. Follows symlinks, since `vi` and `editor` often point to it.
fn is_vim(editor: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let program = editor.split_whitespace().next().unwrap_or_default();
    let resolved =
        std::env::split_paths(&path).find_map(|dir| dir.join(program).canonicalize().ok());
    let name = resolved.as_deref().and_then(Path::file_stem);
    name.is_some_and(|name| name == "vim" || name == "nvim")
}

fn find_in_memory_dir(dirs: impl IntoIterator<Item = PathBuf>) -> Option<PathBuf> {
    dirs.into_iter().find(|dir| private_file::is_in_memory(dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_memory_file_systems_are_used() {
        let dirs = ["/nowhere", "/proc", MEMORY].map(PathBuf::from);
        assert_eq!(find_in_memory_dir(dirs), Some(MEMORY.into()));
    }
}
