//! Revocation, and the public endpoints for the CA's certificates and revocation lists.

use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use coffer_core::number::saturate;
use coffer_pki::pem::pem_to_der;
use coffer_proto::v1::certs_client::CertsClient;
use coffer_proto::v1::public_client::PublicClient;
use coffer_proto::v1::{self, CaFile};
use serde::Serialize;
use tonic::{Code, Status};

use super::first_block;
use crate::envelope::Envelope;
use crate::failure::Failure;
use crate::request::{ApiRequest, Operation};
use crate::times;

#[derive(Default, Serialize)]
struct RevocationTime {
    revocation_time: u64,
    revocation_time_rfc3339: String,
}

#[derive(Serialize)]
struct Revoked {
    #[serde(flatten)]
    time: RevocationTime,
    state: &'static str,
}

#[derive(Serialize)]
struct PemFile<'a> {
    certificate: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    ca_chain: Option<&'a str>,
    #[serde(flatten)]
    time: RevocationTime,
}

/// Revokes the certificate with exactly the requested serial number.
pub(crate) async fn revoke(mut request: ApiRequest) -> Result<Response, Failure> {
    request.require(Operation::Write)?;
    request.body.refuse(&["certificate"], "pass serial_number")?;
    let serial = request.body.take_or_default::<String>("serial_number")?.replace([':', '-'], "");

    let not_found = || {
        Failure::invalid("certificate with this serial number not found; see: coffer cert ls --all")
    };
    let mut client = CertsClient::new(request.channel);
    let lookup = v1::InspectCertRequest { serial: serial.clone() };
    // The manager also accepts a prefix of a serial number, which Vault's clients never intend.
    match client.inspect(lookup.clone()).await {
        Ok(cert) if cert.get_ref().serial.eq_ignore_ascii_case(&serial) => {}
        Err(status) if status.code() != Code::NotFound => return Err(status.into()),
        _ => return Err(not_found()),
    }

    // Inspect the certificate again to learn when it was revoked, whether now or earlier.
    let outcome = client.revoke(v1::RevokeCertRequest { serial, ..Default::default() }).await;
    let revoked_at = client.inspect(lookup).await?.get_ref().revoked_at;
    let secs = match (outcome, revoked_at) {
        // Revoking twice is not an error in Vault.
        (Err(status), Some(secs)) if status.code() == Code::InvalidArgument => secs,
        (Err(status), _) => return Err(status.into()),
        (Ok(_), secs) => secs.ok_or_else(not_found)?,
    };

    let nanos = saturate(secs.saturating_mul(1_000_000_000));
    let time =
        RevocationTime { revocation_time: secs, revocation_time_rfc3339: times::timestamp(nanos) };
    Ok(Envelope::data(Revoked { time, state: "revoked" }).ok())
}

/// Serves a path such as `ca/pem` or `cert/crl`.
pub(crate) async fn download(request: ApiRequest, path: &str) -> Result<Response, Failure> {
    request.require(Operation::Read)?;
    let file = match path {
        "ca" | "ca/pem" | "ca_chain" | "cert/ca" | "cert/ca_chain" => CaFile::Chain,
        "crl" => CaFile::CrlDer,
        "crl/pem" | "cert/crl" => CaFile::CrlPem,
        _ => {
            let hint = "it keeps only their records. Use the CRL or 'coffer cert inspect'";
            return Err(Failure::unsupported("downloading certificates by serial number", hint));
        }
    };
    // The limits on certificates bound a revocation list, which can exceed gRPC's default size.
    let mut client = PublicClient::new(request.channel).max_decoding_message_size(usize::MAX);
    match client.download(v1::CaFileRequest { file: file.into() }).await {
        Ok(reply) => render(path, reply.into_inner().content),
        Err(status) if status.code() == Code::NotFound => Err(Failure::invalid(status.message())),
        Err(status) => Err(status.into()),
    }
}

/// Responds with a CA chain or revocation list, in the form that `path` selects.
fn render(path: &str, content: Vec<u8>) -> Result<Response, Failure> {
    // Only `crl` has binary content, and it does not use `pem`.
    let pem = str::from_utf8(&content).unwrap_or_default().trim_end();
    let (content_type, bytes) = match path {
        "ca" => {
            let der = pem_to_der(first_block(pem));
            let der = der.map_err(|error| Status::internal(error.to_string()))?;
            ("application/pkix-cert", der.concat())
        }
        "ca/pem" => ("application/pem-certificate-chain", first_block(pem).into()),
        "ca_chain" => ("application/pkix-cert", content),
        "crl" => ("application/pkix-crl", content),
        "crl/pem" => ("application/x-pem-file", content),
        // The paths below `cert/` wrap the PEM text in JSON.
        _ => {
            let file = PemFile {
                certificate: if path == "cert/ca" { first_block(pem) } else { pem },
                ca_chain: (path == "cert/ca_chain").then_some(pem),
                time: RevocationTime::default(),
            };
            return Ok(Envelope::data(file).ok());
        }
    };
    Ok(([(CONTENT_TYPE, content_type)], bytes).into_response())
}
