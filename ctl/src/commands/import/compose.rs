//! `coffer import compose`: moves the values in a Compose app's env files into a folder, and leaves
//! placeholders that the container runtime fills in (`coffer_core::placeholder`).
//!
//! The steps are ordered so that the app works, and the import can be repeated, after each of them:
//! the values are stored and read back, the volume gets them, the override is written, `.env` names
//! it, and only then do the other files change.

mod config;
mod env_file;
mod export;
mod override_file;
mod plan;
mod program;
mod project;
mod volume;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io::{self, IsTerminal as _};
use std::path::Path;

use coffer_core::environment::{Folder, SOCKET};
use coffer_core::name::Folded;
use coffer_core::words::{quoted, truncated_list};
use coffer_http::unix::percent_encode_for_docker;
use serde_json::{Value, json};

use super::report::{Outcome, Report};
use crate::args::{ImportComposeArgs, SetupArgs, SetupDockerArgs};
use crate::client::{Client, ReadSecret};
use crate::commands::secret::batch::Batch;
use crate::commands::secret::{confirm, folder};
use crate::commands::volume::setup;
use crate::exit::Failure;
use crate::host::Host;
use crate::listing::Format;
use crate::out;
use crate::platform::{LinuxOnly, require_linux};
pub(crate) use export::export;
use override_file::{Choices, OVERRIDE};
use plan::{Entry, Plan};
pub(super) use project::DEFAULT_FILES;
use project::{Project, Texts};
use volume::AppVolume;

const NAMES_SHOWN: usize = 10;
const SERVICES_SHOWN: usize = 3;

/// The files as they will be, and the configuration that they must then produce.
struct Rewrite {
    texts: Texts,
    override_text: String,
    expected: Value,
}

/// A file to write, and what it had before, unless it is new.
struct Change<'a> {
    path: &'a Path,
    metadata: &'a Metadata,
    old: Option<&'a str>,
    new: &'a str,
}

/// Plans the import, shows the plan, and carries it out once the user agrees. Nothing is changed
/// before that. `local` is this host's daemon, which may be a worker.
pub(super) async fn import(
    host: &Host,
    local: &Host,
    args: &ImportComposeArgs,
) -> Result<(), Failure> {
    require_linux(LinuxOnly::Compose)?;
    let format = Format::parse(args.format.as_deref(), false)?;
    let is_table = format == Format::Table;
    let folder = &args.prefix;

    let project = open_project(args).await?;
    let client = Client::connect(host).await?;
    let mut volume = AppVolume::find(&client, args, &project).await?;
    volume.require_permissions(&client, folder).await?;
    volume.place(host, &client, args).await?;

    let choices = choose(args, &project)?;
    let plan = Plan::new(&project, folder, &volume.tag, &choices.keep)?;
    project.require_files_of(&running_containers(&plan).await)?;

    // The volume needs the values of earlier imports too.
    let earlier = project.references().map(env_file::path_of);
    let paths: BTreeSet<_> = earlier.chain(plan.moved().map(|entry| entry.path.as_str())).collect();
    let batch = review(&client, args, &plan, &paths, &format).await?;

    let rewrite = Rewrite::new(&plan, &choices, volume.name(), args)?;
    if !batch.is_empty() {
        // Learn from a dry run whether the managers would refuse, before anything is changed.
        batch.send(&client, true).await?;
    }
    if is_table {
        out::line(describe(&plan, &choices, &volume))?;
    }

    let needs_runtime = check_host(local, args, &format).await?;
    if args.dry_run {
        if is_table {
            out::line("This was a dry run: nothing was changed.")?;
        }
        return Ok(());
    }

    confirm::proceed(host, args.yes, "this rewrites the app's env files")?;
    // Once a value has moved, the cluster has its only copy.
    if plan.moved().next().is_some() && !args.no_backup {
        require_backups(host, &client).await?;
    }
    if needs_runtime {
        let setup = SetupArgs { yes: args.yes, dry_run: false, remove: false };
        setup::run(local, &SetupDockerArgs { setup, engine: args.engine.clone() }).await?;
    }

    // Reconnect, since the connection may have closed during the questions. The module's comment
    // explains the order of these steps.
    let client = Client::connect(host).await?;
    store(&client, &batch, &plan, folder).await?;
    volume.apply(&client, &paths).await?;
    rewrite.apply(&project, &choices)?;

    // In other formats, standard output holds only the report, for a script to parse.
    let text = next_steps(&plan, folder);
    if is_table {
        out::line(text)?;
    } else {
        out::error_line(text);
    }
    Ok(())
}

/// Prints what would happen to each value, followed by the warnings. Returns the change to the
/// folder, or an error if the app would have no values in it.
async fn review(
    client: &Client,
    args: &ImportComposeArgs,
    plan: &Plan<'_>,
    paths: &BTreeSet<&str>,
    format: &Format,
) -> Result<Batch, Failure> {
    let (batch, report) = compare(client, args, plan, paths).await?;
    if !report.is_empty() {
        report.print(format)?;
    }
    for warning in warnings::list(plan, &args.prefix) {
        out::notice("warning: ", &warning);
    }
    if paths.is_empty() {
        return Err(Failure::new(
            "this app has no value that can move. If its passwords are in the Compose file itself, replace each with ${NAME}, and put NAME=value in .env",
        ));
    }
    Ok(batch)
}

async fn open_project(args: &ImportComposeArgs) -> Result<Project, Failure> {
    let mut project = Project::open(&args.project)?;
    // `check_host` reports an engine that does not respond.
    let engine = setup::ask_engine("/info").await.unwrap_or_default();
    engine["DefaultRuntime"].as_str().unwrap_or_default().clone_into(&mut project.default_runtime);
    Ok(project)
}

async fn running_containers(plan: &Plan<'_>) -> Value {
    let name = plan.config["name"].as_str().unwrap_or_default();
    let filters = json!({ "label": [format!("com.docker.compose.project={name}")] });
    let path =
        format!("/containers/json?filters={}", percent_encode_for_docker(&filters.to_string()));
    setup::ask_engine(&path).await.unwrap_or_default()
}

/// Adds this command's choices to those of earlier imports.
fn choose(args: &ImportComposeArgs, project: &Project) -> Result<Choices, Failure> {
    for name in &args.keep {
        let mut values = project.env_files.iter().filter_map(|file| file.value_of(name)).peekable();
        if values.peek().is_none() {
            return Err(Failure::new(format!("cannot keep {name}, because no env file sets it")));
        }
        if values.any(|content| env_file::has_placeholder(&content.text)) {
            return Err(Failure::new(format_args!(
                "cannot keep {name}, because it has already moved: run 'coffer export compose' first"
            )));
        }
    }

    let mut choices = Choices::load(&project.override_path())?;
    choices.keep.extend(args.keep.iter().cloned());
    choices.no_restart.extend(args.no_restart.iter().cloned());
    Ok(choices)
}

/// Compares the values that move with the folder. Returns the change to it, and the report.
/// Fails if a stored value differs and `--rotate` was not passed. `paths` has every path that the
/// app needs, including those of earlier imports.
async fn compare(
    client: &Client,
    args: &ImportComposeArgs,
    plan: &Plan<'_>,
    paths: &BTreeSet<&str>,
) -> Result<(Batch, Report), Failure> {
    let folder = &args.prefix;
    let listed = folder::list_prefix(client, folder.as_str()).await?;
    let exists = |path: &str| listed.contains_key(&Folded::of(&format!("{folder}{path}")));

    refuse_dangling(folder, paths.iter().copied().filter(|path| !exists(path)), plan)?;

    let already_stored = plan.moved().filter(|entry| exists(&entry.path));
    let stored = read_current(client, folder, already_stored).await?;

    let uses = config::uses(&plan.config);
    let mut batch = Batch::new(folder.as_str());
    let mut report = Report::default();
    let mut differing = Vec::new();

    for entry in &plan.entries {
        let file = plan.project.env_files[entry.file].name.display();
        let source = format!("{file}:{} {}", entry.line, entry.name);
        if let Some(blocker) = &entry.blocker {
            report.add_secret(source, String::new(), Outcome::Stays.with(blocker));
            continue;
        }

        let existing = stored.get(entry.path.as_str());
        let is_changed = batch.set(&entry.path, entry.content.text.as_bytes(), existing);
        let outcome = match existing {
            None => Outcome::New,
            Some(_) if is_changed => {
                differing.push(entry.path.clone());
                Outcome::Differs
            }
            Some(_) => Outcome::Same,
        };
        let detail = describe_users(&uses, &entry.reference);
        report.add_secret(source, format!("{folder}{}", entry.path), outcome.with(detail));
    }

    if !differing.is_empty() && !args.rotate {
        return Err(Failure::new(format_args!(
            "{folder} has other values for {}, so nothing was changed. \
             To replace them, pass --rotate. On a second host, \
             copy the first host's env files instead",
            truncated_list(&differing, NAMES_SHOWN)
        )));
    }
    Ok((batch, report))
}

/// Fails if one of the `absent` paths, which the folder lacks, is not about to be imported either.
fn refuse_dangling<'a>(
    folder: &Folder,
    absent: impl Iterator<Item = &'a str>,
    plan: &Plan<'_>,
) -> Result<(), Failure> {
    let lacking = absent.filter(|path| plan.moved().all(|entry| entry.path != *path));
    let lacking: Vec<_> = lacking.map(str::to_owned).collect();
    if !lacking.is_empty() {
        return Err(Failure::new(format_args!(
            "the env files have placeholders for {}, which {folder} does not have. Check --prefix, bring them back with 'coffer secret undelete', or correct their lines",
            truncated_list(&lacking, NAMES_SHOWN)
        )));
    }
    Ok(())
}

/// Names the services that use a reference. `uses` has the references of each service.
fn describe_users(uses: &BTreeMap<&str, BTreeSet<&str>>, reference: &str) -> String {
    let users = uses.iter().filter(|(_, references)| references.contains(reference));
    let users: Vec<_> = users.map(|(service, _)| (*service).to_owned()).collect();
    if users.is_empty() {
        return "no service uses it".to_owned();
    }
    format!("for {}", truncated_list(&users, SERVICES_SHOWN))
}

async fn read_current<'a>(
    client: &Client,
    folder: &Folder,
    entries: impl Iterator<Item = &'a Entry<'a>>,
) -> Result<BTreeMap<&'a str, ReadSecret>, Failure> {
    let paths: Vec<_> = entries.map(|entry| entry.path.as_str()).collect();
    let names: Vec<_> = paths.iter().map(|path| format!("{folder}{path}@current")).collect();
    Ok(paths.into_iter().zip(client.read_all(&names).await?).collect())
}

/// Stores the values and reads them back, because their only other copies are about to go.
async fn store(
    client: &Client,
    batch: &Batch,
    plan: &Plan<'_>,
    folder: &Folder,
) -> Result<(), Failure> {
    if !batch.is_empty() {
        batch.send(client, false).await?;
    }

    let stored = read_current(client, folder, plan.moved()).await?;
    for entry in plan.moved() {
        if stored[entry.path.as_str()].value.expose() != entry.content.text.as_bytes() {
            return Err(Failure::new(format_args!(
                "someone has just changed {folder}{}, so no file was changed: run this command again",
                entry.path
            )));
        }
    }
    Ok(())
}

/// Checks that this host can give containers their values. A dry run only warns if it cannot.
/// Returns whether Docker still needs Coffer's runtime.
async fn check_host(
    local: &Host,
    args: &ImportComposeArgs,
    format: &Format,
) -> Result<bool, Failure> {
    let registered = setup::registered_program().await.map_err(|error| {
        Failure::from(error)
            .with_note("Start Docker, and run this command as a user who may use it.")
    })?;
    let has_runtime = registered.is_some_and(|program| program.is_file());
    // The setup's questions would mix with output that is meant for a script.
    let can_set_up = *format == Format::Table && rustix::process::geteuid().is_root();

    let problem = if !local.path().with_file_name(SOCKET).exists() {
        format!("cofferd does not serve volumes to Docker on this host: {}", setup::DRIVER_HINT)
    } else if has_runtime {
        return Ok(false);
    } else if can_set_up {
        out::line("Docker does not have Coffer's runtime yet, so this command offers to add it.")?;
        return Ok(true);
    } else {
        "Docker does not have Coffer's runtime: run 'coffer volume setup-docker' as root".to_owned()
    };

    if !args.dry_run {
        return Err(Failure::new(problem).with_note("Nothing was changed."));
    }
    out::notice("warning: ", &problem);
    Ok(!has_runtime)
}

async fn require_backups(host: &Host, client: &Client) -> Result<(), Failure> {
    let backups = client.status().await?.backups.unwrap_or_default();
    if backups.every_secs > 0 && !backups.is_paused {
        return Ok(());
    }

    let risk = "the cluster has no scheduled backups, and would have the only copy of these values";
    if io::stdin().is_terminal() {
        out::notice("warning: ", risk);
        if confirm::is_confirmed(host, "Continue without backups?") {
            return Ok(());
        }
    }
    Err(Failure::new(format_args!(
        "{risk}, so nothing was changed. Schedule them (see 'coffer cluster update --help'), or pass --no-backup"
    )))
}

/// Describes what the import does besides moving the values that the report lists.
fn describe(plan: &Plan<'_>, choices: &Choices, volume: &AppVolume) -> String {
    let services = config::uses(&plan.config).into_keys();
    let (restarted, others): (Vec<_>, Vec<_>) =
        services.partition(|service| choices.restarts(&plan.config, service));

    let mut lines = vec![String::new()];
    lines.extend(volume.describe_change());
    lines.push(format!("{OVERRIDE} gives the volume to the services that use it."));
    if !restarted.is_empty() {
        let names = restarted.join(", ");
        lines.push(format!("These restart when a value that they use changes: {names}"));
    }
    if !others.is_empty() {
        lines.push(format!("These do not restart: {}", others.join(", ")));
    }
    if plan.moved().next().is_some() {
        lines.push("A backup of this directory will no longer have the values that move.".into());
        lines.push("After a reboot, the app starts once cofferd has its values.".into());
    }
    lines.iter().map(|line| out::printable(line)).collect::<Vec<_>>().join("\n")
}

fn next_steps(plan: &Plan<'_>, folder: &Folder) -> String {
    let command = plan.project.command(&plan.project.files_with_override());
    let mut lines = vec![
        format!("\nThe app's values are in {folder}. Use this command from now on:"),
        format!("  {command} up -d"),
    ];

    if plan.moved().next().is_some() {
        lines.push(format!(
            "Run it now: until then, no rotation reaches the running containers.\n\
             The old values may remain in Docker's files and in Git, so rotate the secret ones:\n  \
             coffer secret edit --wait {}",
            quoted(folder)
        ));
    }
    lines.join("\n")
}

impl Rewrite {
    fn new(
        plan: &Plan<'_>,
        choices: &Choices,
        volume: &str,
        args: &ImportComposeArgs,
    ) -> Result<Self, Failure> {
        let Plan { project, config, .. } = plan;
        if let Some(name) = args.no_restart.iter().find(|name| config["services"][name].is_null()) {
            return Err(Failure::new(format_args!("--no-restart: this app has no service {name}")));
        }
        if config::services(config).any(|(_, service)| !service["build"].is_null()) {
            project.compose.require_builds()?;
        }

        let edits = plan.edits().chain(plan.renewals()).chain(project.edit_to_add_override());
        let texts = project.edited(edits);
        let override_text = choices.render(config, volume);
        let expected = project.config_with(&texts, Some(&override_text))?.ok_or_else(|| {
            Failure::new("Compose cannot add Coffer's runtime and volume to this app's services. A newer Compose may help")
        })?;
        Ok(Self { texts, override_text, expected: config::filled(&expected, &BTreeMap::new()) })
    }

    /// Writes the files, and puts the old ones back if Compose does not read them as expected.
    fn apply(&self, project: &Project, choices: &Choices) -> Result<(), Failure> {
        project.env_files.iter().try_for_each(env_file::EnvFile::require_unchanged)?;

        // New files take their owner and mode from the Compose file. Existing env files keep the
        // metadata that was read with them, because the directory's owner could have swapped a file
        // since then.
        let compose_metadata = project.files[0].metadata().map_err(Failure::startup)?;
        let override_path = project.override_path();
        let mut changes = vec![Change {
            path: &override_path,
            metadata: &compose_metadata,
            old: choices.text.as_deref(),
            new: &self.override_text,
        }];
        for (file, text) in project.env_files.iter().zip(&self.texts) {
            if file.text != *text {
                // Only a file that does not exist yet has no metadata.
                let old = file.metadata.as_ref().map(|_| file.text.as_str());
                let metadata = file.metadata.as_ref().unwrap_or(&compose_metadata);
                changes.push(Change { path: &file.path, metadata, old, new: text });
            }
        }

        for change in changes.iter().filter(|change| change.old != Some(change.new)) {
            env_file::write(change.path, change.new, change.metadata)?;
        }

        // With no values, `filled` only normalizes the configuration, as it did for `expected`.
        let actual = project.config_as_used();
        if actual.is_some_and(|actual| config::filled(&actual, &BTreeMap::new()) == self.expected) {
            return Ok(());
        }

        // Undo in reverse order, so that the app also works after each of these steps.
        for change in changes.iter().rev() {
            match change.old {
                Some(text) => env_file::write(change.path, text, change.metadata)?,
                None => drop(fs::remove_file(change.path)),
            }
        }
        let text = "Compose did not read the new files as expected, so the old ones are back. \
                    Name the app's files with -f and --env-file, and try again";
        Err(Failure::new(text))
    }
}
