//! How people log in: the line of an invitation, what their SSH key signs, and the certificates of both ends.
//!
//! Managers prove themselves by the API root, which signs nothing else. A session's certificate is signed by its own key: only
//! the key counts.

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

/// Every manager's API certificate has this name, so that `coffer` needs none of its addresses in it.
pub const SERVER_NAME: &str = "coffer-api";
/// Keeps a signature for a login from being taken for any other: `ssh-keygen -Y sign -n`.
pub const SSH_NAMESPACE: &str = "coffer-login";

const SCHEME: &str = "coffer://";
/// The cluster's ID follows.
const ROOT_NAME: &str = "Coffer API Root ";
const ROOT_LIFETIME_SECS: u64 = 20 * 365 * 24 * 3_600;
/// Of a manager's certificate and of a session's. Managers make theirs anew long before, and a session ends by its record.
pub const LIFETIME_SECS: u64 = 7 * 24 * 3_600;

/// What `coffer login` is given: `coffer://HOST:PORT/ROOT`, and `/CODE` behind it in an invitation.
pub struct LoginLine {
    pub addr: String,
    pub root: RootDigest,
    pub code: Option<TokenSecret>,
}

/// Text that is no such line. It is not repeated: it may hold a code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected the whole line that 'coffer access invite' printed, as in coffer://HOST:PORT/DIGEST/CODE"
)]
pub struct LoginLineError;

impl LoginLine {
    /// The line as it is shown and typed.
    pub fn to_text(&self) -> Zeroizing<String> {
        let root = base36::format(self.root.bytes(), DIGEST_DIGITS);
        let code = self.code.as_ref().map(code_text).unwrap_or_default();
        let slash = if code.is_empty() { "" } else { "/" };
        Zeroizing::new([SCHEME, &self.addr, "/", &root, slash, &code].concat())
    }

    /// Takes a line's exact text.
    pub fn parse(text: &str) -> Result<Self, LoginLineError> {
        let mut parts = text.strip_prefix(SCHEME).ok_or(LoginLineError)?.splitn(3, '/');
        let addr = parts.next().filter(|addr| is_addr(addr)).ok_or(LoginLineError)?;
        let root = parts.next().filter(|root| root.len() == DIGEST_DIGITS);
        let root = root.and_then(base36::parse).map(RootDigest).ok_or(LoginLineError)?;
        let code = parts.next().map(|code| parse_code(code).ok_or(LoginLineError)).transpose()?;
        Ok(Self { addr: addr.to_owned(), root, code })
    }

    /// A certificate that a manager showed, in PEM, if it is the root that this line names.
    pub fn root_among<'a>(&self, shown: impl IntoIterator<Item = &'a [u8]>) -> Option<String> {
        let mut shown = shown.into_iter().map(certificate_pem);
        shown.find(|pem| RootDigest::of(pem) == self.root)
    }
}

/// Whether text is `HOST:PORT`, and nothing that a shell would read otherwise than it is meant.
pub fn is_addr(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
    text.rsplit_once(':').is_some_and(|(host, port)| {
        (1..=255).contains(&host.len()) && host.bytes().all(is_plain) && port.parse::<u16>().is_ok()
    })
}

/// An invitation's code, as it stands in the line and is sent.
pub fn code_text(code: &TokenSecret) -> Zeroizing<String> {
    Zeroizing::new(base36::format(code.expose(), SECRET_DIGITS))
}

/// Reads an invitation's code.
pub fn parse_code(text: &str) -> Option<TokenSecret> {
    base36::parse(text).filter(|_| text.len() == SECRET_DIGITS).map(TokenSecret::new)
}

/// What an SSH key signs: this key is to be a session in this cluster. The client puts it together itself, so that no server can
/// have another key signed for.
pub fn message(cluster: &str, challenge: &[u8], session: &KeyDigest) -> Vec<u8> {
    let parts = [b"coffer login v1", cluster.as_bytes(), challenge, session.bytes()];
    parts.into_iter().flat_map(ssh::with_length).collect()
}

/// Returns the audience of a JWT that the client asks for by itself.
///
/// It names the root that the client has pinned. A cluster's ID would not do, because a hostile
/// cluster could claim another's ID, and use the JWT there.
pub fn audience(root: &RootDigest) -> String {
    format!("coffer:root-{}", base36::format(root.bytes(), DIGEST_DIGITS))
}

/// One certificate in PEM.
pub fn certificate_pem(der: &[u8]) -> String {
    pem::format(CERTIFICATE, der)
}

/// When a certificate is made, and random bytes for its number.
#[derive(Clone, Copy)]
pub struct Issuing {
    /// Seconds since 1970.
    pub now_secs: u64,
    pub serial: [u8; SERIAL_BYTES],
}

/// A certificate that could not be made.
#[derive(Debug, thiserror::Error)]
#[error("certificate cannot be made")]
pub struct IssueError(#[from] rcgen::Error);

impl Issuing {
    /// The API root of a cluster, in PEM.
    pub fn api_root(self, cluster: &str, key: &SigningKey<'_>) -> Result<String, IssueError> {
        let made = self.root_params(cluster, key).self_signed(key)?;
        Ok(certificate_pem(made.der()))
    }

    /// A manager's certificate for host names and addresses, in DER.
    pub fn server(
        self,
        names: &[String],
        public: &PublicKey,
        cluster: &str,
        root_key: &SigningKey<'_>,
    ) -> Result<Vec<u8>, IssueError> {
        let names = [SERVER_NAME.to_owned()].into_iter().chain(names.iter().cloned());
        let named = CertificateParams::new(names.collect::<Vec<_>>())?;
        let mut params = self.params(SERVER_NAME, public, LIFETIME_SECS);
        params.subject_alt_names = named.subject_alt_names;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let issuer = Issuer::new(self.root_params(cluster, root_key), root_key);
        Ok(params.signed_by(public, &issuer)?.der().to_vec())
    }

    /// The certificate that a session's key is shown in, in PEM.
    pub fn session(self, key: &SigningKey<'_>) -> Result<String, IssueError> {
        let mut params = self.params("coffer session", &key.public_key(), LIFETIME_SECS);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        Ok(certificate_pem(params.self_signed(key)?.der()))
    }

    fn root_params(self, cluster: &str, key: &SigningKey<'_>) -> CertificateParams {
        let name = format!("{ROOT_NAME}{cluster}");
        let mut params = self.params(&name, &key.public_key(), ROOT_LIFETIME_SECS);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params
    }

    fn params(self, name: &str, public: &PublicKey, lifetime_secs: u64) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.key_identifier_method = KeyIdMethod::PreSpecified(public.identifier());
        let begin_secs = self.now_secs.saturating_sub(BACKDATE_SECS);
        let end_secs = self.now_secs.saturating_add(lifetime_secs);
        profile::number_and_date(&mut params, self.serial, begin_secs, end_secs);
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
    fn a_line_reads_as_it_was_written_with_and_without_a_code() {
        for code in [None, Some(TokenSecret::new([3; 16]))] {
            let text = line(code).to_text();
            assert_eq!(LoginLine::parse(&text).unwrap().to_text(), text);
        }
    }

    #[test]
    fn a_line_that_is_cut_or_has_more_is_refused() {
        let text = line(Some(TokenSecret::new([3; 16]))).to_text().to_string();
        let (more, other) = (format!("{text}/"), text.replace("[::1]", "a;b"));
        for wrong in [text.strip_suffix('3').unwrap(), &more, &other, "coffer://a:1", ""] {
            assert!(LoginLine::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_the_root_that_a_line_names_is_taken() {
        let line = line(None);
        assert_eq!(line.root_among([&b"leaf"[..], b"root"]), Some(certificate_pem(b"root")));
        assert_eq!(line.root_among([&b"leaf"[..]]), None);
    }

    #[test]
    fn no_part_of_a_message_can_move_into_another() {
        let key = KeyDigest::from_bytes([1; 32]);
        assert_ne!(message("ab", b"c", &key), message("a", b"bc", &key));
    }
}
