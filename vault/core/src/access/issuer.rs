//! Trusted JWT issuers: CI services, Kubernetes clusters, and OIDC providers for people.

use std::fmt;
use std::sync::Arc;

use coffer_pki::jwt::KeySet;
use coffer_pki::url::HttpsUrl;

use super::names::IssuerName;
use super::refusal::{AccessRefusal, RefusalKind};
use crate::limits::ISSUER_FIELD_BYTES_MAX;

/// The built-in issuers, which can be used without being added first. Each has the same name as its
/// kind.
const PRESETS: [(IssuerKind, &str); 2] = [
    (IssuerKind::GitHub, "https://token.actions.githubusercontent.com"),
    (IssuerKind::GitLab, "https://gitlab.com"),
];

/// The maximum number of extra audiences per issuer. Each login scans all of them.
const AUDIENCES_MAX: usize = 64;

/// A trusted signer of JWTs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issuer {
    pub name: IssuerName,
    pub kind: IssuerKind,
    /// The exact value of the `iss` claim in this issuer's tokens.
    pub url: HttpsUrl,
    /// Statically configured keys. If set, keys are never fetched.
    pub keys: Option<Arc<KeySet>>,
    /// PEM-encoded CA certificates for verifying the issuer's TLS certificate. If set, they replace
    /// the system's trust store.
    pub ca: Option<String>,
    /// Whether keys may be fetched from a private address.
    pub is_private: bool,
    /// The OIDC client settings. Invariant: set if and only if `kind` is `Oidc`.
    pub client: Option<OidcClient>,
    /// The audiences that are accepted in addition to the cluster's own.
    pub audiences: Vec<String>,
}

/// The OIDC client settings that `coffer login` uses. The client is public, so it has no client
/// secret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OidcClient {
    pub id: String,
    /// Space-separated scopes to request in addition to `openid`.
    pub scopes: String,
    pub groups_claim: String,
}

/// The type of an issuer, which determines the claims that a login must specify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IssuerKind {
    GitHub,
    GitLab,
    Kubernetes,
    /// Any other issuer of JWTs for programs.
    Jwt,
    /// An OIDC provider that people log in with.
    Oidc,
}

/// An error for an unknown issuer kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the issuer kind must be github, gitlab, kubernetes, jwt or oidc")]
pub struct IssuerKindError;

impl IssuerKind {
    const ALL: [Self; 5] = [Self::GitHub, Self::GitLab, Self::Kubernetes, Self::Jwt, Self::Oidc];

    /// Parses a kind from its name.
    pub fn parse(text: &str) -> Result<Self, IssuerKindError> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == text).ok_or(IssuerKindError)
    }

    /// Returns the kind's name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::GitHub => "github",
            Self::GitLab => "gitlab",
            Self::Kubernetes => "kubernetes",
            Self::Jwt => "jwt",
            Self::Oidc => "oidc",
        }
    }

    /// Returns the issuer URL of the hosted service (GitHub or GitLab), or `None` for other kinds.
    pub fn public_url(self) -> Option<&'static str> {
        PRESETS.into_iter().find(|(kind, _)| *kind == self).map(|(_, url)| url)
    }
}

impl Issuer {
    /// Creates an issuer whose keys are fetched from a public address.
    pub fn new(name: IssuerName, kind: IssuerKind, url: HttpsUrl) -> Self {
        Self {
            name,
            kind,
            url,
            keys: None,
            ca: None,
            is_private: false,
            client: None,
            audiences: Vec::new(),
        }
    }

    /// Returns the built-in issuer named `github` or `gitlab`. A built-in issuer is added to the
    /// policy when a login first refers to it.
    pub fn preset(name: &IssuerName) -> Option<Self> {
        let kind = IssuerKind::parse(name.as_str()).ok()?;
        Some(Self::new(name.clone(), kind, HttpsUrl::parse(kind.public_url()?).ok()?))
    }

    /// Checks that the issuer's fields are valid and consistent.
    pub(super) fn validate(&self) -> Result<(), AccessRefusal> {
        let is_plain = |text: &str| {
            text.len() <= ISSUER_FIELD_BYTES_MAX
                && text.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic())
        };
        if self.audiences.len() > AUDIENCES_MAX
            || self.audiences.iter().any(|audience| audience.is_empty() || !is_plain(audience))
        {
            return Err(RefusalKind::Invalid.with_message(format!(
                "an issuer can have at most {AUDIENCES_MAX} audiences, each with 1 to {ISSUER_FIELD_BYTES_MAX} ASCII characters"
            )));
        }
        let problem = match &self.client {
            _ if self.url.as_str().contains('?') => "an issuer URL must not have a query string",
            None if self.kind != IssuerKind::Oidc => return Ok(()),
            Some(_) if self.kind != IssuerKind::Oidc => "--client-id applies only to oidc issuers",
            Some(_) if !self.audiences.is_empty() => "--audience does not apply to oidc issuers",
            Some(OidcClient { id, scopes, groups_claim }) if !id.is_empty() => {
                if [id, scopes, groups_claim].into_iter().all(|text| is_plain(text)) {
                    return Ok(());
                }
                "the client ID, scopes and groups claim must each be ASCII and at most 255 bytes"
            }
            None | Some(_) => "an oidc issuer needs --client-id",
        };
        Err(RefusalKind::Invalid.with_message(problem))
    }
}

impl fmt::Display for IssuerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Formats the issuer for the audit log.
impl fmt::Display for Issuer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, kind, url, keys, ca, is_private, client, audiences } = self;
        let parts = [
            Some(format!("issuer {name} {kind} {url}")),
            client.as_ref().map(|client| format!("client {}", client.id)),
            keys.as_ref().map(|keys| format!("{} keys given", keys.count())),
            ca.as_ref().map(|_| "own CA".to_owned()),
            is_private.then(|| "private".to_owned()),
            (!audiences.is_empty()).then(|| format!("audiences {}", audiences.join(" "))),
        ];
        f.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}
