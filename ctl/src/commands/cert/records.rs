//! `coffer cert ls`, `inspect` and `revoke`.

use std::io::{self, IsTerminal as _};

use coffer_proto::api;
use coffer_proto::v1::{Cert, ListCertsRequest, RevokeCertRequest};
use serde::Serialize;

use super::{format_relative_time, plain_row, timestamp};
use crate::args::{FilterArgs, ListArgs};
use crate::client::Client;
use crate::commands::for_each;
use crate::commands::secret::confirm;
use crate::exit::{self, Failure};
use crate::filter::parse_filters;
use crate::host::Host;
use crate::inspect::InspectFormat;
use crate::listing::{Column, Format, Listing, Row, hidden, shown};
use crate::out;

const COLUMNS: &[Column] = &[
    shown("Serial", "SERIAL").abbreviated(),
    shown("Names", "NAMES"),
    shown("Requester", "REQUESTER"),
    shown("Profile", "PROFILE").optional(),
    shown("Expires", "EXPIRES"),
    shown("Status", "STATUS"),
    hidden("Use", "USE"),
    hidden("IssuedAt", "ISSUED AT"),
    hidden("ExpiresAt", "EXPIRES AT"),
];

const FILTERS: [&str; 3] = ["name", "profile", "service"];

/// The JSON form of a certificate's record.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct CertDetails {
    serial: String,
    names: Vec<String>,
    profile: String,
    requester: String,
    r#use: String,
    issued_at: String,
    expires_at: String,
    status: &'static str,
    revoked_at: Option<String>,
    revocation_reason: Option<String>,
    key_digest: String,
    issuer: String,
}

impl From<Cert> for CertDetails {
    fn from(cert: Cert) -> Self {
        Self {
            status: cert.status().word(),
            serial: cert.serial,
            names: cert.names,
            profile: cert.profile,
            requester: cert.requester,
            r#use: cert.usage,
            issued_at: timestamp(cert.issued_at),
            expires_at: timestamp(cert.expires_at),
            revoked_at: cert.revoked_at.map(timestamp),
            revocation_reason: cert.revoked_at.map(|_| cert.revocation_reason),
            key_digest: cert.key_digest,
            issuer: cert.issuer,
        }
    }
}

pub(super) async fn list(
    host: &Host,
    include_all: bool,
    list: &ListArgs,
    filter: &FilterArgs,
) -> Result<(), Failure> {
    let format = Format::parse(list.format.as_deref(), list.quiet)?;
    parse_filters(&filter.filters, &FILTERS)?;
    let name = filter_value(filter, "name")?;
    let profile = filter_value(filter, "profile")?;
    let service = filter_value(filter, "service")?;
    let query = ListCertsRequest { after: String::new(), all: include_all, name, profile, service };
    let certs = Client::connect(host).await?.list_certs(&query).await?;
    Listing { columns: COLUMNS, rows: certs.into_iter().map(row).collect() }.print(&format)
}

pub(super) async fn inspect(
    host: &Host,
    format: Option<&str>,
    serials: &[String],
) -> Result<(), Failure> {
    let format = InspectFormat::parse(format)?;
    let client = Client::connect(host).await?;
    let (certs, errors) =
        for_each::find(serials, async |serial| client.inspect_cert(serial).await).await;
    let objects = certs.into_iter().map(CertDetails::from).map(serde_json::to_value);
    out::text(format.render(objects.collect::<Result<_, _>>()?)?)?;
    exit::combine_errors(errors)
}

/// Revokes certificates by serial number. On a terminal, it first shows them and asks, unless `yes`
/// is set. With `is_unlisted`, the cluster also accepts serial numbers that it has no record of.
pub(super) async fn revoke(
    host: &Host,
    reason: &str,
    is_unlisted: bool,
    yes: bool,
    serials: &[String],
) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    if !yes && io::stdin().is_terminal() {
        // An unlisted certificate has no record to show.
        if !is_unlisted {
            for serial in serials {
                let Cert { names, requester, .. } = client.inspect_cert(serial).await?;
                out::error_line(format_args!("{serial}: {} ({requester})", names.join(", ")));
            }
        }
        confirm::ask(host, "A revocation cannot be undone. Continue?")?;
    }

    for_each::run_and_print(serials, async |serial| {
        let request = RevokeCertRequest {
            serial: serial.to_owned(),
            reason: reason.to_owned(),
            is_unlisted,
            requester: String::new(),
        };
        client.call(api::certs::REVOKE, request).await
    })
    .await
}

pub(super) async fn revoke_requester(
    host: &Host,
    reason: String,
    requester: &str,
    yes: bool,
) -> Result<(), Failure> {
    if !yes && io::stdin().is_terminal() {
        let question = format!("Revoke every certificate of {requester}? This cannot be undone.");
        confirm::ask(host, &question)?;
    }
    let request =
        RevokeCertRequest { reason, requester: requester.to_owned(), ..Default::default() };
    Client::connect(host).await?.call(api::certs::REVOKE, request).await?;
    Ok(out::progress(format_args!("Revoked the certificates of {requester}."))?)
}

/// Returns a filter's value. An empty one is an error, because the daemon would list everything,
/// and the result may be passed to `revoke`.
fn filter_value(filter: &FilterArgs, key: &str) -> Result<String, Failure> {
    let mut pairs = filter.filters.iter().filter(|pair| pair.0 == key);
    match (pairs.next(), pairs.next()) {
        (None, _) => Ok(String::new()),
        (Some((_, value)), None) if !value.is_empty() => Ok(value.clone()),
        _ => Err(Failure::new(format_args!("the filter '{key}' needs exactly one value"))),
    }
}

fn row(cert: Cert) -> Row {
    let status = cert.status().to_string();
    plain_row(vec![
        cert.serial,
        cert.names.join(", "),
        cert.requester,
        cert.profile,
        format_relative_time(cert.expires_at),
        status,
        cert.usage,
        timestamp(cert.issued_at),
        timestamp(cert.expires_at),
    ])
}
