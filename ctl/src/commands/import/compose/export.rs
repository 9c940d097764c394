//! `coffer export compose`: puts the current values back into an app's env files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use coffer_core::environment::{Folder, parse_value};
use coffer_core::placeholder;
use coffer_core::words::truncated_list;
use coffer_shared::dotenv::replace_value;
use coffer_shared::private_file::WriteError;
use zeroize::Zeroizing;

use super::env_file::{self, DOTENV, has_placeholder, path_of};
use super::override_file::{Choices, OVERRIDE};
use super::project::{Project, Texts};
use super::{NAMES_SHOWN, volume};
use crate::args::ExportComposeArgs;
use crate::client::Client;
use crate::commands::secret::confirm;
use crate::exit::Failure;
use crate::host::Host;
use crate::out;
use crate::platform::{LinuxOnly, require_linux};

/// Undoes an import: writes the current values into the app's env files, and removes the override.
pub(crate) async fn export(host: &Host, args: &ExportComposeArgs) -> Result<(), Failure> {
    require_linux(LinuxOnly::Compose)?;
    let project = Project::open(&args.project)?;
    let override_path = project.override_path();
    // This fails for a file that Coffer did not write, which must not be removed below.
    Choices::load(&override_path)?;

    let references: BTreeSet<_> = project.references().collect();
    if references.is_empty() && !override_path.exists() {
        let text = "this app's env files have no placeholders, so there is nothing to export";
        return Err(Failure::new(text));
    }
    if !args.force {
        refuse_tracked_files(&project)?;
    }

    let values = read_values(host, args, &project, &references).await?;
    let texts = fill_in(&project, &values)?;

    // Write the first file last. It names the override, which the others need for as long as they
    // have placeholders.
    for (file, text) in project.env_files.iter().zip(texts).rev() {
        file.require_unchanged()?;
        if text == file.text {
            continue;
        }
        // A `.env` that is now empty held only the lines that the import added.
        if text.is_empty() && file.name == Path::new(DOTENV) {
            remove(&file.path)?;
        } else if let Some(metadata) = &file.metadata {
            env_file::write(&file.path, &text, metadata)?;
        }
    }
    remove(&override_path)?;

    Ok(out::line(format_args!(
        "The env files have their values again, and {OVERRIDE} is gone. Coffer keeps its copies,\n\
         but a rotation no longer reaches the app.\n\
         Recreate the containers, which then no longer need Coffer:\n  {} up -d",
        project.command(&project.files)
    ))?)
}

fn refuse_tracked_files(project: &Project) -> Result<(), Failure> {
    let mut changed = project.env_files.iter().filter(|file| file.references().next().is_some());
    let Some(file) = changed.find(|file| may_be_tracked(&file.path)) else { return Ok(()) };
    Err(Failure::new(format_args!(
        "Git tracks {}, so the values could be committed: run 'git rm --cached' on it first, or pass --force",
        file.name.display()
    )))
}

/// Returns the env files with values in place of their placeholders, and without the override.
fn fill_in(
    project: &Project,
    values: &BTreeMap<&str, Zeroizing<String>>,
) -> Result<Texts, Failure> {
    let mut edits = Vec::from_iter(project.edit_to_remove_override());
    for (index, file) in project.env_files.iter().enumerate() {
        for content in file.contents().filter(|content| has_placeholder(&content.text)) {
            if content.has_variable {
                return Err(Failure::new(format_args!(
                    "a line in {} has both a placeholder and a reference to a variable: make two lines of it",
                    file.name.display()
                )));
            }
            let value =
                placeholder::fill(&content.text, |reference| Some(values.get(reference)?.as_str()));
            edits.push((index, replace_value(content, &Zeroizing::new(value))));
        }
    }
    Ok(project.edited(edits))
}

/// Says which values would be written, asks, and then reads the current one for each reference.
async fn read_values<'a>(
    host: &Host,
    args: &ExportComposeArgs,
    project: &Project,
    references: &BTreeSet<&'a str>,
) -> Result<BTreeMap<&'a str, Zeroizing<String>>, Failure> {
    if references.is_empty() {
        return Ok(BTreeMap::new());
    }
    let client = Client::connect(host).await?;

    // Without `--prefix`, use the folder that the app's volume follows.
    let existing = volume::find_for(&client, project).await?;
    let followed = existing
        .and_then(|volume| Folder::parse(volume::environment(&volume).folders.first()?).ok());
    let folder = args.prefix.clone().or(followed).ok_or_else(|| {
        Failure::new("the app's volume is gone, or hidden from you: name its folder with --prefix")
    })?;

    let paths: Vec<_> = references.iter().map(|reference| path_of(reference).to_owned()).collect();
    let list = truncated_list(&paths, NAMES_SHOWN);
    out::line(format_args!("These values in {folder} go into the env files: {list}"))?;
    confirm::proceed(host, args.yes, "this writes the app's secrets to disk")?;

    // The connection may have closed during the question.
    let client = Client::connect(host).await?;
    let names: Vec<_> = paths.iter().map(|path| format!("{folder}{path}@current")).collect();
    let secrets = client.read_all(&names).await?;

    let mut values = BTreeMap::new();
    for (reference, secret) in references.iter().zip(&secrets) {
        let value = parse_value(secret.value.expose()).map_err(|reason| {
            Failure::new(format_args!("cannot export {}: {reason}", secret.name))
        })?;
        values.insert(*reference, Zeroizing::new(value.to_owned()));
    }
    Ok(values)
}

fn remove(path: &Path) -> Result<(), WriteError> {
    if !path.exists() {
        return Ok(());
    }
    fs::remove_file(path).map_err(|error| WriteError::new(path, &error))
}

/// Returns whether a file is in a repository, and Git does not say that it is untracked.
fn may_be_tracked(path: &Path) -> bool {
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else { return false };
    let Some(repository) = dir.ancestors().find_map(|dir| dir.join(".git").metadata().ok()) else {
        return false;
    };

    // A repository's settings can make Git run a program, so it runs as their owner.
    let mut git = Command::new("git");
    if rustix::process::geteuid().is_root() {
        git.uid(repository.uid()).gid(repository.gid());
    }
    git.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    git.env("GIT_ALLOW_PROTOCOL", "");
    git.args(["-c", "core.fsmonitor=false", "ls-files", "--error-unmatch", "--"]);

    let output = git.arg(name).current_dir(dir).output();
    !output.is_ok_and(|output| output.status.code() == Some(1))
}
