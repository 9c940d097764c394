//! `versions`: lists an object's retained versions, newest first.

use std::cmp::Reverse;

use coffer_core::secret::Class;
use coffer_proto::v1::{Holder, Version};

use super::holders;
use crate::args::ListArgs;
use crate::client::{Client, Labels};
use crate::exit::Failure;
use crate::host::Host;
use crate::listing::{Column, Format, Listing, Row, hidden, shown};
use crate::{clock, human, out};

const COLUMNS: &[Column] = &[
    shown("Version", "VERSION"),
    shown("Labels", "LABELS"),
    shown("CreatedAt", "CREATED").optional(),
    shown("Size", "SIZE").optional(),
    shown("HeldBy", "HELD BY"),
    shown("Holders", "HOLDERS"),
    shown("States", "STATES").hide_if_empty(),
    hidden("Tasks", "TASKS"),
];

/// Lists the versions of one object.
pub(super) async fn list(
    host: &Host,
    class: Class,
    args: &ListArgs,
    reference: &str,
) -> Result<(), Failure> {
    let format = Format::parse(args.format.as_deref(), args.quiet)?;
    let secret = Client::connect(host).await?.inspect_secret(class, reference).await?;
    listing(secret.versions, &secret.holders, clock::now_ns()).print_unwrapped(&format)?;
    // Warn in every output format if the list of holders may be incomplete. Users rely on this list
    // to decide when it is safe to disable an old password.
    for text in &secret.blind_spots {
        out::error_line(format_args!("warning: {}", out::printable(text)));
    }
    if matches!(format, Format::Table) {
        holders::lagging_lines(&secret.lagging).iter().try_for_each(out::line)?;
        if let Some(count) = secret.holder_states.get("unobserved") {
            out::line(format_args!(
                "Opens cannot be observed for {count} of the delivered holders."
            ))?;
        }
    }
    Ok(())
}

fn listing(mut versions: Vec<Version>, holders: &[Holder], now: i64) -> Listing {
    versions.sort_by_key(|version| Reverse(version.number));
    let rows = versions.iter().map(|version| row(version, holders, now)).collect();
    Listing { columns: COLUMNS, rows }
}

fn row(version: &Version, holders: &[Holder], now: i64) -> Row {
    let states = holders::states_cell(holders, version.number);
    let holders = || holders.iter().filter(|holder| holder.version == version.number);
    let mut services: Vec<_> = holders().map(|holder| holder.service.as_str()).collect();
    services.sort_unstable();
    let tasks = holders().map(|holder| holder.tasks).fold(0, u64::saturating_add);

    let cells = vec![
        version.number.to_string(),
        version.labels.join(","),
        human::age(now, version.created_at),
        // The size is hidden from callers who can neither read nor write the value.
        if version.size == 0 { "-".to_owned() } else { format!("{}B", version.size) },
        services.join(","),
        holders().map(holders::total).fold(0, u64::saturating_add).to_string(),
        states,
        tasks.to_string(),
    ];
    Row { cells, labels: Labels::new(), mark: "" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_listed_newest_first() {
        let version = |number, labels: &[&str]| Version {
            number,
            created_at: i64::from(number) * 1_000_000_000,
            labels: labels.iter().map(|label| (*label).to_owned()).collect(),
            size: 511_999,
            is_object: false,
        };
        let holder = |version, service: &str, tasks| Holder {
            version,
            service: service.to_owned(),
            tasks,
            ..Holder::default()
        };
        let holders = [holder(1, "gone", 9), holder(10, "web", 3), holder(10, "api", 2)];
        let versions = || vec![version(2, &["previous"]), version(10, &["blue", "current"])];
        for (format, quiet, expected) in [
            (
                None,
                false,
                "VERSION   LABELS         CREATED          SIZE      HELD BY   HOLDERS\n\
                 10        blue,current   2 seconds ago    511999B   api,web   5\n\
                 2         previous       10 seconds ago   511999B             0\n",
            ),
            (None, true, "10\n2\n"),
            (Some("{{.Version}} {{.Labels}}"), false, "10 blue,current\n2 previous\n"),
            (Some("{{.HeldBy}} {{.Tasks}}"), false, "api,web 5\n 0\n"),
        ] {
            let format = Format::parse(format, quiet).unwrap();
            let output = listing(versions(), &holders, 12_000_000_000).render(&format);
            assert_eq!(output, Ok(expected.to_owned()), "{format:?}");
        }
    }
}
