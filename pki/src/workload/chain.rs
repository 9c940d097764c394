//! Parses a CA's chain, and extracts the limits that it puts on the certificates below it.

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::prelude::FromDer as _;

use super::constraints::Constraints;
use super::encode::{self, Der};
use super::request::{key_digest, key_id};
use super::{CHAIN_BYTES_MAX, CHAIN_LENGTH_MAX, Serial, SubjectKey, Usage};
use crate::authority::{AuthorityKey, SignatureScheme};
use crate::certificate::{CERTIFICATE_BYTES_MAX, is_supported};
use crate::number::saturate;
use crate::pem;
use crate::public::KeyDigest;
use crate::validity::Validity;

/// The reason that a CA's chain cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    #[error("the chain is {bytes} bytes long; the limit is {CHAIN_BYTES_MAX}")]
    TooLarge { bytes: usize },
    #[error("the chain must contain 1 to {CHAIN_LENGTH_MAX} PEM certificates, but has {count}")]
    Length { count: usize },
    /// Positions start at 1.
    #[error("certificate {position} of the chain {defect}")]
    Certificate { position: usize, defect: CaError },
}

/// A defect in one certificate of a chain.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CaError {
    #[error("is not valid X.509, or is longer than {CERTIFICATE_BYTES_MAX} bytes")]
    Malformed,
    #[error("has an unsupported key; use P-256, P-384, or RSA with 2048 to 4096 bits")]
    Key,
    #[error(
        "is not a CA; it needs a subject, the basic constraint CA:TRUE and the key usage keyCertSign"
    )]
    NotCa,
    #[error("cannot sign revocation lists; add cRLSign to its key usage")]
    NoCrlSigning,
    #[error("has the unsupported extension {oid}; have it reissued without that extension")]
    Extension { oid: String },
    #[error("has an invalid name constraint; use domains such as example.com, and IP networks")]
    Constraint,
    #[error(
        "has a directory name constraint, which rustls and Go reject; constrain only DNS names and IP addresses"
    )]
    DirectoryConstraint,
    #[error("has an unsupported signature algorithm; use SHA-256 or SHA-384, without RSA-PSS")]
    Algorithm,
    #[error(
        "is not signed by the next one; list the signing CA first, then each issuer, and the root last"
    )]
    Issuer,
    #[error("is the last one but is not self-signed; append its issuers, up to the root")]
    NotRoot,
    #[error("has the same subject or key as a later one; each CA needs its own")]
    Repeated,
    #[error("has a path length constraint of {limit}, which does not allow this many CAs below it")]
    PathLength { limit: u32 },
    #[error("expired {secs} s ago; replace the CA")]
    Expired { secs: u64 },
    #[error("is not valid for another {secs} s; check the clock")]
    NotYetValid { secs: u64 },
}

/// The identifying fields of any certificate. Nothing has been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// `None` if the serial number does not have the length that Coffer uses.
    pub serial: Option<Serial>,
    pub subject: String,
    pub key: KeyDigest,
    /// The subject key identifier.
    pub key_id: Vec<u8>,
    pub not_before_secs: u64,
    pub not_after_secs: u64,
}

impl Summary {
    /// Reads the first certificate in `text`.
    pub fn from_pem(text: &str) -> Option<Self> {
        Self::from_der(&pem::decode_embedded(text, pem::CERTIFICATE).next()??)
    }

    pub fn from_der(der: &[u8]) -> Option<Self> {
        let parsed = parse(der, CHAIN_BYTES_MAX).ok()?;
        let Validity { not_before_secs, not_after_secs } = Validity::of(&parsed);
        Some(Self {
            serial: Serial::from_bytes(parsed.raw_serial()),
            subject: parsed.subject().to_string().replace(char::is_control, "?"),
            key: key_digest(parsed.public_key().raw),
            key_id: subject_key_id(&parsed),
            not_before_secs,
            not_after_secs,
        })
    }
}

/// A CA and its issuers. It is never empty, and its signatures have not been verified.
pub(super) struct Chain(Vec<Ca>);

impl Chain {
    pub(super) fn parse(text: &str) -> Result<Self, ChainError> {
        if text.len() > CHAIN_BYTES_MAX {
            return Err(ChainError::TooLarge { bytes: text.len() });
        }
        let blocks: Vec<_> = pem::decode_embedded(text, pem::CERTIFICATE).collect();
        if !(1..=CHAIN_LENGTH_MAX).contains(&blocks.len()) {
            return Err(ChainError::Length { count: blocks.len() });
        }
        let cas = (1..).zip(blocks).map(|(position, der)| {
            let ca = der.ok_or(CaError::Malformed).and_then(|der| Ca::parse(&der));
            ca.map_err(|defect| ChainError::Certificate { position, defect })
        });
        cas.collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn cas(&self) -> &[Ca] {
        &self.0
    }

    pub(super) fn first(&self) -> &Ca {
        self.0.first().expect("a chain is never empty")
    }

    /// Returns the period in which the whole chain is valid, which must include now.
    pub(super) fn validity_at(&self, now_secs: u64) -> Result<Validity, ChainError> {
        self.require(|_, ca| {
            let secs_early = ca.validity.not_before_secs.saturating_sub(now_secs);
            let secs_late = now_secs.saturating_sub(ca.validity.not_after_secs);
            (secs_late == 0).ok_or(CaError::Expired { secs: secs_late })?;
            (secs_early == 0).ok_or(CaError::NotYetValid { secs: secs_early })
        })?;
        Ok(self.0.iter().map(|ca| ca.validity).fold(self.first().validity, Validity::intersection))
    }

    /// Fails unless the path length constraints allow `count` more CAs below this chain.
    pub(super) fn require_path_length(&self, count: usize) -> Result<(), ChainError> {
        self.require(|index, ca| {
            let cas_below = saturate::<u32>(index.saturating_add(count));
            let exceeded = ca.path_length.filter(|limit| *limit < cas_below);
            exceeded.map_or(Ok(()), |limit| Err(CaError::PathLength { limit }))
        })
    }

    pub(super) fn allows(&self, usage: Usage) -> bool {
        self.0.iter().all(|ca| ca.usage.is_some_and(|allowed| allowed.includes(usage)))
    }

    /// Applies `rule` to each CA and its index, and reports the first defect.
    pub(super) fn require(
        &self,
        mut rule: impl FnMut(usize, &Ca) -> Result<(), CaError>,
    ) -> Result<(), ChainError> {
        self.0.iter().enumerate().try_for_each(|(index, ca)| {
            let position = index.saturating_add(1);
            rule(index, ca).map_err(|defect| ChainError::Certificate { position, defect })
        })
    }
}

/// One CA certificate.
pub(super) struct Ca {
    pub(super) der: Der,
    pub(super) subject: Der,
    pub(super) key: SubjectKey,
    pub(super) verifier: AuthorityKey,
    validity: Validity,
    pub(super) path_length: Option<u32>,
    pub(super) signs_crls: bool,
    pub(super) constraints: Constraints,
    /// The name constraints and extended key usage, which a cross certificate must repeat.
    pub(super) restrictions: Vec<Der>,
    /// `None` if the CA is not for TLS.
    usage: Option<Usage>,
}

impl Ca {
    /// Parses a CA certificate and its restrictions. Its signature is not checked.
    fn parse(der: &[u8]) -> Result<Self, CaError> {
        let parsed = parse(der, CERTIFICATE_BYTES_MAX)?;
        // This fails if an extension is repeated.
        parsed.extensions_map().map_err(|_| CaError::Malformed)?;

        let extension = parsed.basic_constraints().map_err(|_| CaError::Malformed)?;
        let basic_constraints = extension.ok_or(CaError::NotCa)?.value;
        basic_constraints.ca.ok_or(CaError::NotCa)?;

        // Without the extension, the key may be used for anything.
        let key_usage = parsed.key_usage().map_err(|_| CaError::Malformed)?;
        let signs_certificates = key_usage.as_ref().is_none_or(|usage| usage.value.key_cert_sign());
        let has_subject = parsed.subject().iter().next().is_some();
        if !signs_certificates || !has_subject {
            return Err(CaError::NotCa);
        }

        // The subject is copied into every certificate, and x509-parser accepts damaged ones.
        yasna::parse_der(parsed.subject().as_raw(), |name| {
            name.collect_sequence_of(|rdn| rdn.read_der())
        })
        .map_err(|_| CaError::Malformed)?;

        // Start with no limits on names or usage, and let the extensions narrow them.
        let mut ca = Self {
            der: der.to_vec(),
            subject: parsed.subject().as_raw().to_vec(),
            key: SubjectKey { der: parsed.public_key().raw.to_vec(), id: subject_key_id(&parsed) },
            verifier: AuthorityKey::from_spki(parsed.public_key()).map_err(|_| CaError::Key)?,
            validity: Validity::of(&parsed),
            path_length: basic_constraints.path_len_constraint,
            signs_crls: key_usage.is_none_or(|usage| usage.value.crl_sign()),
            constraints: Constraints::default(),
            restrictions: Vec::new(),
            usage: Some(Usage::Both),
        };
        parsed.extensions().iter().try_for_each(|extension| ca.restrict(extension))?;
        Ok(ca)
    }

    /// Applies an extension that limits what this CA may issue, and rejects an unsupported one.
    fn restrict(&mut self, extension: &X509Extension<'_>) -> Result<(), CaError> {
        let copy_as = |id| encode::extension(id, extension.critical, extension.value);
        let parsed = extension.parsed_extension();
        if let ParsedExtension::NameConstraints(constraints) = parsed {
            self.constraints = Constraints::parse(constraints, extension.value)?;
            self.restrictions.push(copy_as(encode::NAME_CONSTRAINTS));
        } else if let ParsedExtension::ExtendedKeyUsage(usage) = parsed {
            // OpenSSL and rustls do not accept anyExtendedKeyUsage in place of these.
            self.usage = match (usage.server_auth, usage.client_auth) {
                (true, true) => Some(Usage::Both),
                (true, false) => Some(Usage::Server),
                (false, true) => Some(Usage::Client),
                (false, false) => None,
            };
            self.restrictions.push(copy_as(encode::EXTENDED_KEY_USAGE));
        } else if parsed.error().is_some() || (extension.critical && !is_supported(parsed)) {
            return Err(CaError::Extension { oid: extension.oid.to_id_string() });
        }
        Ok(())
    }

    /// Verifies that this CA issued a certificate.
    pub(super) fn verify(&self, der: &[u8]) -> Result<(), CaError> {
        let parsed = parse(der, CHAIN_BYTES_MAX)?;
        if parsed.issuer().as_raw() != self.subject {
            return Err(CaError::Issuer);
        }
        let scheme =
            SignatureScheme::from_identifier(&parsed.signature).ok_or(CaError::Algorithm)?;
        let content = parsed.tbs_certificate.as_ref();
        let signature = &parsed.signature_value.data;
        let is_signed = encode::signed(content, &scheme.der(), signature) == der
            && self.verifier.has_signed(scheme, content, signature);
        if is_signed { Ok(()) } else { Err(CaError::Issuer) }
    }
}

fn parse(der: &[u8], bytes_max: usize) -> Result<X509Certificate<'_>, CaError> {
    match (der.len() <= bytes_max).then(|| X509Certificate::from_der(der)) {
        Some(Ok(([], parsed))) => Ok(parsed),
        _ => Err(CaError::Malformed),
    }
}

/// Returns the identifier from the certificate, or computes one if it has none.
fn subject_key_id(parsed: &X509Certificate<'_>) -> Vec<u8> {
    for extension in parsed.extensions() {
        if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
            return id.0.to_vec();
        }
    }
    key_id(&parsed.public_key().subject_public_key.data)
}
