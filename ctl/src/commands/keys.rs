//! `coffer cluster rotate-keys`: starts a rotation of the data key, and shows its progress.
//!
//! The key's epoch is not shown. Epochs increase by random steps, so users would misread one as the
//! number of rotations.

use coffer_core::limits::MANAGER_SILENT_MS;
use coffer_proto::v1::KeyStatus;

use crate::client::Client;
use crate::exit::Failure;
use crate::host::Host;
use crate::out;
use crate::page::{Page, Tone};
use crate::progress::ProgressLine;
use crate::signals::Signals;

/// Starts a rotation, or attaches to the one in progress. Ctrl-C does not stop the rotation.
pub(crate) async fn rotate(host: &Host, detach: bool) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let signals = Signals::listen().map_err(Failure::startup)?;
    let status = client.rotate_keys().await?;
    if detach {
        return Ok(out::line(describe(&status))?);
    }
    let notice = "Operation continuing in background, even if cofferd restarts.";
    signals.wait_or_detach(Box::pin(watch(&client, status)), notice).await
}

async fn watch(client: &Client, mut status: KeyStatus) -> Result<(), Failure> {
    let mut progress = ProgressLine::on_stdout();
    let mut total = 1;
    let mut changes = client.watch_keys().await?;
    while !is_finished(&status) {
        total = status.values_left.max(total);
        progress.show(&describe(&status))?;
        progress.advance(total - status.values_left, total);
        status = changes.changed().await?;
    }
    drop(progress);
    out::line(describe(&status))?;
    warn_of_unreachable_managers(client).await
}

/// Names the managers that cannot have destroyed their old keys yet.
async fn warn_of_unreachable_managers(client: &Client) -> Result<(), Failure> {
    let mut page = Page::for_stdout();
    let mut managers = client.status().await?.managers;
    managers.retain(|manager| manager.silent_ms.is_some_and(|ms| ms >= MANAGER_SILENT_MS));
    for manager in managers {
        let text = format!(
            "Manager {} ({}) is unreachable. Its disk keeps the old keys until it reconnects.",
            manager.node_id, manager.hostname
        );
        page.entry(Tone::Warning, "", &text);
    }
    Ok(page.print()?)
}

fn is_finished(status: &KeyStatus) -> bool {
    status.values_left == 0 && status.epochs_kept.len() == 1
}

fn describe(status: &KeyStatus) -> String {
    if is_finished(status) {
        "All values now use the new data key. Connected managers destroy the old keys.".to_owned()
    } else {
        format!("re-encrypting values with the new data key: {} left", status.values_left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_finishes_when_only_the_new_key_remains() {
        for (values_left, keys, expected) in
            [(1_234, 2, false), (0, 2, false), (1, 1, false), (0, 1, true)]
        {
            let status = KeyStatus { epoch: 2, values_left, epochs_kept: vec![2; keys] };
            assert_eq!(is_finished(&status), expected, "{values_left} values, {keys} keys");
        }
    }
}
