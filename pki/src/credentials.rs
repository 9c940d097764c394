//! A node's private key and certificates.

use zeroize::Zeroizing;

/// The key and certificates that identify a node, and the roots that it trusts.
pub struct Credentials {
    /// The node's certificate and its chain, in PEM.
    pub chain: String,
    /// The node's private key, as PKCS #8 DER.
    pub key: Zeroizing<Vec<u8>>,
    /// The root bundle in PEM.
    pub roots: String,
}
