//! `coffer access issuer`: the JWT issuers that the cluster trusts.

use std::path::Path;

use coffer_core::access::IssuerKind;
use coffer_core::limits::ISSUER_RESPONSE_BYTES_MAX;
use coffer_pki::jwt::KeySet;

use crate::args::trust::{AddIssuerArgs, IssuerCommand};
use crate::client::{Client, Issuer, Labels, ListedIssuer};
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
];

/// Runs a `coffer access issuer` subcommand.
pub(super) async fn run(host: &Host, command: IssuerCommand) -> Result<(), Failure> {
    match command {
        IssuerCommand::Add(args) => add(host, *args).await,
        IssuerCommand::Ls(args) => {
            let format = Format::parse(args.format.as_deref(), args.quiet)?;
            let rows = Client::connect(host).await?.issuers().await?.into_iter().map(row).collect();
            Listing { columns: COLUMNS, rows }.print(&format)
        }
        IssuerCommand::Rm { force, names } => {
            let client = Client::connect(host).await?;
            for_each::run_and_print(&names, async |name| client.remove_issuer(name, force).await)
                .await
        }
    }
}

async fn add(host: &Host, args: AddIssuerArgs) -> Result<(), Failure> {
    let AddIssuerArgs {
        kind,
        url,
        keys,
        ca,
        private,
        audience,
        client_id,
        scope,
        groups_claim,
        name,
    } = args;
    // Parse the key and CA files here, even though the manager also does, so that a file that
    // contains a private key is never sent.
    let keys =
        keys.map(|file| Ok::<_, Failure>(KeySet::parse(read(&file)?.as_bytes())?)).transpose()?;
    let issuer = Issuer {
        name: name.to_string(),
        kind: kind.to_string(),
        url: url
            .as_ref()
            .map(|url| url.as_str())
            .or_else(|| kind.public_url())
            .unwrap_or_default()
            .to_owned(),
        ca: ca.as_deref().map(read_ca).transpose()?,
        is_private: private,
        audiences: audience,
        client_id: client_id.unwrap_or_default(),
        scopes: scope.join(" "),
        groups_claim,
    };
    Client::connect(host).await?.set_issuer(issuer, keys.map(|keys| keys.to_json().into())).await?;
    Ok(out::line(if kind == IssuerKind::Oidc {
        format!(
            "Added {name}. To give one of its groups access: coffer access grant {name}:GROUP ROLE NAMES\nUsers then run 'coffer login LINE --oidc', where LINE comes from 'coffer access login-line'."
        )
    } else {
        format!(
            "Added {name}. To give a program access: coffer access trust NAME {name} CLAIM=VALUE..."
        )
    })?)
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

fn row(issuer: ListedIssuer) -> Row {
    let keys = match (issuer.keys, issuer.error.as_str()) {
        (count, _) if issuer.has_static_keys => format!("{count} given"),
        (0, "") => "not fetched yet".to_owned(),
        (count, "") => format!("{count} fetched"),
        (0, error) => format!("none: {error}"),
        (count, error) => format!("{count} kept: {error}"),
    };
    let Issuer { name, kind, url, ca, is_private, client_id, scopes, groups_claim, audiences } =
        issuer.issuer.unwrap_or_default();
    let ca = if ca.is_some() { "own" } else { "system" }.to_owned();
    let private = is_private.to_string();
    let audiences = audiences.join(", ");
    let cells =
        vec![name, kind, url, keys, private, ca, client_id, scopes, groups_claim, audiences];
    Row { cells, labels: Labels::new(), mark: "" }
}
