//! `coffer access ls`, `inspect` and `who`. The managers limit the results to what the caller can
//! see.

use coffer_core::access::IdentityName;
use coffer_proto::v1::WhoResponse;
use coffer_shared::wording::access::{status, via};
use serde_json::{Value, json};

use super::display;
use crate::args::{ListArgs, PermissionArgs};
use crate::client::{Client, Identity, Labels, PermissionHolder};
use crate::exit::{self, Failure};
use crate::host::Host;
use crate::inspect::InspectFormat;
use crate::listing::{Column, Format, Listing, Row, hidden, shown};
use crate::{clock, out};

const IDENTITY_COLUMNS: &[Column] = &[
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
struct NotListed(IdentityName);

/// Lists identities and groups.
pub(super) async fn list(host: &Host, args: &ListArgs) -> Result<(), Failure> {
    let format = Format::parse(args.format.as_deref(), args.quiet)?;
    let identities = Client::connect(host).await?.identities().await?;
    let now_ns = clock::now_ns();
    let rows = identities.iter().map(|identity| identity_row(identity, now_ns)).collect();
    Listing { columns: IDENTITY_COLUMNS, rows }.print(&format)
}

fn identity_row(identity: &Identity, now_ns: i64) -> Row {
    let bindings: Vec<_> = identity.bindings.iter().map(display::format_binding).collect();
    let cells = vec![
        identity.name.clone(),
        kind(identity).to_owned(),
        status(identity, now_ns),
        identity.groups.join(", "),
        bindings.join(", "),
        identity.logins.join(", "),
        identity.sessions.to_string(),
    ];
    Row { cells, labels: Labels::new(), mark: "" }
}

fn kind(identity: &Identity) -> &'static str {
    if identity.is_group { "group" } else { "identity" }
}

/// Prints the details of the named identities.
pub(super) async fn inspect(
    host: &Host,
    format: Option<&str>,
    names: &[IdentityName],
) -> Result<(), Failure> {
    let format = InspectFormat::parse(format)?;
    let identities = Client::connect(host).await?.identities().await?;
    let mut documents = Vec::new();
    let mut errors = Vec::new();
    for name in names {
        match identities.iter().find(|identity| identity.name == name.as_str()) {
            Some(identity) => documents.push(document(identity, &identities)),
            None => errors.push(NotListed(name.clone())),
        }
    }
    out::text(format.render(documents)?)?;
    exit::combine_errors(errors)
}

fn document(identity: &Identity, identities: &[Identity]) -> Value {
    let members = identities.iter().filter(|member| member.groups.contains(&identity.name));
    json!({
        "ID": identity.id,
        "Name": identity.name,
        "Type": kind(identity),
        "Bindings": display::bindings_to_json(&identity.bindings),
        "Groups": identity.groups,
        "Members": members.map(|member| member.name.as_str()).collect::<Vec<_>>(),
        "Logins": identity.logins,
        "Tokens": identity.tokens.iter().map(|token| token.id.as_str()).collect::<Vec<_>>(),
        "Sessions": identity.sessions,
        "Suspended": identity.is_suspended,
        "Until": display::expiry_field(identity.until),
        "InvitedUntil": display::expiry_field(identity.invited_until),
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
        let text = "this list is truncated; run 'coffer access ls' to see all bindings";
        return Err(Failure::new(text));
    }
    Ok(())
}

fn holder_row(holder: PermissionHolder) -> Row {
    let source = via(&holder);
    let binding = holder.binding.unwrap_or_default();
    let expires = display::expiry_cell(binding.until);
    let cells = vec![holder.identity, binding.role, binding.names, expires, source];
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
        let active = || Identity { id: id.clone(), logins: logins.clone(), ..Identity::default() };
        for (identity, expected) in [
            (active(), "active"),
            (Identity { is_suspended: true, until: 1, ..active() }, "suspended"),
            (Identity { until: 5, ..active() }, "expired"),
            (Identity { until: 2 * human::NS_PER_SEC, ..active() }, "until 1970-01-01T00:00:02Z"),
            (Identity { invited_until: 6, logins: Vec::new(), ..active() }, "invited"),
            (Identity { invited_until: 6, ..active() }, "active"),
            (Identity { invited_until: 5, logins: Vec::new(), ..active() }, "no login"),
            (Identity::default(), ""),
        ] {
            assert_eq!(status(&identity, 5), expected);
        }
    }
}
