//! `coffer access trust` and `token`: logins for pipelines and other programs.

use std::collections::BTreeMap;

use coffer_core::access::{Issuer, IssuerKind, JwtLogin, Kind, Verb};
use coffer_core::words::quoted;
use coffer_proto::api;
use coffer_proto::v1::add_login_request::Method as NewLoginMethod;
use coffer_proto::v1::{AccessToken, AddLoginRequest, AddLoginResponse, ListIssuersRequest};
use zeroize::Zeroizing;

use super::{NO_EXPIRY, confirm_all_names, display, issuers, match_summary, needs_confirmation};
use crate::args::ListArgs;
use crate::args::trust::{
    AccessTokenCommand, CreateAccessTokenArgs, ProgramArgs, TrustArgs, TrustCommand,
};
use crate::client::{self, Client, Identity, IdentityChange, Labels};
use crate::commands::exposure;
use crate::commands::if_missing::{Existing, is_same_set};
use crate::commands::login::{JWT_VARIABLE, POD_DIR};
use crate::exit::{self, Failure};
use crate::host::Host;
use crate::listing::{Column, Format, Listing, Row, shown};
use crate::{clock, human, out};

const TOKEN_COLUMNS: &[Column] = &[
    shown("ID", "ID"),
    shown("Identity", "IDENTITY"),
    shown("Expires", "EXPIRES"),
    shown("LastUsed", "LAST LOGIN"),
    shown("From", "FROM"),
];

/// An error from removing a token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum RemoveError {
    #[error(
        "token {0} not found; see 'coffer access token ls'. If it has expired or was revoked, see what it left: coffer access leftovers IDENTITY"
    )]
    NotFound(String),
    #[error("expected a token ID, not the token itself; see 'coffer access token ls'")]
    TokenInsteadOfId,
}

impl RemoveError {
    /// Returns the error for an argument that matches no ID. It never repeats a token's secret.
    fn for_unknown(id: &str) -> Self {
        if id.starts_with("coffer_") {
            Self::TokenInsteadOfId
        } else {
            Self::NotFound(id.to_owned())
        }
    }
}

/// A login method that was just added.
struct AddedLogin {
    response: AddLoginResponse,
    /// Tells the user what the program can now do.
    permissions: String,
}

/// Runs a trust, token or issuer subcommand.
pub(super) async fn run(host: &Host, command: TrustCommand) -> Result<(), Failure> {
    match command {
        TrustCommand::Trust(args) => trust(host, args).await,
        TrustCommand::Token(AccessTokenCommand::Create(args)) => create_token(host, args).await,
        TrustCommand::Token(AccessTokenCommand::Ls(args)) => list_tokens(host, &args).await,
        TrustCommand::Token(AccessTokenCommand::Rm { keep_acme_keys, ids }) => {
            remove_tokens(host, &ids, keep_acme_keys).await
        }
        TrustCommand::Issuer(command) => issuers::run(host, command).await,
    }
}

/// Adds a login method for a program, along with the role that the flags ask for. That role expires
/// at `until`, which may be `NO_EXPIRY`.
async fn add(
    host: &Host,
    args: &ProgramArgs,
    until: i64,
    method: NewLoginMethod,
) -> Result<AddedLogin, Failure> {
    let ProgramArgs { role, names, addr, yes, name } = args;
    let binding =
        role.zip(names.as_ref()).map(|(role, names)| client::binding(name, role, names, until));

    let should_ask = names.as_ref().is_some_and(|names| needs_confirmation(names, *yes));
    if should_ask && let Some(binding) = &binding {
        confirm_all_names(host, binding)?;
    }

    // Look the identity up first, because adding the login creates it.
    let client = Client::connect(host).await?;
    let existing = find_identity(&client, name.as_str()).await?;
    let request = AddLoginRequest {
        name: name.to_string(),
        binding: binding.clone(),
        addr: addr.clone().unwrap_or_default(),
        method: Some(method),
    };
    let response = client.call(api::access::ADD_LOGIN, request).await?;

    let mut lines = Vec::new();
    if let Some(binding) = &binding {
        // Ignore errors from this dry run. A new token can be shown only once, and failing now
        // would lose it.
        let matches = client.preview_grant(binding).await.as_ref().map_or_default(match_summary);
        lines.push(format!("{name} is {}. {matches}", display::format_binding(binding)));
    } else if existing.is_none() {
        lines.push(format!("To grant {name} a role: coffer access grant {name} ROLE NAMES"));
    }
    lines.extend(existing.as_ref().map(shared_permissions));
    Ok(AddedLogin { response, permissions: lines.join("\n") })
}

async fn find_identity(client: &Client, name: &str) -> Result<Option<Identity>, Failure> {
    Ok(client.identities().await?.into_iter().find(|identity| identity.name == name))
}

/// Describes an existing identity's logins and roles. All logins of an identity have the same
/// permissions, so a pipeline that needs different ones should use a separate identity.
fn shared_permissions(identity: &Identity) -> String {
    let logins = identity.logins.iter().map(|login| format!("logs in with {login}"));
    let tokens = identity.tokens.iter().map(|token| format!("logs in with token {}", token.id));
    let roles =
        identity.bindings.iter().map(|binding| format!("is {}", display::format_binding(binding)));
    let groups = identity.groups.iter().map(|group| format!("is in the group {group}"));
    let name = &identity.name;
    let first =
        format!("Note: {name} already exists, and all of its logins share the same permissions.");
    let facts =
        logins.chain(tokens).chain(roles).chain(groups).map(|fact| format!("  {name} {fact}"));
    [first].into_iter().chain(facts).collect::<Vec<_>>().join("\n")
}

/// Lets a program log in with an issuer's JWTs, and prints how to configure it.
async fn trust(host: &Host, args: TrustArgs) -> Result<(), Failure> {
    let login = JwtLogin::parse_claims(args.issuer, args.claims.iter().map(String::as_str))?
        .with_renewals(args.renewable);
    let until = super::resolve_expiry(host, args.end).await?.unwrap_or(NO_EXPIRY);
    let method = NewLoginMethod::Jwt(login.to_string());
    let AddedLogin { response, permissions } = add(host, &args.program, until, method).await?;

    // The instructions depend on the kind of issuer, so look it up.
    let client = Client::connect(host).await?;
    let issuers = client.call(api::access::LIST_ISSUERS, ListIssuersRequest {}).await?.issuers;
    let Some(listed) = issuers.iter().find(|listed| {
        Issuer::parse(&listed.issuer).is_ok_and(|issuer| issuer.name == *login.issuer())
    }) else {
        return Err(Failure::new("the login was added, but its issuer has just been removed"));
    };
    let issuer = Issuer::parse(&listed.issuer)?;

    // Say how the issuer is verified, because another admin may have added it under a well-known
    // name but with custom keys or a custom CA.
    let trust_note = match issuer.ca {
        _ if listed.has_static_keys => ", with keys supplied by an admin",
        Some(_) => ", with a CA supplied by an admin",
        None => "",
    };
    let instructions = job_instructions(&response, issuer.kind, &login, &args.program);
    Ok(out::line(format_args!(
        "{} logs in with: {login}\nThe issuer is {}{trust_note}.\n{permissions}\n\n{instructions}",
        args.program.name, issuer.url
    ))?)
}

/// Returns a command that a program could run with its new role.
fn example_command(program: &ProgramArgs) -> String {
    if program.role.is_some_and(|role| !role.allows(Verb::Read, Kind::Secret)) {
        return "coffer service ls".to_owned();
    }
    let secret = match &program.names {
        Some(names) if !names.as_str().ends_with('*') => names.as_str(),
        _ => "NAME",
    };
    format!("coffer exec --secret VALUE={} -- ./your-command", quoted(secret))
}

/// Returns instructions for configuring a CI job or pod to log in with this kind of issuer.
fn job_instructions(
    added: &AddLoginResponse,
    kind: IssuerKind,
    jwt: &JwtLogin,
    program: &ProgramArgs,
) -> String {
    let AddLoginResponse { line, audience, .. } = added;
    let name = &program.name;
    let command = example_command(program);
    let login = format!("coffer login {line} --as {name}");
    let intro = "Add this to the job, which needs coffer installed. None of it is secret:";
    // If the login requires an environment, the job must name it for its JWT to have that claim.
    let environment =
        jwt.claim("environment").map_or_default(|value| format!("environment: {value}\n    "));

    match kind {
        IssuerKind::GitHub => format!(
            "{intro}\n\n    {environment}permissions:\n      id-token: write\n      \
             contents: read\n    steps:\n      - run: {login}\n      - run: {command}"
        ),
        IssuerKind::GitLab => format!(
            "{intro}\n\n    {environment}id_tokens:\n      {JWT_VARIABLE}:\n        \
             aud: {audience}\n    script:\n      - {login}\n      - {command}"
        ),
        IssuerKind::Kubernetes => format!(
            "Give the pod this volume, and mount it at {POD_DIR}:\n\n    \
             - name: coffer\n      projected:\n        sources:\n          \
             - serviceAccountToken:\n              path: jwt\n              \
             audience: {audience}\n              expirationSeconds: 600\n\n\
             Then run this in the pod:\n\n    {login}\n    {command}"
        ),
        IssuerKind::Oidc => format!("{name} can log in now:\n\n    coffer login {line} --oidc"),
        IssuerKind::Jwt => format!(
            "Have the program get a JWT with the audience {audience}, and run:\n\n    \
             {login} --jwt-file FILE\n    {command}"
        ),
    }
}

async fn create_token(host: &Host, args: CreateAccessTokenArgs) -> Result<(), Failure> {
    let what = format!("a token for {}", args.program.name);
    args.if_missing.ensure(what, || find_token(host, &args), || issue_token(host, &args)).await
}

/// Finds the identity's unexpired token that is closest to what the flags ask for.
async fn find_token(
    host: &Host,
    args: &CreateAccessTokenArgs,
) -> Result<Option<Existing<()>>, Failure> {
    let ProgramArgs { name, role, names, .. } = &args.program;
    let client = Client::connect(host).await?;
    let Some(identity) = find_identity(&client, name.as_str()).await? else { return Ok(None) };

    // `issue_token` grants the role without an expiry.
    let binding =
        role.zip(names.as_ref()).map(|(role, names)| client::binding(name, role, names, NO_EXPIRY));
    let has_role = binding.is_none_or(|binding| identity.bindings.contains(&binding));
    let from: Vec<_> = args.from.iter().map(ToString::to_string).collect();

    let now = client.who_am_i().await?.now;
    let requested_until = args.end.resolve(now);

    // Pair each flag with whether the token agrees with it.
    let mut candidates = Vec::new();
    for token in identity.tokens.iter().filter(|token| token.until > now) {
        let has_addresses = is_same_set(&token.from, &from);
        let expiry = match requested_until {
            // A token from an earlier run has used up part of its lifetime, so it may end sooner.
            Some(until) if args.end.is_relative() => ("--for", token.until <= until),
            _ => ("--until", requested_until.is_none_or(|until| token.until == until)),
        };
        let settings = vec![("--role or --names", has_role), ("--from", has_addresses), expiry];
        candidates.push(Existing { result: (), settings });
    }
    Ok(Existing::closest(candidates))
}

/// Creates a token, and prints its secret.
async fn issue_token(host: &Host, args: &CreateAccessTokenArgs) -> Result<(), Failure> {
    // Tokens must expire. Treat 'never' as the latest possible time, so that the manager rejects it
    // like any other expiry that is too far away.
    let until = match super::resolve_expiry(host, args.end).await? {
        Some(NO_EXPIRY) => i64::MAX,
        Some(until) => until,
        // The manager chooses the default lifetime.
        None => 0,
    };
    let from = args.from.iter().map(ToString::to_string).collect();
    let method = NewLoginMethod::Token(AccessToken { until, from, ..AccessToken::default() });

    // The token has its own expiry, so its role needs none.
    let AddedLogin { response, permissions } = add(host, &args.program, NO_EXPIRY, method).await?;
    let secret = Zeroizing::new(response.token_secret);
    let token = response.token.unwrap_or_default();

    if args.format.is_json() {
        return Ok(out::json(&BTreeMap::from([
            ("ID", token.id.as_str()),
            ("Token", secret.as_str()),
            ("URL", response.line.as_str()),
            ("ExpiresAt", human::rfc3339(token.until).as_str()),
        ]))?);
    }
    if args.quiet {
        return Ok(out::line(secret.as_str())?);
    }

    // There is no login line while the API port is off.
    let usage = match response.line.as_str() {
        "" => "The API port is off, so use it with Consul's API, as CONSUL_HTTP_TOKEN.".to_owned(),
        line => format!("The program logs in with:\n\n    coffer login {line} --token-file FILE"),
    };
    Ok(out::line(format_args!(
        "This token is shown only once. Save it in a file that only the program can read:\n\n    \
         {}\n\n{usage}\n\n\
         It expires at {}. To revoke it sooner: coffer access token rm {}\n{permissions}",
        secret.as_str(),
        human::rfc3339_seconds(token.until),
        token.id
    ))?)
}

/// Returns all tokens, each with the name of its identity.
async fn tokens(client: &Client) -> Result<Vec<(String, AccessToken)>, Failure> {
    let identities = client.identities().await?.into_iter();
    Ok(identities
        .flat_map(|identity| std::iter::repeat(identity.name).zip(identity.tokens))
        .collect())
}

async fn list_tokens(host: &Host, args: &ListArgs) -> Result<(), Failure> {
    let format = Format::parse(args.format.as_deref(), args.quiet)?;
    let to_row = |(identity, token): (String, AccessToken)| {
        let suffix = if token.until <= clock::now_ns() { " (expired)" } else { "" };
        let expires = format!("{}{suffix}", human::rfc3339_seconds(token.until));
        let from =
            if token.from.is_empty() { "anywhere".to_owned() } else { token.from.join(", ") };
        let last_used = display::day(token.used_at).unwrap_or_else(|| "never".to_owned());
        let cells = vec![token.id, identity, expires, last_used, from];
        Row { cells, labels: Labels::new(), mark: "" }
    };
    let rows = tokens(&Client::connect(host).await?).await?.into_iter().map(to_row).collect();
    Listing { columns: TOKEN_COLUMNS, rows }.print(&format)
}

/// Revokes tokens, and says what each one had access to. Unknown IDs are reported at the end.
async fn remove_tokens(host: &Host, ids: &[String], keep_acme_keys: bool) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let tokens = tokens(&client).await?;
    let mut missing = Vec::new();
    for id in ids {
        let Some((name, _)) = tokens.iter().find(|(_, token)| token.id == *id) else {
            missing.push(RemoveError::for_unknown(id));
            continue;
        };

        let change = IdentityChange {
            name: name.clone(),
            remove_token: id.clone(),
            keep_acme_keys,
            ..IdentityChange::default()
        };
        client.call(api::access::UPDATE_IDENTITY, change).await?;
        out::progress(id)?;
        exposure::summarize(&client, &format!("token:{id}")).await?;
    }

    exit::combine_errors(missing)
}
