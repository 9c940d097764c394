//! User logins: invitation URLs, the message that an SSH key signs, and the TLS certificates of
//! managers and sessions.
//!
//! Managers authenticate with certificates from the API root, which signs nothing else. A session's
//! certificate is self-signed, because only its key matters.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyIdMethod, KeyUsagePurpose,
};
use zeroize::Zeroizing;

use crate::key::SigningKey;
use crate::pem::{self, CERTIFICATE};
use crate::profile::{self, BACKDATE_SECS, SERIAL_BYTES};
use crate::public::{KeyDigest, PublicKey};
use crate::token::{DIGEST_DIGITS, RootDigest, SECRET_DIGITS, TokenSecret};
use crate::{base36, ssh};

/// The name in every manager's API certificate. `coffer` verifies this name, so the certificate
/// need not list the manager's addresses.
pub const SERVER_NAME: &str = "coffer-api";
/// The namespace for `ssh-keygen -Y sign -n`, which prevents a login signature from being reused
/// for another purpose.
pub const SSH_NAMESPACE: &str = "coffer-login";

const SCHEME: &str = "coffer://";
/// The prefix of the API root's name. The rest of the name is the cluster ID.
const ROOT_NAME: &str = "Coffer API Root ";
const ROOT_LIFETIME_SECS: u64 = 20 * 365 * 24 * 3_600;
/// The lifetime of manager and session certificates. Managers renew their certificates well before
/// they expire. A session expires according to its record in the cluster, not its certificate.
pub const LIFETIME_SECS: u64 = 7 * 24 * 3_600;

/// The argument to `coffer login`. It has the form `coffer://HOST:PORT/ROOT`, followed by `/CODE`
/// in an invitation.
pub struct LoginLine {
    pub addr: String,
    pub root: RootDigest,
    pub code: Option<TokenSecret>,
}

/// An error from parsing a login URL. The message omits the input, which may contain an invitation
/// code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid login URL: expected the whole line that 'coffer access invite' printed, such as coffer://HOST:PORT/DIGEST/CODE"
)]
pub struct LoginLineError;

impl LoginLine {
    /// Formats the login URL for display.
    pub fn to_text(&self) -> Zeroizing<String> {
        let root = base36::format(self.root.bytes(), DIGEST_DIGITS);
        let code = self.code.as_ref().map_or_default(code_text);
        let slash = if code.is_empty() { "" } else { "/" };
        Zeroizing::new([SCHEME, &self.addr, "/", &root, slash, &code].concat())
    }

    /// Parses a login URL, which must have no surrounding text.
    pub fn parse(text: &str) -> Result<Self, LoginLineError> {
        let mut parts = text.strip_prefix(SCHEME).ok_or(LoginLineError)?.splitn(3, '/');
        let addr = parts.next().filter(|addr| is_addr(addr)).ok_or(LoginLineError)?;
        let root = parts.next().filter(|root| root.len() == DIGEST_DIGITS);
        let root = root.and_then(base36::parse).map(RootDigest).ok_or(LoginLineError)?;
        let code = parts.next().map(|code| parse_code(code).ok_or(LoginLineError)).transpose()?;
        Ok(Self { addr: addr.to_owned(), root, code })
    }

    /// Finds the pinned root among the certificates that a manager presented, and returns it as
    /// PEM.
    pub fn find_pinned_root<'a>(
        &self,
        presented: impl IntoIterator<Item = &'a [u8]>,
    ) -> Option<String> {
        let mut presented = presented.into_iter().map(certificate_pem);
        presented.find(|pem| RootDigest::of(pem) == self.root)
    }
}

/// Returns whether `text` is a `HOST:PORT` address that is safe to paste into a shell.
pub fn is_addr(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
    text.rsplit_once(':').is_some_and(|(host, port)| {
        (1..=255).contains(&host.len()) && host.bytes().all(is_plain) && port.parse::<u16>().is_ok()
    })
}

/// Formats an invitation code, as used in the URL and in requests.
pub fn code_text(code: &TokenSecret) -> Zeroizing<String> {
    Zeroizing::new(base36::format(code.expose(), SECRET_DIGITS))
}

/// Parses the output of `code_text`. Returns `None` if the text is malformed.
pub fn parse_code(text: &str) -> Option<TokenSecret> {
    base36::parse(text).filter(|_| text.len() == SECRET_DIGITS).map(TokenSecret::new)
}

/// Builds the message that an SSH key signs to authorize a session key for this cluster. The client
/// builds it locally, so that a server cannot substitute a different key.
pub fn message(cluster: &str, challenge: &[u8], session: &KeyDigest) -> Vec<u8> {
    let parts = [b"coffer login v1", cluster.as_bytes(), challenge, session.bytes()];
    parts.into_iter().flat_map(ssh::encode_string).collect()
}

/// Returns the audience for a JWT that the client requests automatically.
///
/// The audience names the root that the client has pinned. A cluster ID would be unsafe, because a
/// hostile cluster could claim another cluster's ID and replay the JWT there.
pub fn audience(root: &RootDigest) -> String {
    format!("coffer:root-{}", base36::format(root.bytes(), DIGEST_DIGITS))
}

/// Encodes a DER certificate as PEM.
pub fn certificate_pem(der: &[u8]) -> String {
    pem::format(CERTIFICATE, der)
}

/// The issue time and random serial number for a new certificate.
#[derive(Clone, Copy)]
pub struct IssueParams {
    /// The current time, in seconds since the Unix epoch.
    pub now_secs: u64,
    pub serial: [u8; SERIAL_BYTES],
}

#[derive(Debug, thiserror::Error)]
#[error("cannot create the certificate")]
pub struct IssueError(#[from] rcgen::Error);

impl IssueParams {
    /// Issues a cluster's API root certificate, as PEM.
    pub fn issue_api_root(self, cluster: &str, key: &SigningKey<'_>) -> Result<String, IssueError> {
        let certificate = self.root_params(cluster, key).self_signed(key)?;
        Ok(certificate_pem(certificate.der()))
    }

    /// Issues a manager's certificate for the given host names and addresses, as DER.
    pub fn issue_server(
        self,
        names: &[String],
        public_key: &PublicKey,
        cluster: &str,
        root_key: &SigningKey<'_>,
    ) -> Result<Vec<u8>, IssueError> {
        let names = [SERVER_NAME.to_owned()].into_iter().chain(names.iter().cloned());
        let san_params = CertificateParams::new(names.collect::<Vec<_>>())?;
        let mut params = self.params(SERVER_NAME, public_key);
        params.subject_alt_names = san_params.subject_alt_names;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let issuer = Issuer::new(self.root_params(cluster, root_key), root_key);
        Ok(params.signed_by(public_key, &issuer)?.der().to_vec())
    }

    /// Issues a self-signed certificate for a session key, as PEM.
    pub fn issue_session(self, key: &SigningKey<'_>) -> Result<String, IssueError> {
        let mut params = self.params("coffer session", &key.public_key());
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        Ok(certificate_pem(params.self_signed(key)?.der()))
    }

    fn root_params(self, cluster: &str, key: &SigningKey<'_>) -> CertificateParams {
        let name = format!("{ROOT_NAME}{cluster}");
        let mut params = self.params(&name, &key.public_key());
        let start_secs = profile::root_start_secs(self.now_secs);
        let expiry_secs = self.now_secs.saturating_add(ROOT_LIFETIME_SECS);
        profile::set_serial_and_validity(&mut params, self.serial, start_secs, expiry_secs);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params
    }

    fn params(self, name: &str, public_key: &PublicKey) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.key_identifier_method = KeyIdMethod::PreSpecified(public_key.identifier());
        let begin_secs = self.now_secs.saturating_sub(BACKDATE_SECS);
        let expiry_secs = self.now_secs.saturating_add(LIFETIME_SECS);
        profile::set_serial_and_validity(&mut params, self.serial, begin_secs, expiry_secs);
        params
    }
}

#[cfg(test)]
mod tests {
    use static_assertions::assert_not_impl_any;

    use super::*;

    assert_not_impl_any!(LoginLine: Clone, std::fmt::Debug, std::fmt::Display, PartialEq);

    fn line(code: Option<TokenSecret>) -> LoginLine {
        let root = RootDigest::of(&certificate_pem(b"root"));
        LoginLine { addr: "[::1]:2376".to_owned(), root, code }
    }

    #[test]
    fn login_url_round_trips_with_and_without_code() {
        for code in [None, Some(TokenSecret::new([3; 16]))] {
            let text = line(code).to_text();
            assert_eq!(LoginLine::parse(&text).unwrap().to_text(), text);
        }
    }

    #[test]
    fn malformed_login_urls_are_rejected() {
        let text = line(Some(TokenSecret::new([3; 16]))).to_text().to_string();
        let trailing_slash = format!("{text}/");
        let bad_host = text.replace("[::1]", "a;b");
        for malformed in
            [text.strip_suffix('3').unwrap(), &trailing_slash, &bad_host, "coffer://a:1", ""]
        {
            assert!(LoginLine::parse(malformed).is_err(), "{malformed}");
        }
    }

    #[test]
    fn only_the_pinned_root_is_accepted() {
        let line = line(None);
        assert_eq!(line.find_pinned_root([&b"leaf"[..], b"root"]), Some(certificate_pem(b"root")));
        assert_eq!(line.find_pinned_root([&b"leaf"[..]]), None);
    }

    #[test]
    fn message_field_boundaries_are_unambiguous() {
        let key = KeyDigest::from_bytes([1; 32]);
        assert_ne!(message("ab", b"c", &key), message("a", b"bc", &key));
    }
}
