//! Trusted JWT issuers: CI services, Kubernetes clusters, and OIDC providers for people.

mod line;

use std::fmt;
use std::sync::Arc;

use coffer_pki::jwt::{Claims, KeySet};
use coffer_pki::pem::pem_to_der;
use coffer_pki::url::HttpsUrl;

use super::jwt_login::reserved_claim;
use super::names::IssuerName;
use super::refusal::{AccessRefusal, denied, invalid};
use crate::limits::{
    ISSUER_CA_BYTES_MAX, ISSUER_FIELD_BYTES_MAX, LOGIN_CLAIMS_MAX, PROGRAM_SESSION_SECS, SESSION_NS,
};
use crate::name::SecretName;
use crate::time::format_duration;

/// The built-in issuers, which can be used without being added first. Each has the same name as its
/// kind.
const PRESETS: [(IssuerKind, &str); 2] = [
    (IssuerKind::GitHub, "https://token.actions.githubusercontent.com"),
    (IssuerKind::GitLab, "https://gitlab.com"),
];

/// The maximum number of extra audiences per issuer. Each login scans all of them.
const AUDIENCES_MAX: usize = 64;
/// The maximum number of scopes, and of required claims.
const LIST_MAX: usize = 16;
const SESSION_SECS: std::ops::RangeInclusive<u64> = 10..=SESSION_NS / 1_000_000_000;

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
    /// The claims that every login must specify, in place of `sub`. Only for the kind `Jwt`.
    pub id_claims: Vec<String>,
    /// The claims that every token must have. If a name is repeated, any of its values will do.
    pub required_claims: Vec<(String, String)>,
    /// The lifetime of a program's session.
    pub session_secs: u64,
}

/// The client that Coffer is registered as at an OIDC provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OidcClient {
    pub id: String,
    /// The secret whose current version is the client secret, unless the client is public.
    pub secret: Option<SecretName>,
    /// The scopes to request in addition to `openid`.
    pub scopes: Vec<String>,
    pub groups_claim: String,
    pub redirect: Redirect,
    pub allows_device_flow: bool,
}

/// The loopback address to which the provider sends the browser.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Redirect {
    /// Whether the host is `localhost` rather than `127.0.0.1`.
    pub is_localhost: bool,
    /// The port, or 0 for any.
    pub port: u16,
}

impl Default for OidcClient {
    fn default() -> Self {
        Self {
            id: String::new(),
            secret: None,
            scopes: Vec::new(),
            groups_claim: "groups".to_owned(),
            redirect: Redirect::default(),
            allows_device_flow: false,
        }
    }
}

impl OidcClient {
    /// Returns the `scope` parameter of a request.
    pub fn scope(&self) -> String {
        let others = self.scopes.iter().map(String::as_str).filter(|scope| *scope != "openid");
        ["openid"].into_iter().chain(others).collect::<Vec<_>>().join(" ")
    }
}

impl Redirect {
    /// Parses `127.0.0.1[:PORT]` or `localhost[:PORT]`.
    pub fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.split_once(':').unwrap_or((text, "0"));
        let is_localhost = host == "localhost";
        (is_localhost || host == "127.0.0.1")
            .then_some(Self { is_localhost, port: port.parse().ok()? })
    }

    /// Returns the redirect URI of a client that listens on `port`.
    pub fn uri(self, port: u16) -> String {
        format!("http://{}/callback", Self { port, ..self })
    }
}

impl fmt::Display for Redirect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_localhost { "localhost" } else { "127.0.0.1" })?;
        if self.port == 0 { Ok(()) } else { write!(f, ":{}", self.port) }
    }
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
            id_claims: Vec::new(),
            required_claims: Vec::new(),
            session_secs: PROGRAM_SESSION_SECS,
        }
    }

    /// Returns the built-in issuer named `github` or `gitlab`. A built-in issuer is added to the
    /// policy when a login first refers to it.
    pub fn preset(name: &IssuerName) -> Option<Self> {
        let kind = IssuerKind::parse(name.as_str()).ok()?;
        Some(Self::new(name.clone(), kind, HttpsUrl::parse(kind.public_url()?).ok()?))
    }

    /// Returns the name of the secret that holds the client secret, if there is one.
    pub fn client_secret(&self) -> Option<&SecretName> {
        self.client.as_ref()?.secret.as_ref()
    }

    pub(super) fn allows_device_flow(&self) -> bool {
        self.client.as_ref().is_some_and(|client| client.allows_device_flow)
    }

    /// Rejects the device flow unless an admin has turned it on.
    pub fn require_device_flow(&self) -> Result<(), AccessRefusal> {
        if self.allows_device_flow() {
            return Ok(());
        }
        Err(denied(format!(
            "the device flow is off for {}. Log in with a browser on this machine or through an SSH tunnel (--oidc-port), or ask an admin to add the issuer with --device-flow",
            self.name
        )))
    }

    /// Returns whether an ID token lacks a claim that UserInfo may have.
    pub fn needs_user_info(&self, claims: &Claims<'_>) -> bool {
        let groups = self.client.iter().map(|client| &client.groups_claim);
        groups
            .chain(self.required_claims.iter().map(|(name, _)| name))
            .any(|name| !claims.has(name))
    }

    /// Checks that the issuer's fields are valid and consistent.
    pub fn validate(&self) -> Result<(), AccessRefusal> {
        self.require_consistent()?;
        self.require_within_limits()
    }

    /// Rejects settings that are unusable, or that do not apply to this kind of issuer.
    fn require_consistent(&self) -> Result<(), AccessRefusal> {
        let is_oidc = self.kind == IssuerKind::Oidc;
        let has_program_settings =
            !self.audiences.is_empty() || self.session_secs != PROGRAM_SESSION_SECS;

        let problem = if self.url.as_str().contains('?') {
            "an issuer URL must not have a query string"
        } else if !is_oidc && self.client.is_some() {
            "--client-id and the client's other settings apply only to oidc issuers"
        } else if is_oidc && self.client.as_ref().is_none_or(|client| client.id.is_empty()) {
            "an oidc issuer needs --client-id"
        } else if is_oidc && has_program_settings {
            "--audience and --session-lifetime do not apply to oidc issuers"
        } else if self.kind != IssuerKind::Jwt && !self.id_claims.is_empty() {
            "--id-claim applies only to issuers of kind jwt"
        } else if self.id_claims.iter().any(|claim| reserved_claim(claim).is_some()) {
            "a claim that is always checked, or that differs in every JWT, cannot identify a job"
        } else {
            return Ok(());
        };
        Err(invalid(problem))
    }

    /// Checks the session lifetime, the length of each list and text, and the CA's size and form.
    fn require_within_limits(&self) -> Result<(), AccessRefusal> {
        if !SESSION_SECS.contains(&self.session_secs) {
            let [min, max] = [*SESSION_SECS.start(), *SESSION_SECS.end()].map(format_duration);
            return Err(invalid(format!("a session can last from {min} to {max}")));
        }

        let scopes = self.client.as_ref().map_or(&[][..], |client| &client.scopes);
        for (noun, count, max) in [
            ("audiences", self.audiences.len(), AUDIENCES_MAX),
            ("identifying claims", self.id_claims.len(), LOGIN_CLAIMS_MAX),
            ("required claims", self.required_claims.len(), LIST_MAX),
            ("scopes", scopes.len(), LIST_MAX),
        ] {
            if count > max {
                return Err(invalid(format!("an issuer can have at most {max} {noun}")));
            }
        }

        let client = self.client.iter().flat_map(|client| [&client.id, &client.groups_claim]);
        let claims = self.required_claims.iter().flat_map(|(name, value)| [name, value]);
        let lists = scopes.iter().chain(&self.audiences).chain(&self.id_claims);
        for text in client.chain(claims).chain(lists) {
            let has_valid_length = (1..=ISSUER_FIELD_BYTES_MAX).contains(&text.len());
            if !has_valid_length || text.contains(char::is_control) {
                let max = ISSUER_FIELD_BYTES_MAX;
                let message =
                    format!("each of an issuer's settings must be 1 to {max} bytes of text");
                return Err(invalid(message));
            }
        }

        // Accept only certificates, because the user's file could also contain a private key.
        if let Some(ca) = &self.ca
            && (ca.len() > ISSUER_CA_BYTES_MAX || pem_to_der(ca).is_err())
        {
            return Err(invalid(format!(
                "the CA must contain only PEM certificates and be at most {ISSUER_CA_BYTES_MAX} \
                 bytes"
            )));
        }
        Ok(())
    }
}

impl fmt::Display for IssuerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
