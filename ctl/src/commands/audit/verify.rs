//! `coffer audit verify` and `coffer audit checkpoint`.

use coffer_proto::{api, v1};
use serde_json::json;

use crate::args::JsonArgs;
use crate::client::Client;
use crate::client::audit::VerifiedLog;
use crate::exit::Failure;
use crate::host::Host;
use crate::limits::VERIFY_DEADLINE;
use crate::lines::LineFormat;
use crate::{human, out};

/// Prints a summary of each log, and fails if there are any problems. `since` holds the output of
/// earlier runs of `coffer audit checkpoint`, with one checkpoint on each line.
pub(super) async fn verify(
    host: &Host,
    opens: bool,
    since: &[String],
    format: Option<&str>,
) -> Result<(), Failure> {
    let format = LineFormat::parse(format)?;
    let lines = since.iter().flat_map(|text| text.lines()).filter(|line| !line.trim().is_empty());
    let checkpoints: Vec<String> = lines.map(str::to_owned).collect();
    // A script that lost its checkpoint must not get a result that looks like a successful check.
    if checkpoints.is_empty() && !since.is_empty() {
        return Err(Failure::new("--since is empty; pass the output of 'coffer audit checkpoint'"));
    }

    let client = Client::connect(host).await?;
    let request = v1::VerifyAuditRequest { opens, checkpoints };
    let response = client.call_within(VERIFY_DEADLINE, api::audit::VERIFY, request).await?;
    if response.logs.is_empty() && response.problems.is_empty() {
        return Err(Failure::new("cofferd returned no result, so nothing was verified"));
    }

    for log in &response.logs {
        let fields = json!({
            "Node": log.node,
            "Hostname": log.hostname,
            "Log": log.log,
            "First": log.first,
            "Last": log.last,
            "Records": record_count(log),
            "Dropped": dropped_count(log),
            "Intact": log.is_intact,
        });
        out::line(format.render(&fields, || out::printable(&format_summary(log)))?)?;
    }

    // Problems that were found more than a week ago are shown, but do not fail the command.
    for problem in &response.past {
        out::error_line(format_args!("earlier: {}", out::printable(problem)));
    }
    fail_with(&response.problems)
}

/// Returns the number of records before the oldest one that is left. Records are numbered from 1.
fn dropped_count(log: &VerifiedLog) -> u64 {
    log.first.saturating_sub(1)
}

fn record_count(log: &VerifiedLog) -> u64 {
    log.last.saturating_add(1).saturating_sub(log.first.max(1))
}

/// Says which records a log still has, and whether their hash chain is intact.
fn format_summary(log: &VerifiedLog) -> String {
    let retained = match record_count(log) {
        0 => "0 records".to_owned(),
        1 => "1 record".to_owned(),
        count => format!("{count} records, {} to {}", log.first, log.last),
    };
    let chain = if log.is_intact { "chain intact" } else { "CHAIN BROKEN" };
    let summary = format!("{} {}: {retained}, {chain}", log.hostname, log.log);

    let dropped = dropped_count(log);
    if dropped == 0 {
        return summary;
    }

    let verb = if dropped == 1 { "was" } else { "were" };
    let knows_oldest_time = log.first_at != 0 && record_count(log) > 0;
    if knows_oldest_time {
        let time = human::rfc3339_seconds(log.first_at);
        format!("{summary}; {dropped} from before {time} {verb} dropped")
    } else {
        let noun = if dropped == 1 { "record" } else { "records" };
        format!("{summary}; {dropped} older {noun} {verb} dropped")
    }
}

pub(super) async fn checkpoint(host: &Host, format: JsonArgs) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let response = client.call(api::audit::CHECKPOINT, v1::CheckpointRequest {}).await?;
    if format.is_json() {
        out::line(json!({ "Checkpoints": response.lines, "Problems": response.problems }))?;
    } else {
        response.lines.iter().try_for_each(|line| out::line(out::printable(line)))?;
    }
    fail_with(&response.problems)
}

fn fail_with(problems: &[String]) -> Result<(), Failure> {
    let lines: Vec<String> = problems.iter().map(|text| out::printable(text)).collect();
    if lines.is_empty() { Ok(()) } else { Err(Failure::new(lines.join("\n"))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_shows_retained_and_dropped_records() {
        for (first, last, is_intact, expected) in [
            (1, 0, true, "0 records, chain intact"),
            (1, 12, false, "12 records, 1 to 12, CHAIN BROKEN"),
            (
                4,
                12,
                true,
                "9 records, 4 to 12, chain intact; 3 from before 1970-01-01T00:00:01Z were dropped",
            ),
            (2, 1, true, "0 records, chain intact; 1 older record was dropped"),
            (3, 2, true, "0 records, chain intact; 2 older records were dropped"),
            (2, 2, true, "1 record, chain intact; 1 from before 1970-01-01T00:00:01Z was dropped"),
        ] {
            let hostname = "one".to_owned();
            let log = "reads".to_owned();
            let log = VerifiedLog {
                hostname,
                log,
                first,
                first_at: 1_500_000_000,
                last,
                is_intact,
                node: String::new(),
            };
            assert_eq!(format_summary(&log), format!("one reads: {expected}"));
        }
    }
}
