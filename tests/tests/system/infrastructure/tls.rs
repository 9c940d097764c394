//! OpenSSL's view of the versions, ciphers and key exchanges on Coffer's ports.

use coffer_tests::wait_until;

use super::{CLIENT, Network};
use crate::access::people::api_addr;

const POST_QUANTUM: &str = "Negotiated TLS1.3 group: X25519MLKEM768";

/// Attempts a handshake, and asserts that OpenSSL's summary or error contains `expected`.
#[track_caller]
fn assert_handshake(network: &Network, addr: &str, flags: &str, expected: &str) {
    let run = network.run(CLIENT, &format!("openssl s_client -brief -connect {addr} {flags}"));
    assert!(run.stderr.contains(expected), "{addr} {flags}: expected {expected:?}: {run:?}");
}

#[test]
#[ignore = "needs OpenSSL 4: run .ci/interop infrastructure"]
fn openssl_negotiates_a_post_quantum_key_exchange() {
    let network = Network::new(1, &["openssl"]);
    let manager = network.manager(0);
    let _daemon = manager.start_cluster();
    network.prepare(&manager);
    let api_port = api_addr(&manager);
    for addr in [api_port.as_str(), manager.address().unwrap()] {
        assert_handshake(&network, addr, "", POST_QUANTUM);
        assert_handshake(&network, addr, "-groups X25519", "Peer Temp Key: X25519,");
        assert_handshake(&network, addr, "-groups X25519:X25519MLKEM768", POST_QUANTUM);
    }
    // P-384 is slow, so it is only the last resort.
    assert_handshake(&network, &api_port, "-groups P-384:X25519", "Peer Temp Key: X25519,");
    assert_handshake(&network, &api_port, "-groups P-384", "Peer Temp Key: ECDH, secp384r1");
}

#[test]
#[ignore = "needs OpenSSL 4: run .ci/interop infrastructure"]
fn tls12_needs_aead_and_can_be_turned_off() {
    let network = Network::new(1, &["openssl"]);
    let manager = network.manager(0);
    let daemon = manager.start_cluster();
    network.prepare(&manager);
    let api_port = api_addr(&manager);
    for cipher in ["AES128-GCM-SHA256", "AES256-GCM-SHA384", "CHACHA20-POLY1305"] {
        let flags = format!("-tls1_2 -cipher ECDHE-ECDSA-{cipher}");
        assert_handshake(&network, &api_port, &flags, "Protocol version: TLSv1.2");
    }
    for ciphers in ["ALL:!AESGCM:!CHACHA20", "ALL:!ECDHE"] {
        let flags = format!("-tls1_2 -cipher '{ciphers}:@SECLEVEL=0'");
        assert_handshake(&network, &api_port, &flags, "alert handshake failure");
    }
    wait_until("the failure is logged", || daemon.log().contains("a handshake failed"));
    assert_handshake(&network, manager.address().unwrap(), "-tls1_2", "alert protocol version");

    manager.coffer(&["cluster", "update", "--min-tls", "1.3"]).assert_success();
    assert_handshake(&network, &api_port, "-tls1_2", "alert protocol version");
    assert_handshake(&network, &api_port, "", "Protocol version: TLSv1.3");
}
