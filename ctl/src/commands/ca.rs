//! `coffer cluster ca`: the root certificate, and the certificates it has issued and revoked.

use coffer_proto::api;
use coffer_proto::v1::{
    Certificate, CertificateLogRequest, VerifyCertificateLogRequest, VerifyCertificateLogResponse,
};
use data_encoding::HEXLOWER;
use serde_json::json;

use crate::args::{CaArgs, CaCommand, CaLogArgs, JsonArgs};
use crate::client::{Client, Labels};
use crate::commands::root;
use crate::exit::Failure;
use crate::host::Host;
use crate::limits::VERIFY_DEADLINE;
use crate::lines::LineFormat;
use crate::listing::{Column, Format, Listing, Row, hidden, shown};
use crate::{human, out};

const COLUMNS: &[Column] = &[
    shown("Number", "NUMBER"),
    shown("Issued", "ISSUED"),
    shown("Kind", "KIND"),
    shown("Node", "NODE"),
    shown("Expires", "EXPIRES"),
    shown("Serial", "SERIAL"),
    hidden("ValidFrom", "VALID FROM"),
    hidden("Digest", "DIGEST"),
    hidden("Key", "KEY"),
    hidden("Chain", "CHAIN"),
];

/// The error for a certificate log that fails verification.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the certificate log failed verification: {0}. Run 'coffer cluster ca log --verify' on the other managers too"
)]
pub(crate) struct ChainBroken(String);

/// Runs a `cluster ca` subcommand. Without one, shows or rotates the root CA.
pub(crate) async fn run(host: &Host, args: CaArgs) -> Result<(), Failure> {
    let Some(command) = args.command else {
        return root::run(host, args.root).await;
    };
    let client = Client::connect(host).await?;
    match command {
        CaCommand::Bundle(format) => {
            print_pem("Bundle", &client.root_status().await?.bundle, format)
        }
        CaCommand::Crl(format) => print_pem("CRL", &client.crl().await?, format),
        CaCommand::Log(args) if args.verify => verify_log(&client, &args).await,
        CaCommand::Log(args) => list(&client, &args).await,
    }
}

/// Has the manager verify its log of issued certificates. Fails if the chain is broken.
async fn verify_log(client: &Client, args: &CaLogArgs) -> Result<(), Failure> {
    let format = LineFormat::parse(args.list.format.as_deref())?;
    let request = VerifyCertificateLogRequest {};
    let report = client.call_within(VERIFY_DEADLINE, api::node_certs::VERIFY_LOG, request).await?;

    let head = HEXLOWER.encode(&report.head);
    let fields = json!({ "First": report.first, "Count": report.count, "Head": head });
    let text = verdict(report)?;
    Ok(out::line(format.render(&fields, || text)?)?)
}

/// Prints a PEM document unchanged, or as the only field of a JSON object.
pub(super) fn print_pem(field: &str, pem: &str, format: JsonArgs) -> Result<(), Failure> {
    Ok(if format.is_json() { out::line(json!({ field: pem })) } else { out::text(pem) }?)
}

async fn list(client: &Client, args: &CaLogArgs) -> Result<(), Failure> {
    let format = Format::parse(args.list.format.as_deref(), args.list.quiet)?;
    let request =
        CertificateLogRequest { limit: args.lines.unwrap_or(0), before: args.before.unwrap_or(0) };
    // Use a long timeout, because the daemon reads older entries from the audit log.
    let log = client.call_within(VERIFY_DEADLINE, api::node_certs::LOG, request).await?;
    let rows = log.certificates.into_iter().map(row).collect();
    Listing { columns: COLUMNS, rows }.print(&format)
}

fn row(certificate: Certificate) -> Row {
    let [issued_at, valid_from, expires_at] =
        [certificate.issued_at, certificate.valid_from, certificate.expires_at].map(human::rfc3339);
    let cells = vec![
        certificate.number.to_string(),
        issued_at,
        certificate.kind().word().to_owned(),
        certificate.node,
        expires_at,
        HEXLOWER.encode(&certificate.serial),
        valid_from,
        HEXLOWER.encode(&certificate.digest),
        HEXLOWER.encode(&certificate.key),
        HEXLOWER.encode(&certificate.chain),
    ];
    Row { cells, labels: Labels::new(), mark: "" }
}

fn verdict(report: VerifyCertificateLogResponse) -> Result<String, ChainBroken> {
    let VerifyCertificateLogResponse { first, count, head, broken, .. } = report;
    let head = HEXLOWER.encode(&head);
    match (broken.as_str(), first) {
        ("", 0) => Ok("0 certificates".to_owned()),
        ("", 1) => Ok(format!("{count} certificates in total, chain intact, head {head}")),
        ("", _) => Ok(format!(
            "certificates {first} to {count}, chain intact, head {head}; this manager has no earlier entries"
        )),
        _ => Err(ChainBroken(broken)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_verification_reports_range_or_failure() {
        let report = |first, broken: &str| VerifyCertificateLogResponse {
            first,
            count: 9,
            head: vec![0xab],
            index: 0,
            broken: broken.to_owned(),
        };
        for (report, expected) in [
            (report(0, ""), Ok("0 certificates")),
            (report(1, ""), Ok("9 certificates in total, chain intact, head ab")),
            (
                report(4, ""),
                Ok(
                    "certificates 4 to 9, chain intact, head ab; this manager has no earlier entries",
                ),
            ),
            (
                report(0, "certificate 7 is missing"),
                Err(
                    "the certificate log failed verification: certificate 7 is missing. Run 'coffer cluster ca log --verify' on the other managers too",
                ),
            ),
        ] {
            let rendered = verdict(report).map_err(|error| error.to_string());
            assert_eq!(rendered.as_deref().map_err(String::as_str), expected);
        }
    }
}
