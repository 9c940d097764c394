//! A JWT login, which consists of an issuer and the exact values that certain claims must have.
//! Wildcards are not supported.
//!
//! The text form is `jwt ISSUER CLAIM=VALUE ... [renewable]`. Spaces, `%`, `#`, quotes and bytes
//! outside printable ASCII are escaped as `%XX`.

use std::fmt::{self, Write as _};
use std::sync::Arc;

use coffer_pki::jwt::Claims;
use coffer_pki::url::percent_decoded;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::issuer::{Issuer, IssuerKind};
use super::names::{IssuerName, IssuerNameError};
use super::refusal::{AccessRefusal, invalid};
use crate::limits::{CLAIM_BYTES_MAX, LOGIN_CLAIMS_MAX};

/// Claims that permanently identify a repository, project or subject. Logins are looked up by
/// their first claim, so these come before the others.
const ID_CLAIMS: [&str; 3] = ["repository_id", "project_id", "sub"];
/// Claims that a login cannot specify, because they are always checked or differ in every token.
const RESERVED_CLAIMS: [&str; 7] = ["iss", "aud", "exp", "iat", "nbf", "jti", "nonce"];
const ACCOUNT_UID: &str = "/kubernetes.io/serviceaccount/uid";
const RENEWABLE: &str = "renewable";

/// A rule that determines which JWTs can be used to log in as an identity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JwtLogin {
    issuer: IssuerName,
    /// The required claim values. Invariant: there is at least one, ID claims come first, the rest
    /// are sorted by name, and names are unique.
    claims: Arc<[(String, String)]>,
    /// Whether a session can be renewed for as long as the login exists.
    is_renewable: bool,
}

/// An error from parsing a JWT login.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwtLoginError {
    #[error("expected a login such as 'jwt github repository_id=456789 environment=production'")]
    Form,
    #[error(transparent)]
    Issuer(#[from] IssuerNameError),
    #[error(
        "expected each claim as NAME=VALUE, with both parts at most {CLAIM_BYTES_MAX} bytes long and '%' written as '%25'"
    )]
    Claim,
    #[error("a login must have 1 to {LOGIN_CLAIMS_MAX} claims, with no duplicates")]
    Count,
    #[error("claims are compared exactly, so '*' is not a wildcard: add one login for each value")]
    Pattern,
    #[error("leave out the claim '{0}': it is either always checked or different in every JWT")]
    Reserved(&'static str),
}

/// Returns the reserved claim that a name or a JSON pointer refers to.
pub(super) fn reserved_claim(name: &str) -> Option<&'static str> {
    let name = name.strip_prefix('/').and_then(|path| path.split('/').next()).unwrap_or(name);
    RESERVED_CLAIMS.into_iter().find(|reserved| *reserved == name)
}

impl JwtLogin {
    /// Parses `jwt ISSUER CLAIM=VALUE ...`.
    pub fn parse(text: &str) -> Result<Self, JwtLoginError> {
        let mut words = text.split_ascii_whitespace();
        let (Some("jwt"), Some(issuer)) = (words.next(), words.next()) else {
            return Err(JwtLoginError::Form);
        };
        Self::parse_claims(IssuerName::parse(issuer)?, words)
    }

    /// Parses a login from separate `CLAIM=VALUE` arguments.
    pub fn parse_claims<'a>(
        issuer: IssuerName,
        words: impl Iterator<Item = &'a str>,
    ) -> Result<Self, JwtLoginError> {
        let parse_claim = |word: &str| {
            let (name, value) = word.split_once('=')?;
            Some((percent_decoded(name)?, percent_decoded(value)?))
        };
        let words: Vec<_> = words.take(LOGIN_CLAIMS_MAX.saturating_add(2)).collect();
        let without_flag = words.strip_suffix(&[RENEWABLE]);
        let claims = without_flag.unwrap_or(&words).iter().copied().map(parse_claim);
        let login = Self::new(issuer, claims.collect::<Option<_>>().ok_or(JwtLoginError::Claim)?)?;
        Ok(login.with_renewals(without_flag.is_some()))
    }

    /// Makes the login renewable if the flag is set.
    #[must_use]
    pub fn with_renewals(self, is_renewable: bool) -> Self {
        Self { is_renewable: self.is_renewable || is_renewable, ..self }
    }

    pub fn is_renewable(&self) -> bool {
        self.is_renewable
    }

    /// Returns the login that differs from this one only in whether it is renewable.
    pub(super) fn counterpart(&self) -> Self {
        Self { is_renewable: !self.is_renewable, ..self.clone() }
    }

    /// Creates a login that matches one subject of an issuer.
    pub fn for_subject(issuer: IssuerName, subject: &str) -> Result<Self, JwtLoginError> {
        Self::new(issuer, vec![("sub".to_owned(), subject.to_owned())])
    }

    fn new(issuer: IssuerName, mut claims: Vec<(String, String)>) -> Result<Self, JwtLoginError> {
        let rank = |name: &str| ID_CLAIMS.iter().position(|id| *id == name).unwrap_or(usize::MAX);
        claims.sort_by_key(|(name, _)| (rank(name), name.clone()));
        let is_valid = |text: &String| (1..=CLAIM_BYTES_MAX).contains(&text.len());
        if !(1..=LOGIN_CLAIMS_MAX).contains(&claims.len())
            || !claims.is_sorted_by(|previous, next| previous.0 != next.0)
        {
            Err(JwtLoginError::Count)
        } else if !claims.iter().all(|(name, value)| is_valid(name) && is_valid(value)) {
            Err(JwtLoginError::Claim)
        } else if claims.iter().any(|(_, value)| value.contains('*')) {
            Err(JwtLoginError::Pattern)
        } else if let Some(reserved) = claims.iter().find_map(|(name, _)| reserved_claim(name)) {
            Err(JwtLoginError::Reserved(reserved))
        } else {
            Ok(Self { issuer, claims: claims.into(), is_renewable: false })
        }
    }

    /// Returns the issuer that must have signed the token.
    pub fn issuer(&self) -> &IssuerName {
        &self.issuer
    }

    /// Returns the required value of a claim, if the login specifies one.
    pub fn claim(&self, claim: &str) -> Option<&str> {
        self.claims.iter().find(|(name, _)| name == claim).map(|(_, value)| value.as_str())
    }

    /// Returns whether a token has all the required claim values. An array must contain the value.
    pub fn matches_claims(&self, claims: &Claims<'_>) -> bool {
        self.claims.iter().all(|(name, value)| claims.values(name).any(|actual| actual == **value))
    }

    /// Returns a key that sorts directly before the logins whose first claim is this one.
    pub(super) fn lower_bound(issuer: &IssuerName, name: &str, value: &str) -> Self {
        let claims = [(name.to_owned(), value.to_owned())].into();
        Self { issuer: issuer.clone(), claims, is_renewable: false }
    }

    pub(super) fn first_claim(&self) -> &(String, String) {
        self.claims.first().expect("a login has a claim")
    }

    /// Rejects a login whose claims would admit more callers than the user probably intends. The
    /// rules depend on the issuer.
    pub(super) fn require_safe(&self, issuer: &Issuer) -> Result<(), AccessRefusal> {
        if let Some(name) = issuer.id_claims.iter().find(|name| !self.has_claim(name)) {
            return Err(invalid(format!(
                "a login from {} needs {name}=VALUE, because that claim identifies its jobs",
                issuer.name
            )));
        }

        let problem = match issuer.kind {
            IssuerKind::GitHub => return self.require_safe_for_github(),
            IssuerKind::GitLab => return self.require_safe_for_gitlab(),
            IssuerKind::Kubernetes if !self.claim_starts_with("sub", "system:serviceaccount:") => {
                "a login from Kubernetes needs sub=system:serviceaccount:NAMESPACE:NAME"
            }
            IssuerKind::Jwt if !self.has_claim("sub") && issuer.id_claims.is_empty() => {
                "a login from this issuer needs sub=SUBJECT. If other claims identify its jobs, \
                 name them with 'coffer access issuer add --id-claim'"
            }
            IssuerKind::Oidc if !self.has_claim("sub") || self.claims.len() != 1 => {
                "an OIDC login must use only sub=SUBJECT, because names and email addresses can be \
                 reassigned"
            }
            IssuerKind::Oidc if self.is_renewable => "only a program's login can be renewable",
            IssuerKind::Kubernetes | IssuerKind::Jwt | IssuerKind::Oidc => return Ok(()),
        };
        Err(invalid(problem))
    }

    fn require_safe_for_github(&self) -> Result<(), AccessRefusal> {
        let has_environment = self.has_claim("environment");
        let has_ref_and_event = self.has_claim("ref") && self.has_claim("event_name");

        let problem = if !self.has_numeric_claim("repository_id") {
            "a login from GitHub needs repository_id=NUMBER, because someone else can take over a name. To find it, run: gh api repos/OWNER/REPO --jq .id"
        } else if self.has_claim("sub") {
            "leave out 'sub': GitHub uses several formats for it, and owners can change it"
        } else if !has_environment && !has_ref_and_event {
            "a login from GitHub needs environment=NAME, or both ref=refs/heads/BRANCH and event_name=push: otherwise other branches, or pull requests, could log in"
        } else if self.has_claim("ref") && !self.claim_starts_with("ref", "refs/") {
            "GitHub sends the full ref: write ref=refs/heads/BRANCH or ref=refs/tags/TAG"
        } else if !has_environment && self.claim_starts_with("event_name", "pull_request") {
            "anyone who opens a pull request could log in with these claims: use an environment with required reviewers, or event_name=push"
        } else {
            return Ok(());
        };
        Err(invalid(problem))
    }

    fn require_safe_for_gitlab(&self) -> Result<(), AccessRefusal> {
        let has_protected_environment =
            self.has_claim("environment") && self.claim("environment_protected") == Some("true");

        let problem = if !self.has_numeric_claim("project_id") {
            "a login from GitLab needs project_id=NUMBER, because someone else can take over a path. Find the ID under Settings > General"
        } else if self.claim("ref_protected") != Some("true") {
            "a login from GitLab needs ref_protected=true: otherwise anyone who can push a branch could log in"
        } else if !self.has_claim("ref_path") && !has_protected_environment {
            "a login from GitLab needs ref_path=refs/heads/BRANCH, or both environment=NAME and environment_protected=true"
        } else if self.has_claim("ref_path") && !self.claim_starts_with("ref_path", "refs/") {
            "GitLab sends the full path: write ref_path=refs/heads/BRANCH or ref_path=refs/tags/TAG"
        } else {
            return Ok(());
        };
        Err(invalid(problem))
    }

    fn has_claim(&self, name: &str) -> bool {
        self.claim(name).is_some()
    }

    fn has_numeric_claim(&self, name: &str) -> bool {
        self.claim(name).is_some_and(|value| value.parse::<u64>().is_ok())
    }

    fn claim_starts_with(&self, name: &str, prefix: &str) -> bool {
        self.claim(name).is_some_and(|value| value.starts_with(prefix))
    }
}

impl Issuer {
    /// Returns the names of the claims that this issuer's logins typically specify. The error for a
    /// token that matches no login shows these claims.
    pub(super) fn identifying_claims(&self) -> Vec<&str> {
        match self.kind {
            IssuerKind::GitHub => {
                vec!["repository_id", "environment", "ref", "event_name", "job_workflow_ref"]
            }
            IssuerKind::GitLab => {
                vec![
                    "project_id",
                    "ref_protected",
                    "ref_path",
                    "environment",
                    "environment_protected",
                ]
            }
            IssuerKind::Kubernetes => vec!["sub", ACCOUNT_UID],
            IssuerKind::Jwt | IssuerKind::Oidc if self.id_claims.is_empty() => vec!["sub"],
            IssuerKind::Jwt | IssuerKind::Oidc => {
                self.id_claims.iter().map(String::as_str).collect()
            }
        }
    }
}

/// The characters to escape in claim values and claim names, respectively.
pub(super) const IN_VALUE: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'#').add(b'\'').add(b'"');
const IN_NAME: &AsciiSet = &IN_VALUE.add(b'=');

impl fmt::Display for JwtLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "jwt {}", self.issuer)?;
        self.claims.iter().try_for_each(|(name, value)| {
            f.write_char(' ')?;
            utf8_percent_encode(name, IN_NAME).fmt(f)?;
            f.write_char('=')?;
            utf8_percent_encode(value, IN_VALUE).fmt(f)
        })?;
        if self.is_renewable { write!(f, " {RENEWABLE}") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_text_is_canonical_and_round_trips() {
        for (input, canonical) in [
            ("jwt GitHub  ref=a=b repository_id=1 a=B", "jwt github repository_id=1 a=B ref=a=b"),
            ("jwt k a%3db=%23%20%25 sub=\u{e4}'", "jwt k sub=%C3%A4%27 a%3Db=%23%20%25"),
            ("jwt k b=1 a=2 renewable", "jwt k a=2 b=1 renewable"),
        ] {
            let login = JwtLogin::parse(input).unwrap();
            assert_eq!(
                (login.to_string().as_str(), JwtLogin::parse(canonical)),
                (canonical, Ok(login))
            );
        }
    }

    #[test]
    fn malformed_or_inexact_logins_are_rejected() {
        let long = format!("jwt a sub={}", "x".repeat(CLAIM_BYTES_MAX + 1));
        for (text, expected) in [
            ("github sub=1", JwtLoginError::Form),
            ("jwt local sub=1", IssuerNameError.into()),
            ("jwt a sub", JwtLoginError::Claim),
            ("jwt a sub=", JwtLoginError::Claim),
            ("jwt a sub=5%", JwtLoginError::Claim),
            (&long, JwtLoginError::Claim),
            ("jwt a sub=1 sub=2", JwtLoginError::Count),
            ("jwt a sub=1 a=1 b=1 c=1 d=1 e=1 f=1 g=1 h=1", JwtLoginError::Count),
            ("jwt a sub=1 ref=refs/tags/*", JwtLoginError::Pattern),
            ("jwt a aud=coffer:1", JwtLoginError::Reserved("aud")),
            ("jwt a", JwtLoginError::Count),
            ("jwt a renewable", JwtLoginError::Count),
        ] {
            assert_eq!(JwtLogin::parse(text), Err(expected), "{text}");
        }
    }

    #[test]
    fn overly_permissive_claims_are_rejected() {
        use IssuerKind::{GitHub, GitLab, Jwt, Kubernetes, Oidc};
        let protected = "project_id=1 ref_protected=true";
        for (kind, claims, is_safe) in [
            (GitHub, "repository_id=1 environment=e", true),
            (GitHub, "repository_id=1 ref=refs/heads/r event_name=push job_workflow_ref=w", true),
            (GitHub, "repository_id=1 ref=main event_name=push", false),
            (GitHub, "repository_id=1 ref=refs/heads/r event_name=pull_request_target", false),
            (GitHub, "repository_id=1", false),
            (GitHub, "repository_id=1 ref=refs/heads/r", false),
            (GitHub, "repository_id=shop/web environment=e", false),
            (GitHub, "repository_id=1 environment=e sub=repo:a/b", false),
            (GitLab, &format!("{protected} ref_path=refs/heads/r"), true),
            (GitLab, &format!("{protected} ref_path=main"), false),
            (GitLab, &format!("{protected} environment=e environment_protected=true"), true),
            (GitLab, &format!("{protected} environment=e"), false),
            (GitLab, "project_id=1 ref_protected=false ref_path=refs/heads/r", false),
            (GitLab, "sub=s job_project_id=1 ref_protected=true ref_path=refs/heads/r", false),
            (Kubernetes, &format!("sub=system:serviceaccount:a:b {ACCOUNT_UID}=u"), true),
            (Kubernetes, &format!("sub=b {ACCOUNT_UID}=u"), false),
            (Kubernetes, "sub=system:serviceaccount:a:b", true),
            (Jwt, "sub=s a=b", true),
            (Jwt, "project_id=1", false),
            (GitHub, "repository=shop/web environment=e", false),
            (Oidc, "email=a@example.com", false),
            (Oidc, "sub=s renewable", false),
            (Oidc, "sub=s", true),
            (Oidc, "sub=s email=a@example.com", false),
        ] {
            let login = JwtLogin::parse(&format!("jwt a {claims}")).unwrap();
            let issuer = Issuer::parse(&format!("issuer a {kind} https://a")).unwrap();
            assert_eq!(login.require_safe(&issuer).is_ok(), is_safe, "{kind} {claims}");
        }
    }
}
