//! Measures what X25519MLKEM768 adds to a TLS handshake, in memory and on one thread.
//!
//!     cargo run --release -p coffer-ciphers --example handshake

use std::error::Error;
use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::version::TLS13;
use rustls::{
    ClientConfig, ClientConnection, Connection, RootCertStore, ServerConfig, ServerConnection,
};

const HANDSHAKES: u32 = 2_000;
const ROUNDS: usize = 3;

/// The time that each side takes, and the bytes that they exchange.
#[derive(Default)]
struct Cost {
    client: Duration,
    server: Duration,
    bytes: usize,
}

fn main() -> Result<(), Box<dyn Error>> {
    for _ in 0..ROUNDS {
        for (name, provider) in [
            ("X25519", Arc::new(coffer_ciphers::classical_provider())),
            ("X25519MLKEM768", coffer_ciphers::post_quantum_provider()),
        ] {
            let Cost { client, server, bytes } = measure(provider)?;
            let [client, server] = [client, server].map(|time| (time / HANDSHAKES).as_micros());
            writeln!(
                io::stdout(),
                "{name:15} client {client} us, server {server} us, {bytes} bytes"
            )?;
        }
    }
    Ok(())
}

fn measure(provider: Arc<CryptoProvider>) -> Result<Cost, Box<dyn Error>> {
    let identity = rcgen::generate_simple_self_signed(["server".to_owned()])?;
    let mut roots = RootCertStore::empty();
    roots.add(identity.cert.der().clone())?;
    let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
    let mut server_config = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&TLS13])?
        .with_no_client_auth()
        .with_single_cert(vec![identity.cert.der().clone()], key.into())?;
    server_config.send_tls13_tickets = 0;
    let mut client_config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(roots)
        .with_no_client_auth();
    client_config.resumption = Resumption::disabled();
    let server_config = Arc::new(server_config);
    let client_config = Arc::new(client_config);
    let mut cost = Cost::default();
    for _ in 0..HANDSHAKES {
        let start = Instant::now();
        let mut client: Connection =
            ClientConnection::new(Arc::clone(&client_config), "server".try_into()?)?.into();
        cost.client += start.elapsed();
        let mut server: Connection = ServerConnection::new(Arc::clone(&server_config))?.into();
        cost.bytes = 0;
        while server.is_handshaking() {
            cost.bytes += deliver(&mut client, &mut server, &mut cost.server)?;
            cost.bytes += deliver(&mut server, &mut client, &mut cost.client)?;
        }
    }
    Ok(cost)
}

/// Moves pending messages, adds the time that `to` takes for them, and returns their size.
fn deliver(
    from: &mut Connection,
    to: &mut Connection,
    time: &mut Duration,
) -> Result<usize, Box<dyn Error>> {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes)?;
    }
    let start = Instant::now();
    let mut rest = bytes.as_slice();
    while !rest.is_empty() {
        to.read_tls(&mut rest)?;
        to.process_new_packets()?;
    }
    *time += start.elapsed();
    Ok(bytes.len())
}
