//! The algorithms of every TLS connection: those of `ring`, and a post-quantum key exchange.
//!
//! All of `ring`'s cipher suites, including those for TLS 1.2, have forward secrecy and are AEADs.

mod hybrid;

use std::sync::Arc;

use rustls::SupportedProtocolVersion;
use rustls::crypto::{CryptoProvider, ring};
use rustls::version::{TLS12, TLS13};

use hybrid::X25519MlKem768;

/// Returns a provider that prefers X25519MLKEM768, and also works with peers that lack it.
pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = classical_provider();
    provider.kx_groups.insert(0, &X25519MlKem768);
    Arc::new(provider)
}

/// Returns a provider that requires X25519MLKEM768, and therefore TLS 1.3.
pub fn post_quantum_provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider { kx_groups: vec![&X25519MlKem768], ..classical_provider() })
}

/// Returns `ring`'s own algorithms, without the post-quantum key exchange.
#[expect(deprecated, reason = "it lacks a post-quantum key exchange, which this crate adds")]
pub fn classical_provider() -> CryptoProvider {
    ring::default_provider()
}

/// Returns the protocol versions for a connection with another vendor's program.
pub fn versions(allows_tls12: bool) -> &'static [&'static SupportedProtocolVersion] {
    static BOTH: [&SupportedProtocolVersion; 2] = [&TLS13, &TLS12];
    if allows_tls12 { &BOTH } else { &BOTH[..1] }
}
