//! What can be typed to see what goes on: events.

use clap::Args;

use super::moment::{self, Moment};
use super::{FormError, parse_filter};

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  coffer events\n  \
                        coffer events --filter type=secret --filter event=update\n  \
                        coffer events --since 1h --no-follow        what happened within an hour\n  \
                        coffer events --since 4711 --format json    goes on behind an index")]
pub(crate) struct EventsArgs {
    /// Show what happened within a time (42m), since a moment (2026-01-02T15:04:05Z) or behind an index, then what comes; 0
    /// for all that is remembered. Without it, only what comes
    #[arg(long, value_name = "TIME|INDEX", value_parser = parse_since)]
    pub(crate) since: Option<Since>,
    /// End at a moment (2026-01-02T15:04:05Z), or with what happened before a time (42m). Without --since, from the oldest
    /// event that is remembered
    #[arg(long, value_name = "TIME", value_parser = moment::parse)]
    pub(crate) until: Option<Moment>,
    /// Filter by 'type=secret|config|service|node|token|swarm' or 'event=create|update|remove'
    #[arg(short, long = "filter", value_name = "KEY=VALUE", value_parser = parse_filter)]
    pub(crate) filters: Vec<(String, String)>,
    /// Format output: 'json', or a template such as '{{.Action}} {{.Actor.ID}}'
    #[arg(long)]
    pub(crate) format: Option<String>,
    /// End once what happened is shown
    #[arg(long, requires = "since")]
    pub(crate) no_follow: bool,
}

/// Where the events begin that are asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Since {
    /// Behind this index of the log.
    Index(u64),
    Moment(Moment),
}

/// A bare number is an index.
fn parse_since(text: &str) -> Result<Since, FormError> {
    match text.parse() {
        Ok(index) => Ok(Since::Index(index)),
        Err(_) => moment::parse(text).map(Since::Moment).map_err(|_| FormError::Since),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_asked_for_since_an_index_or_a_time() {
        for (text, expected) in [
            ("0", Ok(Since::Index(0))),
            ("4711", Ok(Since::Index(4_711))),
            ("2m", Ok(Since::Moment(Moment::Ago(120_000_000_000)))),
            ("1970-01-02", Ok(Since::Moment(Moment::At(86_400_000_000_000)))),
            ("yesterday", Err(FormError::Since)),
        ] {
            assert_eq!(parse_since(text), expected, "{text}");
        }
    }
}
