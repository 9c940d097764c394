//! Signs and issues certificates with the workload CA. Vault's roles are certificate profiles.

mod authority;

use std::time::Duration;

use axum::response::Response;
use coffer_os::entropy;
use coffer_pki::workload::{Csr, KeyType, NewKey, Summary};
use coffer_proto::v1::certs_client::CertsClient;
use coffer_proto::{ErrorReason, v1};
use serde::Serialize;
use tonic::{Code, Status};
use zeroize::Zeroizing;

pub(crate) use authority::{download, revoke};

use crate::envelope::Envelope;
use crate::failure::Failure;
use crate::params::Params;
use crate::request::{ApiRequest, Operation};
use crate::times;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Pem,
    /// Like `Pem`, but `certificate` also contains the key and the chain.
    Bundle,
    /// DER in base64.
    Der,
}

/// The parts of a certificate request that differ between `sign` and `issue`.
struct Order {
    csr: String,
    names: Vec<String>,
    key: Option<GeneratedKey>,
    warning: Option<String>,
}

struct GeneratedKey {
    pem: Zeroizing<String>,
    /// Vault's name for the type of key.
    label: &'static str,
}

/// The parameters that `sign` and `issue` share.
struct Options {
    format: Format,
    omits_root: bool,
    /// The requested lifetime, or 0 for the profile's default.
    ttl_secs: u64,
}

#[derive(Serialize)]
struct Issued<'a> {
    certificate: &'a str,
    issuing_ca: String,
    ca_chain: Vec<String>,
    expiration: u64,
    serial_number: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    private_key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    private_key_type: Option<&'static str>,
}

/// Signs a CSR. As in Vault, its names take precedence over those in the request.
pub(crate) async fn sign(mut request: ApiRequest, role: &str) -> Result<Response, Failure> {
    request.require(Operation::Write)?;
    let csr = request.body.take::<String>("csr")?.filter(|csr| !csr.is_empty());
    let csr = csr.ok_or_else(|| Failure::invalid("\"csr\" is empty"))?;
    let mut names = parse_names(&mut request.body)?;
    let mut warning = None;
    let has_names = || Csr::parse(csr.as_bytes()).and_then(|csr| csr.names()) != Ok(Vec::new());
    if !names.is_empty() && has_names() {
        names.clear();
        warning = Some("the CSR's names were used instead of those in the request".to_owned());
    }
    certify(request, role, Order { csr, names, key: None, warning }).await
}

/// Generates a key and signs a certificate for it. The key is never stored.
pub(crate) async fn issue(mut request: ApiRequest, role: &str) -> Result<Response, Failure> {
    request.require(Operation::Write)?;

    let body = &mut request.body;
    let kind: String = body.take_or_default("key_type")?;
    let bits: u32 = body.take_or_default("key_bits")?;
    let (kind, label) = match (kind.as_str(), bits) {
        ("" | "ec", 0 | 256) => (KeyType::P256, "ec"),
        ("" | "ec", 384) => (KeyType::P384, "ec"),
        ("ed25519", _) => (KeyType::Ed25519, "ed25519"),
        _ => {
            let hint = "for an RSA key, send a CSR to sign/ROLE";
            let feature = "issuing keys other than P-256, P-384 and Ed25519";
            return Err(Failure::unsupported(feature, hint));
        }
    };

    let names = parse_names(body)?;
    let generated = NewKey::generate(kind, &entropy::source());
    let NewKey { key, csr, .. } = generated.map_err(|error| Status::internal(error.to_string()))?;
    let key = Some(GeneratedKey { pem: key.expose_pem(), label });
    certify(request, role, Order { csr, names, key, warning: None }).await
}

/// Asks the CA to sign an order under the profile `role`, and responds in the requested format.
async fn certify(request: ApiRequest, role: &str, order: Order) -> Result<Response, Failure> {
    let ApiRequest { channel, mut body, .. } = request;
    let Options { format, omits_root, ttl_secs } = Options::parse(&mut body)?;

    let call = v1::SignCertRequest {
        profile: role.to_owned(),
        csr: order.csr.into_bytes(),
        names: order.names,
        ttl_secs: Some(ttl_secs).filter(|secs| *secs > 0),
        // Like a Vault role, shorten a lifetime that is too long instead of rejecting it.
        fit_to_profile: true,
        ..Default::default()
    };
    let result = CertsClient::new(channel).sign(call).await;
    let signed = result.map_err(|status| refusal(status, role))?.into_inner();
    let cert = signed.cert.unwrap_or_default();

    // A bundle contains the private key, so `certificate` is wiped too.
    let key_pem = order.key.as_ref().map(|key| key.pem.as_str());
    let certificate = Zeroizing::new(match format {
        Format::Bundle => [key_pem.unwrap_or_default(), signed.chain.trim_end()].concat(),
        Format::Pem | Format::Der => format.encode(first_block(&signed.chain)),
    });
    let private_key = key_pem.map(|pem| Zeroizing::new(format.encode(pem)));

    let mut ca_chain: Vec<_> =
        split_pem_chain(&signed.issuer_path).map(|ca| format.encode(ca)).collect();
    if omits_root {
        // The chain ends with the root CA.
        ca_chain.pop();
    }

    let issued = Issued {
        certificate: &certificate,
        issuing_ca: format.encode(first_block(&signed.issuer_path)),
        ca_chain,
        expiration: cert.expires_at,
        serial_number: with_colons(&cert.serial),
        private_key: private_key.as_ref().map(|key| key.as_str()),
        private_key_type: order.key.as_ref().map(|key| key.label),
    };

    // Only `issue`, which generates the key, warns about a missing common name.
    let cn_warning = if key_pem.is_some() { subject_warning(&signed.chain, role) } else { None };
    let envelope = Envelope::data(issued)
        .with_warning(order.warning)
        .with_warning(ttl_warning(ttl_secs, &cert))
        .with_warning(cn_warning)
        .with_warning(body.warning());
    Ok(envelope.ok())
}

impl Options {
    fn parse(body: &mut Params) -> Result<Self, Failure> {
        body.refuse(&["not_after", "not_before"], "use ttl")?;
        // Clients verify only alternative names, so the common name is always one of them.
        body.take::<bool>("exclude_cn_from_sans")?;
        // Keys are always PKCS #8.
        body.take::<String>("private_key_format")?;

        Ok(Self {
            format: Format::parse(&body.take_or_default::<String>("format")?)?,
            omits_root: body.take_or_default("remove_roots_from_chain")?,
            ttl_secs: body.take_or_default::<Duration>("ttl")?.as_secs(),
        })
    }
}

impl Format {
    fn parse(text: &str) -> Result<Self, Failure> {
        match text {
            "" | "pem" => Ok(Self::Pem),
            "pem_bundle" => Ok(Self::Bundle),
            "der" => Ok(Self::Der),
            _ => Err(Failure::invalid("invalid format: expected pem, pem_bundle or der")),
        }
    }

    /// Converts one PEM block.
    fn encode(self, pem: &str) -> String {
        match self {
            Self::Pem | Self::Bundle => pem.trim().to_owned(),
            Self::Der => pem.lines().filter(|line| !line.starts_with('-')).collect(),
        }
    }
}

fn parse_names(body: &mut Params) -> Result<Vec<String>, Failure> {
    let hint = "request only DNS names and IP addresses";
    body.refuse(&["uri_sans", "other_sans", "user_ids", "serial_number"], hint)?;
    let mut names = Vec::new();
    for field in ["common_name", "alt_names", "ip_sans"] {
        names.extend(body.take_or_default::<Vec<String>>(field)?);
    }
    Ok(names)
}

/// Converts a failure to sign. A name outside the profile is reported as a bad request, because
/// Vault clients would respond to a 403 by logging in again.
fn refusal(status: Status, role: &str) -> Failure {
    if status.code() == Code::NotFound {
        return Failure::invalid(format!("unknown role: {role}"));
    }
    if ErrorReason::of(&status) != Some(ErrorReason::OutsideProfile) {
        return status.into();
    }

    // Use Vault's words where they fit.
    let text = status.message();
    let parts = text.split_once(" does not allow ").and_then(|(_, rest)| rest.split_once(';'));
    let Some((rejected_name, hint)) = parts else { return Failure::invalid(text) };
    let rejected_name = rejected_name.replace("the name ", "common name ");
    Failure::invalid(format!("{rejected_name} not allowed by this role;{hint}"))
}

/// Returns a warning if the first certificate in `chain` has an empty subject.
fn subject_warning(chain: &str, role: &str) -> Option<String> {
    let hint = format!("coffer cert profile update --cn first-dns {role}");
    let is_empty = Summary::from_pem(chain)?.subject.is_empty();
    is_empty.then(|| format!("the subject has no common name. To add one: {hint}"))
}

fn ttl_warning(requested_secs: u64, cert: &v1::Cert) -> Option<String> {
    // A certificate is still valid during the second in which it expires.
    let granted_secs = cert.expires_at.saturating_add(1).saturating_sub(cert.issued_at);
    let [ttl, max] = [requested_secs, granted_secs].map(times::duration);
    (granted_secs < requested_secs).then(|| {
        format!("TTL \"{ttl}\" is longer than permitted maxTTL \"{max}\", so maxTTL is being used")
    })
}

/// Splits a PEM chain into its certificates, without trailing newlines.
fn split_pem_chain(chain: &str) -> impl Iterator<Item = &str> {
    chain.trim_end().split_inclusive("-----END CERTIFICATE-----").map(str::trim)
}

fn first_block(chain: &str) -> &str {
    split_pem_chain(chain).next().unwrap_or_default()
}

fn with_colons(hex: &str) -> String {
    hex.as_bytes().chunks(2).map(String::from_utf8_lossy).collect::<Vec<_>>().join(":")
}
