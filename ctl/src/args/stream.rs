//! Arguments for `coffer events`.

use clap::Args;

use super::moment::{self, Moment};
use super::{ParseArgError, parse_filter};

#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  coffer events\n  coffer events --filter type=secret --filter event=update\n  coffer events --since 1h --no-follow        # events from the last hour\n  coffer events --since 4711 --format json    # resume after an index"
)]
pub(crate) struct EventsArgs {
    /// Also show past events since a relative time (42m), timestamp (2026-01-02T15:04:05Z) or
    /// index; 0 for all retained events
    #[arg(long, value_name = "TIME|INDEX", value_parser = parse_since)]
    pub(crate) since: Option<Since>,
    /// Stop at a timestamp (2026-01-02T15:04:05Z) or relative time (42m). Without --since, starts
    /// at the oldest retained event
    #[arg(long, value_name = "TIME", value_parser = moment::parse)]
    pub(crate) until: Option<Moment>,
    /// Filter by 'type=secret|config|service|node|token|swarm' or 'event=create|update|remove'
    #[arg(short, long = "filter", value_name = "KEY=VALUE", value_parser = parse_filter)]
    pub(crate) filters: Vec<(String, String)>,
    /// Format output: 'json', or a template such as '{{.Action}} {{.Actor.ID}}'
    #[arg(long)]
    pub(crate) format: Option<String>,
    /// Exit after showing past events
    #[arg(long, requires = "since")]
    pub(crate) no_follow: bool,
}

/// The starting point of an event stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Since {
    /// After this log index.
    Index(u64),
    Moment(Moment),
}

/// Parses `--since`. A bare number is a log index.
fn parse_since(text: &str) -> Result<Since, ParseArgError> {
    match text.parse() {
        Ok(index) => Ok(Since::Index(index)),
        Err(_) => moment::parse(text).map(Since::Moment).map_err(|_| ParseArgError::Since),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn since_accepts_index_or_time() {
        for (text, expected) in [
            ("0", Ok(Since::Index(0))),
            ("4711", Ok(Since::Index(4_711))),
            ("2m", Ok(Since::Moment(Moment::Ago(120_000_000_000)))),
            ("1970-01-02", Ok(Since::Moment(Moment::At(86_400_000_000_000)))),
            ("yesterday", Err(ParseArgError::Since)),
        ] {
            assert_eq!(parse_since(text), expected, "{text}");
        }
    }
}
