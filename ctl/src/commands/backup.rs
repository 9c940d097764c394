//! `coffer backup`: streams data between a file and the daemon, which does the encryption and
//! decryption.

mod finish;
mod key;
mod keygen;
mod target;

use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::Path;

use coffer_backup::Key;
use coffer_core::number::saturate;
use coffer_proto::v1::BackupPiece;
use serde_json::json;

use crate::args::{BackupCommand, BackupKeyArgs, JsonArgs, SaveBackupArgs};
use crate::client::{BackupHeader, Client, RestoreResult, SendError};
use crate::commands::lock;
use crate::dialect::Dialect;
use crate::exit::Failure;
use crate::host::Host;
use crate::human::{self, os_error};
use crate::lines::UnknownFormat;
use crate::out;
use target::Target;

/// A client-side error from a backup command.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BackupError {
    #[error("{file} already exists; nothing was saved")]
    Exists { file: String },
    #[error(
        "refusing to write a backup to the terminal; specify a file or redirect standard output"
    )]
    Terminal,
    #[error(
        "refusing to print a private key to the terminal; specify a file or redirect standard output"
    )]
    KeyOnTerminal,
    #[error("cannot write {file}: {reason}")]
    Write { file: String, reason: String },
    #[error("cannot read {file}: {reason}")]
    Read { file: String, reason: String },
    #[error("{file} is too large to be a key or a recipient list")]
    TooLong { file: String },
    #[error("{file} is empty")]
    Empty { file: String },
    #[error("{file} is not text")]
    NotText { file: String },
    #[error(
        "the passphrase is missing: pass --passphrase-file, or run this in a terminal. To use a key instead, pass --recipient to save a backup or --identity to read one"
    )]
    NoPassphrase,
    #[error("cannot read both the backup and its key from standard input")]
    StdinTwice,
}

/// Runs a `coffer backup` subcommand.
pub(crate) async fn run(host: &Host, command: BackupCommand) -> Result<(), Failure> {
    match command {
        BackupCommand::Keygen { file } => keygen::keygen(&file),
        BackupCommand::Save(args) => save(host, args).await,
        BackupCommand::Inspect { key, format, file } => inspect(&key, format.as_deref(), &file),
        BackupCommand::Verify { key, format, file } => verify(&key, format, &file),
        BackupCommand::Restore { key, only, file, .. } if !only.is_empty() => {
            restore_secrets(host, &key, only, &file).await
        }
        BackupCommand::Restore { key, advertise_addr, replace, volumes, file, .. } => {
            let replaces = replace.unwrap_or_default();
            let options = BackupPiece { advertise_addr, replaces, volumes, ..Default::default() };
            restore(host, &key, options, &file).await
        }
        BackupCommand::Confirm { yes } => finish::confirm(host, yes).await,
        BackupCommand::Accept { yes } => finish::accept(host, yes).await,
    }
}

/// Streams a backup from the daemon to a file or to standard output, and prints its header.
async fn save(host: &Host, args: SaveBackupArgs) -> Result<(), Failure> {
    let mut target = Target::create(&args.file)?;
    let (recipients, passphrase) = key::encryption_key(&args)?;
    let client = Client::connect(host).await?;
    print_derivation_notice(&passphrase);

    let (header, mut chunks) = client.save_backup(recipients, passphrase, args.stale).await?;
    let mut bytes_written = 0_u64;
    while let Some(chunk) = chunks.next().await? {
        bytes_written += saturate::<u64>(chunk.data.len());
        target.write(&chunk.data)?;
    }

    let is_stdout = target.is_stdout();
    let name = target.finish()?;
    let summary = if args.format.is_json() {
        header_json(&header).trim_end().to_owned()
    } else {
        format!("{}Written     {bytes_written} bytes to {name}", header_text(&header))
    };

    // If the backup went to standard output, the summary must not be appended to it.
    if is_stdout {
        out::error_line(summary);
        return Ok(());
    }
    Ok(out::line(summary)?)
}

fn inspect(key: &BackupKeyArgs, format: Option<&str>, path: &Path) -> Result<(), Failure> {
    coffer_memory::harden();
    let is_json = match format {
        None | Some("") => false,
        Some("json") => true,
        Some(other) => return Err(UnknownFormat(other.to_owned()).into()),
    };
    let key = key::decryption_key(key, path)?;
    let file = open(path)?;
    print_derivation_notice(&key.passphrase);
    let header = coffer_backup::read_header(file, Key::new(&key.identity, &key.passphrase)?);
    let header = header.map_err(Failure::new)?.into();
    Ok(out::text(if is_json { header_json(&header) } else { header_text(&header) })?)
}

fn verify(key: &BackupKeyArgs, format: JsonArgs, path: &Path) -> Result<(), Failure> {
    coffer_memory::harden();
    let key = key::decryption_key(key, path)?;
    let file = open(path)?;
    print_derivation_notice(&key.passphrase);
    let result = coffer_backup::verify(file, Key::new(&key.identity, &key.passphrase)?);
    let (header, values) = result.map_err(Failure::new)?;
    let header = header.into();
    if format.is_json() {
        return Ok(out::text(header_json(&header))?);
    }
    let text = format!("{}Verified    intact; {values} values decrypted", header_text(&header));
    Ok(out::line(text)?)
}

/// Restores a whole cluster on this node, and prints what the operator still has to do.
async fn restore(
    host: &Host,
    key: &BackupKeyArgs,
    options: BackupPiece,
    path: &Path,
) -> Result<(), Failure> {
    let key = key::decryption_key(key, path)?;
    let file = open(path)?;
    let client = Client::connect(host).await?;
    print_derivation_notice(&key.passphrase);

    let result = client.restore_backup(key, options, file).await;
    let restored = result.map_err(|error| send_failure(path, error))?;
    out::progress(restored_text(&restored))?;

    if let Some(key) = &restored.unlock_key {
        let preface = "\nThe unlock key has also been rotated. ";
        lock::lock_new_cluster(&client, Dialect::Coffer, preface, key).await?;
    }

    // The restore has succeeded, so a failure to list the identities only costs this reminder.
    let identities = client.identities().await.unwrap_or_default();
    if identities.iter().any(|identity| !identity.is_group) {
        out::line(
            "\nPermissions were restored too, so anyone you removed or suspended after the\nbackup can log in again. Check them now: coffer access ls",
        )?;
    }

    finish::print_remaining_steps(&client).await
}

async fn restore_secrets(
    host: &Host,
    key: &BackupKeyArgs,
    only: Vec<String>,
    path: &Path,
) -> Result<(), Failure> {
    let key = key::decryption_key(key, path)?;
    let file = open(path)?;
    let client = Client::connect(host).await?;
    print_derivation_notice(&key.passphrase);
    let result = client.restore_secrets(key, only, file).await;
    for secret in result.map_err(|error| send_failure(path, error))?.secrets {
        out::line(format_args!("{}: restored as version {}", secret.name, secret.number))?;
    }
    Ok(())
}

/// Tells an interactive user that key derivation will take a moment.
fn print_derivation_notice(passphrase: &[u8]) {
    let text = derivation_notice(passphrase, io::stderr().is_terminal());
    text.into_iter().for_each(out::error_line);
}

/// Returns the key derivation notice, if one is needed. Derivation is deliberately slow, to resist
/// brute-force attacks.
fn derivation_notice(passphrase: &[u8], is_terminal: bool) -> Option<&'static str> {
    let shows_notice = is_terminal && !passphrase.is_empty();
    shows_notice.then_some("Deriving the key from the passphrase; this takes a few seconds...")
}

fn restored_text(RestoreResult { header, node_id, recovery_epoch, .. }: &RestoreResult) -> String {
    format!(
        "Cluster restored: current node ({node_id}) is now its only manager.\n\n{}\nThe recovery epoch is {recovery_epoch}, so the old managers will be rejected.\nThe join tokens have been rotated, and a data key rotation is in progress.\nNever restart the old managers, and never restore the same backup on two nodes.",
        header_text(header)
    )
}

fn header_text(header: &BackupHeader) -> String {
    let &BackupHeader { secrets, configs, volumes, services, nodes, .. } = header;
    format!(
        "Cluster     {}\nTaken       {} from manager {}\nIndex       {}, recovery epoch {}\n\
         Holds       {}\n",
        header.cluster_id,
        human::rfc3339(header.taken_at),
        header.node_id,
        header.index,
        header.recovery_epoch,
        human::object_counts([secrets, configs, volumes, services, nodes]),
    )
}

fn header_json(header: &BackupHeader) -> String {
    let object = json!({
        "ClusterID": header.cluster_id, "NodeID": header.node_id,
        "RecoveryEpoch": header.recovery_epoch, "Index": header.index,
        "TakenAt": human::rfc3339(header.taken_at), "Secrets": header.secrets,
        "Configs": header.configs, "Services": header.services, "Nodes": header.nodes,
        "Volumes": header.volumes,
    });
    format!("{object}\n")
}

fn open(path: &Path) -> Result<File, BackupError> {
    key::open(path).map_err(|error| read_error(path, &error))
}

fn read_error(path: &Path, error: &io::Error) -> BackupError {
    BackupError::Read { file: path.display().to_string(), reason: os_error(error) }
}

fn send_failure(path: &Path, error: SendError) -> Failure {
    match error {
        SendError::Call(error) => error.into(),
        SendError::Read(error) => read_error(path, &error).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> BackupHeader {
        BackupHeader {
            cluster_id: "C".to_owned(),
            node_id: "N".to_owned(),
            recovery_epoch: 1,
            index: 7,
            taken_at: 1_500_000_000,
            secrets: 3,
            configs: 2,
            services: 1,
            volumes: 4,
            nodes: 5,
        }
    }

    #[test]
    fn key_derivation_notice_needs_terminal_and_passphrase() {
        for (passphrase, is_terminal, shows_notice) in [
            (&b"correct horse"[..], true, true),
            (b"correct horse", false, false),
            (b"", true, false),
        ] {
            let notice = derivation_notice(passphrase, is_terminal);
            assert_eq!(notice.is_some(), shows_notice, "{passphrase:?} {is_terminal}");
        }
    }

    #[test]
    fn header_renders_as_four_lines() {
        assert_eq!(
            header_text(&header()),
            "Cluster     C\nTaken       1970-01-01T00:00:01.5Z from manager N\n\
             Index       7, recovery epoch 1\nHolds       3 secrets, 2 configs, 4 volumes, 1 service, 5 nodes\n"
        );
    }

    #[test]
    fn restore_output_warns_about_the_old_managers() {
        let restored = RestoreResult {
            header: header(),
            node_id: "M".to_owned(),
            recovery_epoch: 9,
            unlock_key: None,
        };
        let text = restored_text(&restored);
        for part in ["(M)", "Cluster     C", "epoch is 9", "Never restart the old managers"] {
            assert!(text.contains(part), "{part}");
        }
    }
}
