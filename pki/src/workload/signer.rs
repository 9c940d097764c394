//! Creates workload CAs, and signs certificates and revocation lists with them.

use data_encoding::HEXLOWER;
use ring::rand::SecureRandom;

use super::chain::Chain;
use super::encode::{self, Der};
use super::name::is_spiffe_id;
use super::request::{self, sign};
use super::{
    COMMON_NAME_CHARS_MAX, ChainError, NAMES_MAX, Name, Reason, Serial, SubjectKey, Usage,
};
use crate::crl::CRL_LIFETIME_SECS;
use crate::key::{KeyDocument, KeyError, SigningKey};
use crate::pem;
use crate::profile::{BACKDATE_SECS, root_start_secs};
use crate::validity::Validity;

const SIGNING_CA_LIFETIME_SECS: u64 = 365 * 24 * 3_600;
const ROOT_LIFETIME_SECS: u64 = 10 * SIGNING_CA_LIFETIME_SECS;

/// The reason that signing failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignError {
    #[error("the CA cannot sign: {0}")]
    Chain(ChainError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("the key does not match the first certificate of the CA's chain")]
    KeyMismatch,
    #[error("a certificate cannot use the key of a CA; generate a new key")]
    CaKey,
    #[error("a certificate needs 1 to {NAMES_MAX} names, but {count} were requested")]
    NameCount { count: usize },
    #[error(
        "the common name must be 1 to {COMMON_NAME_CHARS_MAX} characters long, without control characters"
    )]
    CommonName,
    #[error("the trust domain and the service's name do not form a valid SPIFFE ID")]
    Uri,
    #[error("cannot issue a certificate for {name}: the CA's name constraints {rule}")]
    Constraint { name: Name, rule: String },
    #[error("the CA's name constraints restrict URIs; use a profile without a trust domain")]
    UriConstraint,
    #[error("the CA's extended key usage allows only {} certificates", .allowed.as_str())]
    Usage { allowed: Usage },
}

impl SignError {
    /// Returns whether the request is at fault, rather than the CA.
    pub fn is_refusal(&self) -> bool {
        !matches!(self, Self::Chain(_) | Self::Key(_) | Self::KeyMismatch)
    }
}

impl From<ChainError> for SignError {
    fn from(error: ChainError) -> Self {
        Self::Chain(error)
    }
}

/// The inputs for a CA certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CaPlan<'a> {
    /// The cluster ID, used as the organization.
    pub cluster: &'a str,
    pub now_secs: u64,
    pub serial: Serial,
}

/// A new CA's PEM certificate and its key.
pub struct NewCa {
    pub certificate: String,
    pub key: KeyDocument,
}

/// The contents of a workload's certificate, except for its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeafPlan<'a> {
    pub serial: Serial,
    pub now_secs: u64,
    /// The lifetime from `now_secs`. Backdating does not count toward it.
    pub ttl_secs: u64,
    pub names: &'a [Name],
    /// A SPIFFE ID.
    pub uri: Option<&'a str>,
    pub common_name: Option<&'a str>,
    pub usage: Usage,
}

/// A workload's certificate, without its chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leaf {
    pub pem: String,
    /// The last second in which the certificate is valid.
    pub not_after_secs: u64,
    /// Whether it expires earlier than requested because a CA in its chain does.
    pub is_shortened: bool,
}

/// An entry in a revocation list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Revocation {
    pub serial: Serial,
    pub at_secs: u64,
    pub reason: Reason,
}

/// A signed revocation list, in both encodings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Crl {
    pub der: Vec<u8>,
    pub pem: String,
}

/// Creates a root. It has no path length constraint, so that it can cross-sign its successor.
pub fn create_root(plan: &CaPlan<'_>, random: &dyn SecureRandom) -> Result<NewCa, SignError> {
    let key = KeyDocument::generate(random)?;
    let signing_key = SigningKey::parse(key.expose(), random)?;
    let (subject, public_key) = ca_identity(plan.cluster, "root", &signing_key);
    let validity = period(plan.now_secs, ROOT_LIFETIME_SECS);
    let draft = Draft {
        serial: plan.serial,
        validity: Validity { not_before_secs: root_start_secs(plan.now_secs), ..validity },
        subject: &subject,
        key: &public_key,
        extensions: encode::ca_extensions(None),
    };
    Ok(NewCa { certificate: draft.sign(&subject, &public_key.id, &signing_key)?, key })
}

/// Creates a PEM request that asks another CA to certify a PKCS #8 key as a signing CA.
pub fn request_ca(
    cluster: &str,
    key: &[u8],
    random: &dyn SecureRandom,
) -> Result<String, SignError> {
    let key = SigningKey::parse(key, random)?;
    let (subject, public_key) = ca_identity(cluster, "CA", &key);
    let content = encode::request(&subject, &public_key.der, &encode::ca_extensions(Some(0)));
    Ok(pem::format(request::LABEL, &sign(&key, &content)?))
}

/// A CA with its private key.
pub struct Signer<'r> {
    pub(super) chain: Chain,
    key: SigningKey<'r>,
    random: &'r dyn SecureRandom,
}

impl<'r> Signer<'r> {
    /// Loads a CA from its chain, which starts with the CA itself and ends with the root. The
    /// signatures are not verified, so a foreign chain must have passed
    /// [`import`](super::import()).
    pub fn new(
        chain_pem: &str,
        key_pkcs8: &[u8],
        random: &'r dyn SecureRandom,
    ) -> Result<Self, SignError> {
        let chain = Chain::parse(chain_pem)?;
        let key = SigningKey::parse(key_pkcs8, random)?;
        if chain.first().verifier != key.authority_key() {
            return Err(SignError::KeyMismatch);
        }
        Ok(Self { chain, key, random })
    }

    /// Issues a workload's certificate, within the limits of every CA in the chain.
    pub fn issue_leaf(&self, plan: &LeafPlan<'_>, key: &SubjectKey) -> Result<Leaf, SignError> {
        match plan_error(plan).or_else(|| self.refusal(plan, key)) {
            Some(error) => Err(error),
            None => self.issue_leaf_unchecked(plan, key),
        }
    }

    /// Creates a CA below this one that can sign only workloads' certificates.
    pub fn create_signing_ca(&self, plan: &CaPlan<'_>) -> Result<NewCa, SignError> {
        self.chain.require_path_length(1)?;
        let key = KeyDocument::generate(self.random)?;
        let signing_key = SigningKey::parse(key.expose(), self.random)?;
        let (subject, public_key) = ca_identity(plan.cluster, "CA", &signing_key);
        let certificate = self.sign(Draft {
            serial: plan.serial,
            validity: self.period(plan.now_secs, SIGNING_CA_LIFETIME_SECS)?,
            subject: &subject,
            key: &public_key,
            extensions: encode::ca_extensions(Some(0)),
        })?;
        Ok(NewCa { certificate, key })
    }

    /// Certifies another root, so that clients that trust only this chain accept its certificates.
    /// The root's own restrictions are kept.
    pub fn cross_sign(&self, plan: &CaPlan<'_>, root_pem: &str) -> Result<String, SignError> {
        // The other root and its signing CA will both be below this CA.
        self.chain.require_path_length(2)?;
        let root_chain = Chain::parse(root_pem)?;
        let root = root_chain.first();
        let root_validity = root_chain.validity_at(plan.now_secs)?;
        self.sign(Draft {
            serial: plan.serial,
            validity: self.chain.validity_at(plan.now_secs)?.intersection(root_validity),
            subject: &root.subject,
            key: &root.key,
            extensions: [encode::ca_extensions(root.path_length), root.restrictions.clone()]
                .concat(),
        })
    }

    /// Signs a revocation list. `number` must increase from one list to the next.
    pub fn sign_crl(
        &self,
        now_secs: u64,
        number: u64,
        revoked: &[Revocation],
    ) -> Result<Crl, SignError> {
        let ca = self.chain.first();
        let validity = period(now_secs, CRL_LIFETIME_SECS);

        // The list is backdated for slow clocks, but not to before a revocation that it contains.
        let last_revoked_secs = revoked.iter().map(|entry| entry.at_secs).max().unwrap_or(0);
        let this_update = last_revoked_secs.clamp(validity.not_before_secs, now_secs);

        let entries = revoked
            .iter()
            .map(|entry| encode::crl_entry(entry.serial, entry.at_secs, entry.reason));
        let extensions = [encode::authority_key_id(&ca.key.id), encode::crl_number(number)];
        let content = encode::sequence([
            encode::integer(1), // version 2
            self.key.scheme().der(),
            ca.subject.clone(),
            encode::time(this_update),
            encode::time(validity.not_after_secs),
            // RFC 5280 requires an empty list to be left out.
            if revoked.is_empty() { Der::new() } else { encode::sequence(entries) },
            encode::tagged(0, &encode::sequence(extensions)),
        ]);

        let der = sign(&self.key, &content)?;
        Ok(Crl { pem: pem::format("X509 CRL", &der), der })
    }

    /// Returns the reason that the chain does not allow this certificate, if there is one.
    pub fn refusal(&self, plan: &LeafPlan<'_>, key: &SubjectKey) -> Option<SignError> {
        if !self.chain.allows(plan.usage) {
            // `import` rejects a chain that allows neither usage.
            let allowed =
                if self.chain.allows(Usage::Server) { Usage::Server } else { Usage::Client };
            return Some(SignError::Usage { allowed });
        }

        // Verifiers treat the common name as a host name if there is no other DNS name.
        let has_dns = plan.names.iter().any(|name| matches!(name, Name::Dns(_)));
        let implied_host = match plan.common_name {
            Some(common_name) if !has_dns => Name::parse(common_name).ok(),
            _ => None,
        };

        for ca in self.chain.cas() {
            if ca.key.der == key.der {
                return Some(SignError::CaKey);
            }
            if plan.uri.is_some() && ca.constraints.restricts_uris() {
                return Some(SignError::UriConstraint);
            }

            let mut names = plan.names.iter().chain(&implied_host);
            let violation =
                names.find_map(|name| ca.constraints.violation(name).map(|rule| (name, rule)));
            if let Some((name, rule)) = violation {
                return Some(SignError::Constraint { name: name.clone(), rule });
            }
        }
        None
    }

    pub(super) fn issue_leaf_unchecked(
        &self,
        plan: &LeafPlan<'_>,
        key: &SubjectKey,
    ) -> Result<Leaf, SignError> {
        let validity = self.period(plan.now_secs, plan.ttl_secs)?;
        let not_after_secs = validity.not_after_secs;
        let common_name = plan.common_name.map(|name| (encode::COMMON_NAME, name));
        let subject = &encode::distinguished_name(common_name.as_slice());
        let mut extensions = encode::leaf_extensions(plan.usage);
        extensions.push(encode::alternative_names(plan.names, plan.uri, common_name.is_none()));
        Ok(Leaf {
            pem: self.sign(Draft { serial: plan.serial, validity, subject, key, extensions })?,
            not_after_secs,
            is_shortened: not_after_secs < period(plan.now_secs, plan.ttl_secs).not_after_secs,
        })
    }

    /// Returns a validity period that lies within the chain's.
    fn period(&self, now_secs: u64, ttl_secs: u64) -> Result<Validity, SignError> {
        Ok(self.chain.validity_at(now_secs)?.intersection(period(now_secs, ttl_secs)))
    }

    fn sign(&self, draft: Draft<'_>) -> Result<String, SignError> {
        let ca = self.chain.first();
        draft.sign(&ca.subject, &ca.key.id, &self.key)
    }
}

/// A certificate that has no issuer yet.
struct Draft<'a> {
    serial: Serial,
    validity: Validity,
    subject: &'a [u8],
    key: &'a SubjectKey,
    extensions: Vec<Der>,
}

impl Draft<'_> {
    fn sign(
        mut self,
        issuer: &[u8],
        key_id: &[u8],
        key: &SigningKey<'_>,
    ) -> Result<String, SignError> {
        self.extensions.push(encode::subject_key_id(&self.key.id));
        self.extensions.push(encode::authority_key_id(key_id));
        let Validity { not_before_secs, not_after_secs } = self.validity;
        let content = encode::sequence([
            encode::tagged(0, &encode::integer(2)).as_slice(), // version 3
            &encode::serial(self.serial),
            &key.scheme().der(),
            issuer,
            &encode::sequence([encode::time(not_before_secs), encode::time(not_after_secs)]),
            self.subject,
            &self.key.der,
            &encode::tagged(3, &encode::sequence(self.extensions)),
        ]);
        Ok(pem::format(pem::CERTIFICATE, &sign(key, &content)?))
    }
}

fn plan_error(plan: &LeafPlan<'_>) -> Option<SignError> {
    let is_common_name = |name: &str| {
        (1..=COMMON_NAME_CHARS_MAX).contains(&name.chars().count())
            && !name.contains(char::is_control)
    };
    if plan.names.len() > NAMES_MAX || (plan.names.is_empty() && plan.uri.is_none()) {
        Some(SignError::NameCount { count: plan.names.len() })
    } else if !plan.common_name.is_none_or(is_common_name) {
        Some(SignError::CommonName)
    } else {
        (!plan.uri.is_none_or(is_spiffe_id)).then_some(SignError::Uri)
    }
}

/// Returns a backdated validity period whose last second is `ttl_secs - 1` from now.
fn period(now_secs: u64, ttl_secs: u64) -> Validity {
    Validity {
        not_before_secs: now_secs.saturating_sub(BACKDATE_SECS),
        not_after_secs: now_secs.saturating_add(ttl_secs.saturating_sub(1)),
    }
}

/// Returns a CA's subject and public key. Verifiers look up issuers and revocation lists by name,
/// so the subject contains the key's fingerprint to make it unique.
fn ca_identity(cluster: &str, role: &str, key: &SigningKey<'_>) -> (Der, SubjectKey) {
    let public_key = SubjectKey::from_authority_key(&key.authority_key());
    let name =
        format!("Coffer workload {role} {:.12}", HEXLOWER.encode(public_key.digest().bytes()));
    let attributes = [(encode::ORGANIZATION, cluster), (encode::COMMON_NAME, &name)];
    (encode::distinguished_name(&attributes), public_key)
}
