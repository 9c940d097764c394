//! `coffer cluster join-token create`, `ls` and `revoke`: manage additional join tokens, which
//! exist alongside the default worker and manager tokens.

use coffer_proto::api;
use coffer_proto::v1::{NodeRole, RevokeTokenRequest, Token, TokenStatus};
use serde::Serialize;

use crate::args::{CreateTokenArgs, ListArgs, TokenCommand};
use crate::client::{Client, Labels};
use crate::commands::cluster::{join_text, parse_role};
use crate::commands::for_each;
use crate::commands::if_missing::Existing;
use crate::dialect::Dialect;
use crate::exit::Failure;
use crate::host::Host;
use crate::listing::{Column, Format, Listing, Row, shown};
use crate::{clock, human, out};

const COLUMNS: &[Column] = &[
    shown("ID", "ID"),
    shown("Role", "ROLE"),
    shown("Status", "STATUS"),
    shown("Uses", "USES"),
    shown("Expires", "EXPIRES"),
    shown("Created", "CREATED"),
];

/// The JSON output of `create`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct CreatedToken<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    token: &'a str,
    addr: &'a str,
    expires_at: Option<String>,
}

/// Runs a `join-token` subcommand.
pub(crate) async fn run(host: &Host, command: TokenCommand) -> Result<(), Failure> {
    match command {
        TokenCommand::Create(args) => create(host, args).await,
        TokenCommand::Ls(args) => list(host, &args).await,
        TokenCommand::Revoke { references } => revoke(host, &references).await,
    }
}

async fn create(host: &Host, args: CreateTokenArgs) -> Result<(), Failure> {
    let role = parse_role(&args.role)?;
    let client = Client::connect(host).await?;

    let what = format!("a valid join token for a {}", args.role);
    let find = async || find(&client, role, &args).await;
    args.if_missing.ensure(what, find, async || issue(&client, role, &args).await).await
}

/// Finds a usable token with these limits. A token has no name, so any other is a different one.
async fn find(
    client: &Client,
    role: NodeRole,
    args: &CreateTokenArgs,
) -> Result<Option<Existing<()>>, Failure> {
    let exists = client.tokens().await?.iter().any(|token| {
        let ttl_ns = token.expires_at.map_or(0, |end| end.abs_diff(token.created_at));
        (token.role(), token.status()) == (role, TokenStatus::Good)
            && (token.uses_max, ttl_ns / 1_000_000_000) == (args.uses.map(Into::into), args.ttl)
    });
    Ok(exists.then_some(Existing { result: (), settings: Vec::new() }))
}

async fn issue(client: &Client, role: NodeRole, args: &CreateTokenArgs) -> Result<(), Failure> {
    let CreateTokenArgs { ttl, uses, quiet, format, .. } = *args;
    let ttl_secs = (ttl > 0).then_some(ttl);
    let response = client.create_token(role, ttl_secs, uses.map(Into::into)).await?;
    let token = response.listed.unwrap_or_default();
    if format.is_json() {
        return Ok(out::json(&CreatedToken {
            id: &token.id,
            token: &response.token,
            addr: &response.advertise_addr,
            expires_at: token.expires_at.map(human::rfc3339),
        })?);
    }
    if quiet {
        return Ok(out::line(&response.token)?);
    }
    let text = join_text(Dialect::Coffer, role, &response.token, &response.advertise_addr);
    out::line(super::cluster::with_driver(text, response.serves_docker))?;
    Ok(out::line(limits_text(&token))?)
}

/// Describes a new token's limits and how to revoke it.
fn limits_text(token: &Token) -> String {
    let id = &token.id;
    let uses = match token.uses_max {
        None => "any number of nodes".to_owned(),
        Some(1) => "one node".to_owned(),
        Some(uses) => format!("{uses} nodes"),
    };
    let validity = match token.expires_at {
        None => "until it is revoked".to_owned(),
        Some(expires_at) => {
            let lifetime_ns = expires_at.saturating_sub(token.created_at);
            format!("for {}", human::duration(lifetime_ns).to_lowercase())
        }
    };
    format!(
        "This token is shown only once. It is valid for {uses} {validity}.\nTo revoke it, run 'coffer cluster join-token revoke {id}'."
    )
}

async fn list(host: &Host, args: &ListArgs) -> Result<(), Failure> {
    let format = Format::parse(args.format.as_deref(), args.quiet)?;
    let mut tokens = Client::connect(host).await?.tokens().await?;
    tokens.sort_by_key(|token| std::cmp::Reverse(token.created_at));
    let now_ns = clock::now_ns();
    let rows = tokens.into_iter().map(|token| row(token, now_ns)).collect();
    Listing { columns: COLUMNS, rows }.print(&format)
}

fn row(token: Token, now_ns: i64) -> Row {
    let uses = match token.uses_max {
        None => token.uses.to_string(),
        Some(max) => format!("{}/{max}", token.uses),
    };
    let expires = format_expiry(&token, now_ns);
    let created = human::age(now_ns, token.created_at);
    let role = token.role().word().to_owned();
    let status = token.status().word().to_owned();
    let cells = vec![token.id, role, status, uses, expires, created];
    Row { cells, labels: Labels::new(), mark: "" }
}

fn format_expiry(token: &Token, now_ns: i64) -> String {
    match token.expires_at {
        None => "never".to_owned(),
        Some(expires_at) if expires_at <= now_ns => human::age(now_ns, expires_at),
        Some(expires_at) => {
            format!("in {}", human::duration(expires_at.saturating_sub(now_ns)).to_lowercase())
        }
    }
}

async fn revoke(host: &Host, references: &[String]) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    for_each::run_and_print(references, async |reference| {
        let request = RevokeTokenRequest { reference: reference.to_owned() };
        client.call(api::tokens::REVOKE, request).await
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(expires_at: Option<i64>, uses_max: Option<u32>) -> Token {
        let role = NodeRole::Manager.into();
        let status = TokenStatus::Good.into();
        let id = "t".into();
        let created_at = 0;
        let uses = 1;
        Token { id, role, status, created_at, expires_at, uses, uses_max }
    }

    const HOUR: i64 = 3_600_000_000_000;

    #[test]
    fn new_token_output_shows_limits() {
        for (expires_at, uses_max, text) in [
            (None, None, "any number of nodes until it is revoked.\n"),
            (Some(6 * HOUR), Some(1), "one node for 6 hours.\n"),
            (Some(30_000_000_000), Some(3), "3 nodes for 30 seconds.\n"),
        ] {
            let rendered = limits_text(&token(expires_at, uses_max));
            assert!(rendered.contains(text) && rendered.ends_with("revoke t'."), "{rendered}");
        }
    }

    #[test]
    fn list_shows_uses_and_expiry() {
        for (expires_at, uses_max, uses, expires) in [
            (None, None, "1", "never"),
            (Some(7 * HOUR), Some(2), "1/2", "in 6 hours"),
            (Some(HOUR), Some(2), "1/2", "Less than a second ago"),
        ] {
            let row = row(token(expires_at, uses_max), HOUR);
            let cells = row.cells.iter().map(String::as_str).collect::<Vec<_>>();
            assert_eq!(cells, ["t", "manager", "good", uses, expires, "About an hour ago"]);
        }
    }
}
