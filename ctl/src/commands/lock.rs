//! `coffer cluster update --autolock`, `unlock-key` and `unlock`.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Read};

use coffer_proto::api;
use coffer_proto::v1::{
    ActivateUnlockKeyRequest, AwaitLockRequest, AwaitLockResponse, UnlockRequest,
};
use zeroize::Zeroizing;

use crate::args::UnlockKeyArgs;
use crate::client::{CallError, Client, PendingKey, RejectionKind, UnlockKeys};
use crate::dialect::Dialect;
use crate::exit::Failure;
use crate::host::{Host, ReadConsistency};
use crate::limits::ROLE_CHANGE_DEADLINE;
use crate::plaintext::ReadError;
use crate::{out, prompt};

/// The maximum number of bytes read from standard input. An unlock key has only 52 characters.
const KEY_BYTES_MAX: usize = 1_024;

const MAY_BE_OLD: &str = "The managers have no quorum, so this is the last key known to this manager. It may be stale if the key was rotated while this manager was offline.";

const NOW_LOCKED: &str = "Autolock is on, and this manager has replaced its log, snapshot and node key. The data key will be rotated in a few seconds. Old copies of this disk still contain the CA key, so run 'coffer cluster ca --rotate'. If you use workload certificates, also run 'coffer cert ca rotate --root'.";
const OLD_AUDIT_RECORDS: &str = "Existing audit records remain encrypted with the previous disk key; they contain no secret values.";

const STILL_PENDING: &str = "This is the active key. A new key is pending: run \
                             'coffer cluster unlock-key' without flags to show and activate it.";
const WAS_PENDING: &str = "This key was pending because an earlier command did not finish. \
                           It is now active.";
const MAY_BE_PENDING: &str = "The new unlock key may not be active. Keep it and any previous key \
                              until 'coffer cluster unlock-key' succeeds.";

/// An error from an autolock command.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LockError {
    #[error("This node is not part of a cluster")]
    NotInACluster,
    #[error("cluster is not locked")]
    NotLocked,
    #[error("no unlock key is set")]
    NoKey,
    #[error("invalid key string")]
    Text,
    #[error(
        "cannot print the new unlock key: {0}; it stays pending until you run 'coffer cluster unlock-key'"
    )]
    NotPrinted(String),
}

/// Returns the unlock key with instructions for using it.
fn unlock_text(dialect: Dialect, key: &str) -> String {
    let noun = dialect.noun();
    format!(
        "To unlock a {noun} manager after it restarts, run the `coffer {noun} unlock`\n\
         command and provide the following key:\n\n    {key}\n\n\
         Remember to store this key in a password manager, since without it you\n\
         will not be able to restart the manager."
    )
}

/// Prints `preface`, a pending unlock key and instructions for using it, and then activates the
/// key.
pub(crate) async fn print_and_activate(
    client: &Client,
    dialect: Dialect,
    preface: &str,
    key: &PendingKey,
) -> Result<(), Failure> {
    let printed = out::line(format_args!("{preface}{}", unlock_text(dialect, &key.text)));
    activate_if_printed(client, key, printed).await
}

/// Activates a key only if it was printed, since a disk locked with a key that nobody has seen is
/// unrecoverable.
async fn activate_if_printed(
    client: &Client,
    key: &PendingKey,
    printed: io::Result<()>,
) -> Result<(), Failure> {
    // Unlike in other commands, a closed pipe is a failure here.
    printed.map_err(|error| LockError::NotPrinted(error.to_string()))?;
    let request = ActivateUnlockKeyRequest { version: key.version };
    let activated = client.call(api::cluster::ACTIVATE_UNLOCK_KEY, request).await;
    activated.inspect_err(|_| out::error_line(MAY_BE_PENDING))?;
    Ok(())
}

/// Prints and activates the unlock key of a cluster that was just created or restored, and waits
/// until the key protects the disk.
pub(crate) async fn lock_new_cluster(
    client: &Client,
    dialect: Dialect,
    preface: &str,
    key: &PendingKey,
) -> Result<(), Failure> {
    print_and_activate(client, dialect, preface, key).await?;
    wait_for_disks(client, false).await
}

/// Finishes `cluster update --autolock`. `key` is the new unlock key if autolock is being turned
/// on.
pub(crate) async fn finish_update(
    client: &Client,
    dialect: Dialect,
    key: Option<PendingKey>,
) -> Result<(), Failure> {
    if let Some(key) = &key {
        print_and_activate(client, dialect, "", key).await?;
    }
    wait_for_disks(client, key.is_some()).await
}

/// Waits for the managers to apply an autolock change to their disks, and lists any managers that
/// have not confirmed it. `is_first_key` means that the disks have been in use without autolock.
async fn wait_for_disks(client: &Client, is_first_key: bool) -> Result<(), Failure> {
    let AwaitLockResponse { old_audit, unconfirmed, unenrolled } = client
        .call_within(ROLE_CHANGE_DEADLINE, api::cluster::AWAIT_LOCK, AwaitLockRequest {})
        .await?;

    if is_first_key {
        out::error_line(NOW_LOCKED);
        if old_audit {
            out::error_line(OLD_AUDIT_RECORDS);
        }
    }

    if !unenrolled.is_empty() {
        out::error_line(format_args!(
            "These managers would stay locked after a restart, because their unlock command has \
             not stored this key: {}. They keep trying; run 'coffer status' for the reason.",
            unenrolled.join(", ")
        ));
    }

    if !unconfirmed.is_empty() {
        out::error_line(format_args!(
            "These managers have not confirmed the change: {}. Their disks stay as they were until \
             they are running, unlocked and connected. Keep any previous unlock key until then.",
            unconfirmed.join(", ")
        ));
    }
    Ok(())
}

/// Shows the unlock key. With `--rotate`, creates a new key first.
///
/// A new key is pending until it has been printed, and only then is it activated.
pub(crate) async fn unlock_key(
    host: &Host,
    dialect: Dialect,
    args: &UnlockKeyArgs,
) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let UnlockKeys { active, pending } = if args.rotate {
        client.unlock_keys(true).await?
    } else {
        fetch_keys(host, &client).await?
    };
    let Some(pending) = pending else {
        return Ok(print_key(args, dialect, "", &active.ok_or(LockError::NoKey)?)?);
    };

    // Without `--rotate`, a pending key was left behind by a command that did not finish. Only in
    // that case is the key that it replaces shown too.
    let previous = active.as_ref().filter(|active| !args.rotate && **active != pending.text);
    let is_script = args.quiet || args.format.is_json();
    if is_script && let Some(previous) = previous {
        // The script probably pipes the key into `cluster unlock`. It needs the active key and
        // would not save a new one, so leave the new key pending.
        print_key(args, dialect, "", previous)?;
        out::error_line(STILL_PENDING);
        return Ok(());
    }

    let preface = if args.rotate { "Successfully rotated manager unlock key.\n\n" } else { "" };
    let mut printed = print_key(args, dialect, preface, &pending.text);
    // Print the previous key now, because the cluster discards it on activation.
    if let Some(previous) = previous {
        let text = "Managers that are locked or down now still need the previous key:";
        printed = printed.and_then(|()| out::line(format_args!("\n{text} {}", previous.as_str())));
    }
    activate_if_printed(&client, &pending, printed).await?;

    if !args.rotate {
        out::error_line(WAS_PENDING);
    }
    wait_for_disks(&client, active.is_none()).await
}

/// Prints a key as JSON, by itself, or after `preface` and with instructions.
fn print_key(args: &UnlockKeyArgs, dialect: Dialect, preface: &str, key: &str) -> io::Result<()> {
    if args.format.is_json() {
        out::json(&BTreeMap::from([("UnlockKey", key)]))
    } else if args.quiet {
        out::line(key)
    } else {
        out::line(format_args!("{preface}{}", unlock_text(dialect, key)))
    }
}

/// Returns the cluster's unlock keys. If there is no leader, returns this manager's local copy of
/// the active key, which may be needed to unlock the other managers. In that case any pending key
/// is omitted, because it cannot be activated without a leader.
async fn fetch_keys(host: &Host, client: &Client) -> Result<UnlockKeys, CallError> {
    tokio::select! {
        biased;
        keys = Box::pin(client.unlock_keys(false)) => return keys,
        () = Box::pin(client.until_leaderless()) => {}
    }
    let keys = Client::connect(&host.with_consistency(ReadConsistency::Stale))
        .await?
        .unlock_keys(false)
        .await?;
    out::error_line(MAY_BE_OLD);
    Ok(UnlockKeys { pending: None, ..keys })
}

/// Unlocks this manager. The key is read from the terminal or standard input, never from a
/// command-line argument.
pub(crate) async fn unlock(host: &Host) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    match client.status().await {
        Ok(status) if status.locked => {}
        Ok(_) => return Err(LockError::NotLocked.into()),
        Err(CallError::Refused { refusal: RejectionKind::Precondition, .. }) => {
            return Err(LockError::NotInACluster.into());
        }
        Err(other) => return Err(other.into()),
    }
    read_key_and_unlock(&client).await
}

/// Reads the unlock key and unlocks the manager.
pub(crate) async fn read_key_and_unlock(client: &Client) -> Result<(), Failure> {
    let input = if io::stdin().is_terminal() {
        prompt::ask_once("Enter unlock key: ").map_err(ReadError::from)?
    } else {
        read_first_line(io::stdin())?
    };
    let text = std::str::from_utf8(&input).map_err(|_| LockError::Text)?;
    let request = UnlockRequest { unlock_key: text.trim().to_owned() };
    client.call_within(ROLE_CHANGE_DEADLINE, api::cluster::UNLOCK, request).await?;
    Ok(())
}

/// Reads the first line, without its newline.
fn read_first_line(mut input: impl Read) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let mut line = Zeroizing::new(Vec::with_capacity(KEY_BYTES_MAX));
    // Read one byte at a time, to avoid another buffer that would need wiping.
    let mut byte = Zeroizing::new([0]);
    while input.read(&mut byte[..]).map_err(Failure::from_stdin_error)? > 0 && byte[0] != b'\n' {
        if line.len() == KEY_BYTES_MAX {
            return Err(LockError::Text.into());
        }
        line.push(byte[0]);
    }
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    // Covers case 34 in docs/attacks.md.
    #[test]
    fn key_input_is_one_line_of_limited_length() {
        for (input, expected) in [(&b"key\nrest"[..], &b"key"[..]), (b"key", b"key"), (b"", b"")] {
            assert_eq!(read_first_line(input).unwrap().as_slice(), expected);
        }
        let huge = vec![b'x'; 10 << 20];
        assert_eq!(read_first_line(&huge[..]).unwrap_err(), LockError::Text.into());
    }

    #[test]
    fn unlock_text_matches_docker() {
        assert_eq!(
            unlock_text(Dialect::Docker, "SWMKEY-1-x"),
            "To unlock a swarm manager after it restarts, run the `coffer swarm unlock`\n\
             command and provide the following key:\n\n    SWMKEY-1-x\n\n\
             Remember to store this key in a password manager, since without it you\n\
             will not be able to restart the manager."
        );
    }
}
