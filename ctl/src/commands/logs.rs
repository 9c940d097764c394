//! `coffer service logs`: prints task output, prefixing each line with its task.

use coffer_proto::v1::{LogStream, LogsChunk};
use serde_json::json;

use crate::args::LogsArgs;
use crate::client::Client;
use crate::commands::service::short_id;
use crate::exit::Failure;
use crate::host::Host;
use crate::{clock, human, out};

/// Prints log lines until the stream ends. Lines from a task's standard error go to standard error,
/// unless they are printed as JSON.
pub(crate) async fn show(host: &Host, args: &LogsArgs) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    // Fetch the service first. The line prefix needs its name and replica count, which the log
    // lines do not include.
    let service = client.inspect_service(&args.reference).await?;
    let style = LogStyle {
        service: service.spec.name.to_string(),
        widest_slot: service.spec.replicas.to_string().len(),
        with_ids: !args.no_task_ids,
        timestamps: args.timestamps,
    };

    // A time of 0 selects all the lines that are still kept.
    let since = args.since.map_or(0, |moment| moment.resolve(clock::now_ns()));
    let mut logs = client.logs(&service.id, args.follow, args.tail.0, since).await?;
    while let Some(line) = logs.next().await? {
        let is_stderr = line.stream() == LogStream::Stderr;
        if args.format.is_json() {
            out::line(json!({
                "Time": human::rfc3339(line.at),
                "Service": style.service,
                "Slot": line.slot,
                "Task": line.task_id,
                "Node": line.node_hostname,
                "Stream": if is_stderr { "stderr" } else { "stdout" },
                "Line": String::from_utf8_lossy(&line.line),
            }))?;
        } else {
            out::log_line(is_stderr, &style.prefix(&line), &line.line)?;
        }
    }
    Ok(())
}

/// Formatting options for log lines.
pub(crate) struct LogStyle {
    pub(crate) service: String,
    pub(crate) widest_slot: usize,
    pub(crate) with_ids: bool,
    pub(crate) timestamps: bool,
}

impl LogStyle {
    /// Returns a prefix such as `web.1.0123456789ab@host | `, padded so that the bars line up
    /// across slots.
    pub(crate) fn prefix(&self, line: &LogsChunk) -> String {
        let time = if self.timestamps { human::rfc3339(line.at) + " " } else { String::new() };
        let id =
            if self.with_ids { format!(".{}", short_id(&line.task_id)) } else { String::new() };
        let slot = line.slot.to_string();
        let padding = " ".repeat(self.widest_slot.saturating_sub(slot.len()));
        format!("{time}{}.{slot}{id}@{}{padding}    | ", self.service, line.node_hostname)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_includes_task_and_node() {
        let line = |slot| LogsChunk {
            task_id: "t".repeat(25),
            slot,
            node_hostname: "host".to_owned(),
            stream: 0,
            at: 1_500_000_000,
            line: Vec::new(),
        };
        for (slot, with_ids, timestamps, expected) in [
            (1, true, false, "web.1.tttttttttttt@host     | "),
            (10, true, false, "web.10.tttttttttttt@host    | "),
            (10, false, false, "web.10@host    | "),
            (10, false, true, "1970-01-01T00:00:01.5Z web.10@host    | "),
        ] {
            let style =
                LogStyle { service: "web".to_owned(), widest_slot: 2, with_ids, timestamps };
            assert_eq!(style.prefix(&line(slot)), expected, "slot {slot}");
        }
    }
}
