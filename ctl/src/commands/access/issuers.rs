//! `coffer access issuer`: the JWT issuers that the cluster trusts.

use std::path::Path;
use std::sync::Arc;

use coffer_core::access::{Issuer, IssuerKind};
use coffer_core::limits::ISSUER_RESPONSE_BYTES_MAX;
use coffer_core::time::format_duration;
use coffer_pki::jwt::KeySet;
use coffer_pki::url::HttpsUrl;
use coffer_proto::api;
use coffer_proto::v1::{ListIssuersRequest, ListedIssuer, RemoveIssuerRequest, SetIssuerRequest};

use crate::args::trust::{AddIssuerArgs, IssuerCommand};
use crate::client::{Client, Labels};
use crate::commands::for_each;
use crate::exit::Failure;
use crate::host::Host;
use crate::human::os_error;
use crate::listing::{Column, Format, Listing, Row, hidden, shown};
use crate::{out, plaintext};

const COLUMNS: &[Column] = &[
    shown("Name", "NAME"),
    shown("Kind", "KIND"),
    shown("URL", "URL"),
    shown("Keys", "KEYS"),
    hidden("Private", "PRIVATE"),
    hidden("CA", "CA"),
    hidden("ClientID", "CLIENT ID"),
    hidden("Scopes", "SCOPES"),
    hidden("GroupsClaim", "GROUPS CLAIM"),
    hidden("Audiences", "AUDIENCES"),
    hidden("ClientSecretName", "CLIENT SECRET NAME"),
    hidden("Redirect", "REDIRECT"),
    hidden("DeviceFlow", "DEVICE FLOW"),
    hidden("IDClaims", "ID CLAIMS"),
    hidden("RequiredClaims", "REQUIRED CLAIMS"),
    hidden("SessionLifetime", "SESSION LIFETIME"),
];

/// Runs a `coffer access issuer` subcommand.
pub(super) async fn run(host: &Host, command: IssuerCommand) -> Result<(), Failure> {
    match command {
        IssuerCommand::Add(args) => add(host, *args).await,
        IssuerCommand::Ls(args) => {
            let format = Format::parse(args.format.as_deref(), args.quiet)?;
            let client = Client::connect(host).await?;
            let issuers =
                client.call(api::access::LIST_ISSUERS, ListIssuersRequest {}).await?.issuers;
            let rows = issuers.iter().map(row).collect::<Result<_, _>>()?;
            Listing { columns: COLUMNS, rows }.print(&format)
        }
        IssuerCommand::Rm { force, names } => {
            let client = Client::connect(host).await?;
            for_each::run_and_print(&names, async |name| {
                let request = RemoveIssuerRequest { name: name.to_owned(), force };
                client.call(api::access::REMOVE_ISSUER, request).await
            })
            .await
        }
    }
}

async fn add(host: &Host, args: AddIssuerArgs) -> Result<(), Failure> {
    let issuer = parse_issuer(args)?;
    let request = SetIssuerRequest { issuer: issuer.to_line() };
    Client::connect(host).await?.call(api::access::SET_ISSUER, request).await?;
    let Issuer { name, kind, .. } = issuer;
    let text = if kind == IssuerKind::Oidc {
        format!(
            "Added {name}. To give one of its groups access: coffer access grant {name}:GROUP ROLE NAMES\nUsers then run 'coffer login LINE --oidc', where LINE comes from 'coffer access login-line'."
        )
    } else {
        format!(
            "Added {name}. To give a program access: coffer access trust NAME {name} CLAIM=VALUE..."
        )
    };
    Ok(out::line(text)?)
}

/// Builds an issuer from the flags. It is validated here as well as on the manager, so that a file
/// that contains a private key is never sent.
fn parse_issuer(args: AddIssuerArgs) -> Result<Issuer, Failure> {
    // The argument parser requires `--url` for every kind that has no public URL.
    let url = match args.url {
        Some(url) => url,
        None => HttpsUrl::parse(args.kind.public_url().unwrap_or_default())?,
    };
    let mut issuer = Issuer::new(args.name, args.kind, url);
    if let Some(file) = &args.keys {
        issuer.keys = Some(Arc::new(KeySet::parse(read(file)?.as_bytes())?));
    }
    issuer.ca = args.ca.as_deref().map(read_ca).transpose()?;
    issuer.is_private = args.private;

    // Pair each setting with its values, if any. `Issuer::set` parses them, exactly as it does on
    // the manager.
    let mut settings = vec![
        ("audience", args.audience),
        ("id-claim", args.id_claim),
        ("require-claim", args.require_claim),
        ("session-lifetime", Vec::from_iter(args.session_lifetime)),
    ];
    // Any of these settings creates an OIDC client, so even their defaults need `--client-id`.
    if let Some(client_id) = args.client_id {
        settings.extend([
            ("client-id", vec![client_id]),
            ("client-secret-name", Vec::from_iter(args.client_secret_name)),
            ("scope", args.scope),
            ("groups-claim", vec![args.groups_claim]),
            ("redirect", vec![args.redirect]),
        ]);
    }

    for (name, values) in settings {
        values.into_iter().try_for_each(|value| issuer.set(name, value))?;
    }
    if let Some(client) = &mut issuer.client {
        client.allows_device_flow = args.device_flow;
    }

    issuer.validate()?;
    Ok(issuer)
}

fn read_ca(file: &Path) -> Result<String, Failure> {
    let pem = read(file)?;
    let invalid_pem = |error| {
        Failure::new(format_args!("expected only PEM certificates in {}: {error}", file.display()))
    };
    coffer_pki::pem::pem_to_der(&pem).map_err(invalid_pem)?;
    Ok(pem)
}

fn read(file: &Path) -> Result<String, Failure> {
    let read_error =
        |error| Failure::new(format_args!("cannot read {}: {}", file.display(), os_error(&error)));
    let bytes = plaintext::read_file(file, ISSUER_RESPONSE_BYTES_MAX).map_err(read_error)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Says how many signing keys an issuer has, where they came from, and what is wrong with them.
fn keys_cell(listed: &ListedIssuer) -> String {
    match (listed.keys, listed.error.as_str()) {
        (count, "") if listed.has_static_keys => format!("{count} given"),
        (count, error) if listed.has_static_keys => format!("{count} given: {error}"),
        (0, "") => "not fetched yet".to_owned(),
        (count, "") => format!("{count} fetched"),
        (0, error) => format!("none: {error}"),
        (count, error) => format!("{count} kept: {error}"),
    }
}

/// Builds an issuer's row, in the order of `COLUMNS`. Only an issuer for people has an OIDC client.
/// The session lifetime applies to programs, so it is shown only if there is no client.
fn row(listed: &ListedIssuer) -> Result<Row, Failure> {
    let issuer = Issuer::parse(&listed.issuer)?;
    let client = issuer.client.as_ref();
    let claims = issuer.required_claims.iter().map(|(name, value)| format!("{name}={value}"));

    let cells = vec![
        issuer.name.to_string(),
        issuer.kind.to_string(),
        issuer.url.to_string(),
        keys_cell(listed),
        issuer.is_private.to_string(),
        if issuer.ca.is_some() { "own" } else { "system" }.to_owned(),
        client.map_or_default(|client| client.id.clone()),
        client.map_or_default(|client| client.scopes.join(" ")),
        client.map_or_default(|client| client.groups_claim.clone()),
        issuer.audiences.join(", "),
        issuer.client_secret().map_or_default(ToString::to_string),
        client.map_or_default(|client| client.redirect.to_string()),
        client.is_some_and(|client| client.allows_device_flow).to_string(),
        issuer.id_claims.join(", "),
        claims.collect::<Vec<_>>().join(", "),
        if client.is_none() { format_duration(issuer.session_secs) } else { String::new() },
    ];
    Ok(Row { cells, labels: Labels::new(), mark: "" })
}
