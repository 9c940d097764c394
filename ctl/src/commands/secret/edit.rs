//! `coffer config edit`: opens the value in an editor and saves any change as a new version. The
//! `secret` submodule handles secrets.

pub(super) mod folder;
mod secret;

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::num::NonZeroU64;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use coffer_core::name::SecretName;
use coffer_core::secret::{Class, fields};
use coffer_core::words::quoted;
use zeroize::Zeroizing;

use super::rotate;
use super::wait::{self, Goal};
use crate::args::folders::ChangeWaitArgs;
use crate::client::{Client, Content, Rotation};
use crate::exit::Failure;
use crate::host::Host;
use crate::human::os_error;
use crate::plaintext::Plaintext;
use crate::signals::{self, Signals};
use crate::{environment, out, random};

/// The preferred directory for the temporary file. It is a tmpfs, so its contents do not survive a
/// reboot.
const MEMORY: &str = "/dev/shm";

/// An error from editing a value.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EditError {
    #[error(
        "secrets can only be edited in memory, but neither XDG_RUNTIME_DIR nor {MEMORY} is a tmpfs; use 'coffer secret rotate' instead"
    )]
    NoMemory,
    #[error("cannot write {}: {reason}", .file.display())]
    Write { file: PathBuf, reason: String },
    #[error("cannot read {}: {reason}", .file.display())]
    Read { file: PathBuf, reason: String },
    #[error("cannot start a shell for the editor: {0}")]
    Shell(String),
    #[error(
        "the editor '{editor}' failed ({status}): nothing was changed; set EDITOR to use another one"
    )]
    Editor { editor: String, status: ExitStatus },
}

/// Edits a config and prints its new version number. If saving fails, the edited file is kept.
async fn edit_config(host: &Host, reference: &str) -> Result<(), Failure> {
    let class = Class::Config;
    let mut config = Client::connect(host).await?.inspect_secret(class, reference).await?;
    let is_object =
        config.versions.iter().any(|version| version.number == config.current && version.is_object);
    // Show an object as formatted JSON, which is easier to edit.
    if is_object {
        config.data = [fields::pretty(&config.data)?.expose(), b"\n"].concat();
    }

    // Validate the name to prevent path traversal, since it becomes a file name.
    let name = SecretName::parse(&config.spec().name)?;
    let memory_dir = PathBuf::from(MEMORY);
    let parent = if memory_dir.is_dir() { memory_dir } else { std::env::temp_dir() };
    let mut draft = Draft::create(&parent, name.last_segment(), &config.data)?;

    // Read the file even if the editor failed, so that any edits that it saved are kept.
    let editor_result = run_editor(&draft, class);
    let text = draft.read()?;
    if text == config.data {
        editor_result?;
        return Ok(out::text(rotate::format_result(name.as_str(), rotate::UNCHANGED))?);
    }

    // From here on, every error must keep the file and say where it is.
    let stored = async {
        editor_result?;
        let value = Plaintext::from_bytes(class, "the editor", Zeroizing::new(text))?;
        let expected = NonZeroU64::new(config.version_index);
        store(host, class, name.as_str(), expected, value, is_object).await
    };
    let number =
        stored.await.map_err(|failure| failure.with_note(draft.keep(name.as_str(), is_object)))?;
    Ok(out::text(rotate::format_result(name.as_str(), number))?)
}

pub(super) async fn edit_and_wait(
    host: &Host,
    class: Class,
    reference: &str,
    args: ChangeWaitArgs,
) -> Result<(), Failure> {
    match class {
        Class::Secret => secret::edit(host, reference).await?,
        Class::Config => edit_config(host, reference).await?,
    }

    if args.wait.is_some() {
        let client = Client::connect(host).await?;
        let goal = Goal { canary: false, holders: args.wait };
        wait::until(&client, class, &[(reference, 0)], goal, Duration::from_nanos(args.timeout))
            .await?;
    }
    Ok(())
}

/// Stores `value` as a new version, unless the object has changed since version index `expected`.
async fn store(
    host: &Host,
    class: Class,
    name: &str,
    expected: Option<NonZeroU64>,
    value: Plaintext,
    is_object: bool,
) -> Result<u32, Failure> {
    let content = if is_object { Content::Object } else { Content::Raw };
    let rotation = Rotation { is_active: true, content, expected, ..Rotation::default() };
    // Reconnect, since the connection may have closed while the editor was open.
    let client = Client::connect(host).await?;
    let values = vec![(name.to_owned(), value)];
    let numbers = client.rotate_secrets(class, values, rotation).await?;
    Ok(numbers.into_iter().next().unwrap_or_default())
}

/// Runs the editor and waits for it to exit.
fn run_editor(draft: &Draft, class: Class) -> Result<(), EditError> {
    let editor = editor(environment::lookup_env);
    // Run the editor through a shell, because `VISUAL` or `EDITOR` may contain flags or a full
    // command line.
    let line = format!("{editor} \"$@\"");
    let mut command = Command::new("sh");
    command.args(["-c", &line, &editor]);
    if class == Class::Secret {
        secret::confine_editor_files(&draft.dir, &editor, &mut command);
    }
    draft.is_in_editor.store(true, Ordering::SeqCst);
    let status = command.arg(&draft.file).status();
    draft.is_in_editor.store(false, Ordering::SeqCst);
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(EditError::Editor { editor, status }),
        Err(error) => Err(EditError::Shell(os_error(&error))),
    }
}

/// Returns the user's editor. An empty variable counts as unset.
fn editor(variable: impl Fn(&str) -> Option<String>) -> String {
    let mut candidates = ["VISUAL", "EDITOR"].into_iter().filter_map(variable);
    candidates.find(|line| !line.trim().is_empty()).unwrap_or_else(|| "vi".to_owned())
}

/// A private temporary file for the editor. Unless `keep` is called, its directory is removed on
/// drop, along with any other files that the editor created there.
struct Draft {
    dir: PathBuf,
    file: PathBuf,
    is_kept: bool,
    is_in_editor: Arc<AtomicBool>,
}

impl Draft {
    /// Creates a draft that does not outlive a signal, such as Ctrl-C. While the editor runs, signals
    /// are left to it. At any other time they end this process, also after the draft is gone.
    fn create(parent: &Path, name: &str, text: &[u8]) -> Result<Self, Failure> {
        let dir = parent.join(format!("coffer-edit-{}", random::hex::<8>()));
        let draft =
            Self { file: dir.join(name), dir, is_kept: false, is_in_editor: Arc::default() };

        // Signals need a thread of their own, because the main one blocks while it asks a question.
        let dir = draft.dir.clone();
        let is_in_editor = Arc::clone(&draft.is_in_editor);
        Signals::on_own_thread(move || {
            if !is_in_editor.load(Ordering::SeqCst) {
                fs::remove_dir_all(&dir).ok();
                signals::exit_interrupted();
            }
        })
        .map_err(Failure::startup)?;

        draft.write(text).map_err(|error| EditError::Write {
            file: draft.file.clone(),
            reason: os_error(&error),
        })?;
        Ok(draft)
    }

    fn write(&self, text: &[u8]) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(&self.dir)?;
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&self.file);
        file?.write_all(text)
    }

    fn read(&self) -> Result<Vec<u8>, EditError> {
        fs::read(&self.file)
            .map_err(|error| EditError::Read { file: self.file.clone(), reason: os_error(&error) })
    }

    /// Keeps the file and returns a message with its location.
    fn keep(&mut self, name: &str, is_object: bool) -> String {
        let flag = if is_object { " --json" } else { "" };
        self.is_kept = true;
        let name = quoted(name);
        let file = quoted(self.file.display());
        format!(
            "your edits are saved until the next reboot; to apply them, run: coffer config rotate{flag} {name} {file}"
        )
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.is_kept {
            fs::remove_dir_all(&self.dir).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn editor_comes_from_environment_or_defaults_to_vi() {
        for (visual, editor_var, expected) in [
            (None, None, "vi"),
            (None, Some("nano"), "nano"),
            (Some("code --wait"), Some("nano"), "code --wait"),
            (Some(" "), Some("nano"), "nano"),
            (Some(""), Some(""), "vi"),
        ] {
            let variable = |name: &str| match name {
                "VISUAL" => visual.map(str::to_owned),
                _ => editor_var.map(str::to_owned),
            };
            assert_eq!(editor(variable), expected, "{visual:?}, {editor_var:?}");
        }
    }
}
