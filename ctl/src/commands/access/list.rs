//! `coffer access ls`, `inspect` and `who`. The managers limit the results to what the caller can
//! see.

use coffer_core::access::SubjectName;
use coffer_proto::v1::WhoResponse;
use coffer_shared::wording::access::{status, via};
use serde_json::{Value, json};

use super::display;
use crate::args::{ListArgs, PermissionArgs};
use crate::client::{Client, Labels, PermissionHolder, Subject};
use crate::exit::{self, Failure};
use crate::host::Host;
use crate::inspect::InspectFormat;
use crate::listing::{Column, Format, Listing, Row, hidden, shown};
use crate::{clock, out};

const SUBJECT_COLUMNS: &[Column] = &[
    shown("Name", "NAME"),
    shown("Type", "TYPE"),
    shown("Status", "STATUS"),
    shown("Groups", "GROUPS"),
    shown("Bindings", "BINDINGS"),
    hidden("Logins", "LOGINS"),
    hidden("Sessions", "SESSIONS"),
];

const HOLDER_COLUMNS: &[Column] = &[
    shown("Name", "NAME"),
    shown("Role", "ROLE"),
    shown("Names", "NAMES"),
    shown("Expires", "EXPIRES"),
    shown("Via", "VIA"),
];

/// The error for an identity or group that does not exist or that the caller cannot see.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("identity or group {0} not found, or not visible to you; see 'coffer access ls'")]
struct NotListed(SubjectName);

/// Lists identities and groups.
pub(super) async fn list(host: &Host, args: &ListArgs) -> Result<(), Failure> {
    let format = Format::parse(args.format.as_deref(), args.quiet)?;
    let subjects = Client::connect(host).await?.subjects().await?;
    let now_ns = clock::now_ns();
    let rows = subjects.iter().map(|subject| subject_row(subject, now_ns)).collect();
    Listing { columns: SUBJECT_COLUMNS, rows }.print(&format)
}

fn subject_row(subject: &Subject, now_ns: i64) -> Row {
    let bindings: Vec<_> = subject.bindings.iter().map(display::format_binding).collect();
    let cells = vec![
        subject.name.clone(),
        kind(subject).to_owned(),
        status(subject, now_ns),
        subject.groups.join(", "),
        bindings.join(", "),
        subject.logins.join(", "),
        subject.sessions.to_string(),
    ];
    Row { cells, labels: Labels::new(), mark: "" }
}

fn kind(subject: &Subject) -> &'static str {
    if subject.is_group { "group" } else { "identity" }
}

/// Prints the details of the named subjects.
pub(super) async fn inspect(
    host: &Host,
    format: Option<&str>,
    names: &[SubjectName],
) -> Result<(), Failure> {
    let format = InspectFormat::parse(format)?;
    let subjects = Client::connect(host).await?.subjects().await?;
    let mut documents = Vec::new();
    let mut errors = Vec::new();
    for name in names {
        match subjects.iter().find(|subject| subject.name == name.as_str()) {
            Some(subject) => documents.push(document(subject, &subjects)),
            None => errors.push(NotListed(name.clone())),
        }
    }
    out::text(format.render(documents)?)?;
    exit::combine_errors(errors)
}

fn document(subject: &Subject, subjects: &[Subject]) -> Value {
    let members = subjects.iter().filter(|member| member.groups.contains(&subject.name));
    json!({
        "ID": subject.id,
        "Name": subject.name,
        "Type": kind(subject),
        "Bindings": display::bindings_to_json(&subject.bindings),
        "Groups": subject.groups,
        "Members": members.map(|member| member.name.as_str()).collect::<Vec<_>>(),
        "Logins": subject.logins,
        "Tokens": subject.tokens.iter().map(|token| token.id.as_str()).collect::<Vec<_>>(),
        "Sessions": subject.sessions,
        "Suspended": subject.is_suspended,
        "Until": display::expiry_field(subject.until),
        "InvitedUntil": display::expiry_field(subject.invited_until),
    })
}

/// Lists the identities and groups that have a permission.
pub(super) async fn who(
    host: &Host,
    permission: &PermissionArgs,
    args: &ListArgs,
) -> Result<(), Failure> {
    let format = Format::parse(args.format.as_deref(), args.quiet)?;
    let WhoResponse { holders, is_truncated, subscribers } =
        Client::connect(host).await?.who(permission.parts()).await?;
    let rows = holders.into_iter().map(holder_row).collect();
    Listing { columns: HOLDER_COLUMNS, rows }.print(&format)?;
    if format == Format::Table {
        out::line("\nRoot on a manager always has full access.")?;
        if !subscribers.is_empty() {
            let subscribers = out::printable(&subscribers.join(", "));
            out::line(format_args!("Its folder is followed by {subscribers}."))?;
        }
    }
    if is_truncated {
        return Err(Failure::new(
            "this list is truncated; run 'coffer access ls' to see all bindings",
        ));
    }
    Ok(())
}

fn holder_row(holder: PermissionHolder) -> Row {
    let source = via(&holder);
    let binding = holder.binding.unwrap_or_default();
    let cells = vec![
        holder.subject,
        binding.role,
        binding.names,
        display::expiry_cell(binding.until),
        source,
    ];
    Row { cells, labels: Labels::new(), mark: "" }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::human;

    #[test]
    fn status_shows_whether_identity_can_log_in() {
        let id = "i".to_owned();
        let logins = vec!["host-1:1000".to_owned()];
        let active = || Subject { id: id.clone(), logins: logins.clone(), ..Subject::default() };
        for (subject, expected) in [
            (active(), "active"),
            (Subject { is_suspended: true, until: 1, ..active() }, "suspended"),
            (Subject { until: 5, ..active() }, "expired"),
            (Subject { until: 2 * human::NS_PER_SEC, ..active() }, "until 1970-01-01T00:00:02Z"),
            (Subject { invited_until: 6, logins: Vec::new(), ..active() }, "invited"),
            (Subject { invited_until: 6, ..active() }, "active"),
            (Subject { invited_until: 5, logins: Vec::new(), ..active() }, "no login"),
            (Subject::default(), ""),
        ] {
            assert_eq!(status(&subject, 5), expected);
        }
    }
}
