//! `coffer access`: identities, groups and bindings. All authorization decisions are made by the
//! managers.

mod display;
mod effects;
mod issuers;
mod list;
mod policy;
mod requests;
mod roles;
mod trust;
pub(crate) mod whoami;

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _};

use coffer_core::access::{IdentityName, Kind, Names, Verb};
use coffer_proto::{api, v1};

use crate::args::{
    AccessCommand, BindingArgs, EndArgs, GrantArgs, GroupCommand, InviteArgs, PolicyCommand,
    UpdateIdentityArgs,
};
use crate::client::{
    self, Binding, CallError, Client, GrantResponse, IdentityChange, RejectionKind,
};
use crate::commands::secret::confirm;
use crate::commands::{exposure, for_each};
use crate::exit::Failure;
use crate::host::{Host, HostSelection};
use crate::{exit, human, out};

/// The `until` of a binding that never expires.
const NO_EXPIRY: i64 = 0;

const LOOPBACK_HINT: &str = "This address is reachable only from this machine. To accept remote logins:\n    coffer cluster update --api-addr 0.0.0.0:2376";

/// A client-side error from an access command.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum AccessError {
    #[error("canceled; nothing was changed")]
    Cancelled,
    #[error(
        "rotating the API root requires confirmation, but standard input is not a terminal; pass --yes to confirm"
    )]
    ConfirmationRequired,
}

/// Runs a `coffer access` subcommand.
pub(crate) async fn run(selection: &HostSelection, command: AccessCommand) -> Result<(), Failure> {
    // `access test` needs no daemon, so it works in any context.
    let is_offline = matches!(command, AccessCommand::Policy(PolicyCommand::Test { .. }));
    let host = &if is_offline { selection.socket()? } else { selection.host()? };

    match command {
        AccessCommand::Request(command) => Box::pin(requests::run(host, command)).await,
        AccessCommand::Policy(command) => Box::pin(policy::run(host, command)).await,
        AccessCommand::Invite(args) => invite(host, args).await,
        AccessCommand::Trust(command) => Box::pin(trust::run(host, command)).await,
        AccessCommand::Grant(args) => grant(host, args).await,
        AccessCommand::Revoke { binding, if_exists } => revoke(host, &binding, if_exists).await,
        AccessCommand::Ls(args) => list::list(host, &args).await,
        AccessCommand::Inspect { format, names } => {
            list::inspect(host, format.as_deref(), &names).await
        }
        AccessCommand::Who { permission, list } => list::who(host, &permission, &list).await,
        AccessCommand::Suspend { names } => suspend(host, &names).await,
        AccessCommand::Resume { names, yes } => resume(host, &names, yes).await,
        AccessCommand::Update(args) => update(host, args).await,
        AccessCommand::Group(command) => update_group(host, command).await,
        AccessCommand::Rm { names } => remove(host, &names).await,
        AccessCommand::Roles(format) => Ok(roles::show(format)?),
        AccessCommand::LoginLine { addr, rotate, yes } => {
            login_line(host, addr.unwrap_or_default(), rotate, yes).await
        }
    }
}

fn binding_from_args(args: &BindingArgs, until: i64) -> Binding {
    client::binding(&args.identity, args.role, &args.names, until)
}

/// Resolves `--for` or `--until`. A duration counts from the cluster's time, so that a wrong clock
/// on this machine cannot extend it.
async fn resolve_expiry(host: &Host, end: EndArgs) -> Result<Option<i64>, Failure> {
    let now_ns =
        if end.is_relative() { Client::connect(host).await?.who_am_i().await?.now } else { 0 };
    Ok(end.resolve(now_ns))
}

/// Invites a person, optionally with a role, and prints the login line to send them.
async fn invite(host: &Host, args: InviteArgs) -> Result<(), Failure> {
    let InviteArgs { role, names, end, addr, yes, quiet, format, name } = args;
    let until = resolve_expiry(host, end).await?.unwrap_or(NO_EXPIRY);

    // The argument parser accepts `--role` and `--names` only together.
    let should_ask = names.as_ref().is_some_and(|names| needs_confirmation(names, yes));
    let binding = role.zip(names).map(|(role, names)| client::binding(&name, role, &names, until));
    if should_ask && let Some(binding) = &binding {
        confirm_all_names(host, binding)?;
    }

    let client = Client::connect(host).await?;
    let (login_line, expires_at) =
        client.invite(&name, binding.clone(), addr.unwrap_or_default()).await?;

    if format.is_json() {
        let expiry = human::rfc3339(expires_at);
        let fields = [("URL", login_line.as_str()), ("ExpiresAt", expiry.as_str())];
        return Ok(out::json(&BTreeMap::from(fields))?);
    }
    if quiet {
        return Ok(out::line(login_line)?);
    }

    print_invitation(&name, &login_line, expires_at, binding.as_ref())?;
    if let Some(binding) = &binding {
        let preview = client.preview_grant(binding).await?;
        out::line(match_summary(&preview))?;
    }
    Ok(())
}

fn print_invitation(
    name: &IdentityName,
    line: &str,
    expires_at: i64,
    binding: Option<&Binding>,
) -> io::Result<()> {
    let permissions = match binding {
        Some(binding) => format!("{name} is {}.", display::format_binding(binding)),
        None => format!("To grant {name} a role: coffer access grant {name} ROLE 'PREFIX-*'"),
    };
    out::line(format_args!(
        "Send {name} this command to run on a machine that has coffer and an SSH key:\n\n    coffer login {line}\n\nIt works once and expires at {}.\nSend it privately: the first person to run it becomes {name}.\n{permissions}",
        human::rfc3339_seconds(expires_at)
    ))?;

    let is_loopback = line.starts_with("coffer://127.") || line.starts_with("coffer://[::1]");
    if is_loopback {
        out::line(LOOPBACK_HINT)?;
    }
    Ok(())
}

/// Returns whether to ask before granting a role on `names`. Scripts are never asked.
fn needs_confirmation(names: &Names, yes: bool) -> bool {
    names.is_all() && !yes && io::stdin().is_terminal()
}

fn confirm_all_names(host: &Host, binding: &Binding) -> Result<(), AccessError> {
    let identity = &binding.identity;
    let description = display::format_binding(binding);
    let question = format!("Make {identity} {description}? This covers every name.");
    confirm::is_confirmed(host, &question).ok_or(AccessError::Cancelled)
}

/// Prints which identities and objects a binding would cover, and then creates the binding.
async fn grant(host: &Host, args: GrantArgs) -> Result<(), Failure> {
    let until = resolve_expiry(host, args.end).await?.unwrap_or(NO_EXPIRY);
    let binding = binding_from_args(&args.binding, until);

    let mut client = Client::connect(host).await?;
    print_preview(&binding, &client.preview_grant(&binding).await?)?;
    if args.dry_run {
        return Ok(out::line("This was a dry run: nothing was changed.")?);
    }

    if needs_confirmation(&args.binding.names, args.yes) {
        confirm_all_names(host, &binding)?;
        // Reconnect, since the connection may have closed during the prompt.
        client = Client::connect(host).await?;
    }

    let description = display::format_binding(&binding);
    let request = v1::GrantRequest { binding: Some(binding), dry_run: false };
    client.call(api::access::GRANT, request).await?;
    Ok(out::line(format_args!("{} is now {description}.", args.binding.identity))?)
}

/// Prints what a binding covers, and warns if it replaces one that would have lasted longer.
fn print_preview(binding: &Binding, preview: &GrantResponse) -> io::Result<()> {
    let people = count(preview.identities, "identity", "identities");
    out::progress(format_args!("This applies to {people}. {}", match_summary(preview)))?;

    let before = match preview.replaced_until {
        _ if binding.until == NO_EXPIRY => return Ok(()),
        Some(NO_EXPIRY) => "had no expiry".to_owned(),
        Some(until) if until > binding.until => {
            format!("was valid until {}", display::expiry_cell(until))
        }
        _ => return Ok(()),
    };
    let identity = &binding.identity;
    out::progress(format_args!("This shortens {identity}'s existing binding, which {before}."))
}

fn count(count: u64, singular: &str, plural: &str) -> String {
    format!("{count} {}", if count == 1 { singular } else { plural })
}

fn match_summary(response: &GrantResponse) -> String {
    format!(
        "These names currently match {}, {} and {}.",
        count(response.secrets, "secret", "secrets"),
        count(response.configs, "config", "configs"),
        count(response.services, "service", "services"),
    )
}

/// Revokes a binding, and warns if another binding still covers the same names.
async fn revoke(host: &Host, args: &BindingArgs, if_exists: bool) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let binding = binding_from_args(args, NO_EXPIRY);
    let identity = &args.identity;
    let role = display::format_binding(&binding);

    let request = v1::RevokeRequest { binding: Some(binding.clone()) };
    match client.call(api::access::REVOKE, request).await {
        Ok(_) => {
            out::line(format_args!("{identity} is no longer {role}."))?;
            // With `--if-exists`, both outcomes succeed, so a script tells them apart by the
            // "Revoked:" or "Unchanged:" line on stderr.
            if if_exists {
                out::error_line(format_args!("Revoked: the binding of {identity} as {role}."));
            }
        }
        // `NotFound` also covers an invalid argument, so check that the binding really is absent.
        Err(CallError::Refused { refusal: RejectionKind::NotFound, .. })
            if if_exists && !has_binding(&client, &binding).await? =>
        {
            out::error_line(format_args!("Unchanged: {identity} has no binding as {role}."));
        }
        Err(error) => return Err(error.into()),
    }

    Ok(warn_about_remaining_access(&client, args).await?)
}

/// Says if the identity can still read, or else see, the secrets of a binding that was revoked.
async fn warn_about_remaining_access(client: &Client, args: &BindingArgs) -> io::Result<()> {
    let identity = &args.identity;
    for verb in [Verb::Read, Verb::See] {
        // Ignore errors: a caller who revoked their own binding may no longer be allowed to check.
        let result = client.can_i((verb, Kind::Secret, args.names.as_str()), Some(identity)).await;
        let Some(remaining) = result.ok().and_then(|response| response.binding) else { continue };
        let description = display::format_binding(&remaining);
        let holder = &remaining.identity;
        return out::line(format_args!(
            "{identity} can still {verb} these secrets, because {holder} is {description}."
        ));
    }
    Ok(())
}

/// Returns whether the binding exists, with any expiry.
async fn has_binding(client: &Client, binding: &Binding) -> Result<bool, CallError> {
    let mut bindings =
        client.identities().await?.into_iter().flat_map(|identity| identity.bindings);
    Ok(bindings.any(|existing| Binding { until: binding.until, ..existing } == *binding))
}

async fn suspend(host: &Host, names: &[String]) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    cut_off(&client, names, async |name| client.set_suspended(name, true).await).await
}

async fn resume(host: &Host, names: &[String], yes: bool) -> Result<(), Failure> {
    exposure::confirm_resumption(host, names, yes).await?;
    let client = Client::connect(host).await?;
    for_each::run_and_print(names, async |name| client.set_suspended(name, false).await).await
}

async fn remove(host: &Host, names: &[String]) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let remove = async |name: &str| {
        client.call(api::access::REMOVE, v1::RemoveIdentityRequest { name: name.to_owned() }).await
    };
    cut_off(&client, names, remove).await
}

/// Suspends or removes identities, and says what is left to do for each.
async fn cut_off<T>(
    client: &Client,
    names: &[String],
    change: impl AsyncFn(&str) -> Result<T, CallError>,
) -> Result<(), Failure> {
    let (changed, errors) =
        for_each::find(names, async |name| change(name).await.map(|_| name.to_owned())).await;
    changed.iter().try_for_each(out::progress)?;
    for name in changed {
        exposure::summarize(client, &format!("identity:{name}")).await?;
    }
    exit::combine_errors(errors)
}

async fn update(host: &Host, args: UpdateIdentityArgs) -> Result<(), Failure> {
    let change = IdentityChange {
        name: args.name.to_string(),
        until: resolve_expiry(host, args.end).await?,
        add_user: args.add_user.unwrap_or_default(),
        remove_login: args.rm_login.unwrap_or_default(),
        keep_acme_keys: args.keep_acme_keys,
        ..IdentityChange::default()
    };
    Client::connect(host).await?.call(api::access::UPDATE_IDENTITY, change).await?;
    Ok(out::line(args.name)?)
}

/// Adds members to a group, or removes them.
async fn update_group(host: &Host, command: GroupCommand) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    match command {
        GroupCommand::Add(args) => {
            client.update_group(&args.group, &args.members, &[]).await?;
            out::line(&args.group)?;
            Ok(point_out_unbound_group(&client, args.group.as_str()).await?)
        }
        GroupCommand::Rm(args) => {
            client.update_group(&args.group, &[], &args.members).await?;
            Ok(out::line(&args.group)?)
        }
    }
}

/// Says if a group has no roles. A mistyped name silently creates a new group, and this helps the
/// user to notice.
async fn point_out_unbound_group(client: &Client, group: &str) -> io::Result<()> {
    // The change has been made, so a failure to list the identities only costs this hint.
    let identities = client.identities().await.unwrap_or_default();
    let stored = identities.iter().find(|identity| identity.name == group);
    if stored.is_some_and(|stored| stored.bindings.is_empty()) {
        out::line(format_args!(
            "This group has no roles yet. To grant one, run: coffer access grant {group} ROLE 'PREFIX-*'"
        ))?;
    }
    Ok(())
}

async fn login_line(host: &Host, addr: String, rotate: bool, yes: bool) -> Result<(), Failure> {
    if rotate && !yes {
        if !io::stdin().is_terminal() {
            return Err(AccessError::ConfirmationRequired.into());
        }
        let question = "Everyone will be logged out and will need the new login line. Continue?";
        if !confirm::is_confirmed(host, question) {
            return Err(AccessError::Cancelled.into());
        }
    }
    Ok(out::line(Client::connect(host).await?.login_line(addr, rotate).await?)?)
}
