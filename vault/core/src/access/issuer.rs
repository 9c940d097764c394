//! Those whose JWTs are believed: CI services, Kubernetes clusters, and providers of OIDC for people.

use std::fmt;
use std::sync::Arc;

use coffer_pki::jwt::KeySet;
use coffer_pki::url::HttpsUrl;

use super::names::IssuerName;
use super::refusal::{AccessRefusal, RefusalKind};
use crate::limits::ISSUER_FIELD_BYTES_MAX;

/// Known without being added, under the names of their kinds.
const PRESETS: [(IssuerKind, &str); 2] = [
    (IssuerKind::GitHub, "https://token.actions.githubusercontent.com"),
    (IssuerKind::GitLab, "https://gitlab.com"),
];

/// Somebody who signs JWTs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issuer {
    pub name: IssuerName,
    pub kind: IssuerKind,
    /// What its tokens have as `iss`, byte by byte.
    pub url: HttpsUrl,
    /// If they are given, it is never asked for them.
    pub keys: Option<Arc<KeySet>>,
    /// Certificates in PEM that it is known by, in place of the system's.
    pub ca: Option<String>,
    /// Whether it may be asked at a private address.
    pub is_private: bool,
    /// Invariant: there is one exactly if the kind is `Oidc`.
    pub client: Option<OidcClient>,
}

/// What `coffer login` is to a provider of OIDC: a public client, without a secret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OidcClient {
    pub id: String,
    /// Asked for beside `openid`, with blanks between them.
    pub scopes: String,
    pub groups_claim: String,
}

/// What an issuer is. It decides which claims a login has to name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IssuerKind {
    GitHub,
    GitLab,
    Kubernetes,
    /// Any other that gives JWTs to programs.
    Jwt,
    /// For people.
    Oidc,
}

/// A word that is no kind of issuer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the kind of an issuer is github, gitlab, kubernetes, jwt or oidc")]
pub struct IssuerKindError;

impl IssuerKind {
    const ALL: [Self; 5] = [Self::GitHub, Self::GitLab, Self::Kubernetes, Self::Jwt, Self::Oidc];

    /// Takes the word that people type.
    pub fn parse(text: &str) -> Result<Self, IssuerKindError> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == text).ok_or(IssuerKindError)
    }

    /// That word.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::GitHub => "github",
            Self::GitLab => "gitlab",
            Self::Kubernetes => "kubernetes",
            Self::Jwt => "jwt",
            Self::Oidc => "oidc",
        }
    }

    /// The URL of its public service, if it has one.
    pub fn public_url(self) -> Option<&'static str> {
        PRESETS.into_iter().find(|(kind, _)| *kind == self).map(|(_, url)| url)
    }
}

impl Issuer {
    /// One whose keys are fetched from a public address.
    pub fn new(name: IssuerName, kind: IssuerKind, url: HttpsUrl) -> Self {
        Self { name, kind, url, keys: None, ca: None, is_private: false, client: None }
    }

    /// `github` or `gitlab`: the first login that names one adds it.
    pub fn preset(name: &IssuerName) -> Option<Self> {
        let kind = IssuerKind::parse(name.as_str()).ok()?;
        Some(Self::new(name.clone(), kind, HttpsUrl::parse(kind.public_url()?).ok()?))
    }

    /// Refuses one whose parts do not fit each other.
    pub(super) fn require_whole(&self) -> Result<(), AccessRefusal> {
        let is_plain = |text: &str| {
            text.len() <= ISSUER_FIELD_BYTES_MAX
                && text.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic())
        };
        let wrong = match &self.client {
            _ if self.url.as_str().contains('?') => "the URL of an issuer has no query",
            None if self.kind != IssuerKind::Oidc => return Ok(()),
            Some(_) if self.kind != IssuerKind::Oidc => "--client-id is for the kind oidc alone",
            Some(OidcClient { id, scopes, groups_claim }) if !id.is_empty() => {
                if [id, scopes, groups_claim].into_iter().all(|text| is_plain(text)) {
                    return Ok(());
                }
                "the client's ID, the scopes and the claim of groups are ASCII, with 255 bytes at most"
            }
            None | Some(_) => "an issuer of the kind oidc needs --client-id",
        };
        Err(RefusalKind::Invalid.because(wrong))
    }
}

impl fmt::Display for IssuerKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.as_str())
    }
}

/// As the audit keeps it.
impl fmt::Display for Issuer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, kind, url, keys, ca, is_private, client } = self;
        let parts = [
            Some(format!("issuer {name} {kind} {url}")),
            client.as_ref().map(|client| format!("client {}", client.id)),
            keys.as_ref().map(|keys| format!("{} keys given", keys.count())),
            ca.as_ref().map(|_| "own CA".to_owned()),
            is_private.then(|| "private".to_owned()),
        ];
        out.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}
