//! Measures issuing a certificate from a CSR, compared with one raw verification and one raw
//! signature.

use std::hint::black_box;
use std::time::{Duration, Instant};

use coffer_pki::csr;
use coffer_pki::key::{KeyDocument, SigningKey};
use coffer_pki::leaf::{LeafPlan, Role, issue_leaf};
use coffer_pki::root::{RootPlan, issue_root};
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair,
    UnparsedPublicKey,
};

use crate::Failure;

const CLUSTER: &str = "0123456789abcdefghijklmno";
const NODE: &str = "n0de56789abcdefghijklmnop";
const NOW_SECS: u64 = 1_800_000_000;
/// The approximate size of a certificate's signed part.
const SIGNED_BYTES: usize = 500;

/// Signing rates, in operations per second.
pub struct SigningRates {
    pub certificates: f64,
    /// The rate when the root key is parsed again for each certificate, as a manager does.
    pub opened: f64,
    pub bare: f64,
}

pub fn measure(duration: Duration) -> Result<SigningRates, Failure> {
    let random = SystemRandom::new();
    let root_document = KeyDocument::generate(&random)?;
    let root_key = SigningKey::parse(root_document.expose(), &random)?;
    let plan = RootPlan { cluster: CLUSTER, generation: 1, now_secs: NOW_SECS, serial: [9; 20] };
    let root = issue_root(&plan, &root_key)?;
    let node_key = KeyDocument::generate(&random)?;
    let request = csr::create(&SigningKey::parse(node_key.expose(), &random)?)?;
    let plan = LeafPlan {
        cluster: CLUSTER,
        node: NODE,
        role: Role::Worker,
        now_secs: NOW_SECS,
        lifetime_secs: 90 * 24 * 3_600,
        serial: [5; 20],
    };
    let certificates = rate(duration, || {
        let public_key = csr::read(black_box(request.as_bytes()))?;
        black_box(issue_leaf(&plan, &public_key, &root, &root_key)?);
        Ok(())
    })?;
    let opened = rate(duration, || {
        let public_key = csr::read(black_box(request.as_bytes()))?;
        let key = SigningKey::parse(root_document.expose(), &random)?;
        black_box(issue_leaf(&plan, &public_key, &root, &key)?);
        Ok(())
    })?;
    let pair =
        EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, node_key.expose(), &random)
            .map_err(|error| error.to_string())?;
    let message = [7; SIGNED_BYTES];
    let signature = pair.sign(&random, &message).map_err(|error| error.to_string())?;
    let public_key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, pair.public_key().as_ref());
    let bare = rate(duration, || {
        public_key
            .verify(black_box(&message), signature.as_ref())
            .map_err(|error| error.to_string())?;
        black_box(pair.sign(&random, black_box(&message)).map_err(|error| error.to_string())?);
        Ok(())
    })?;
    Ok(SigningRates { certificates, opened, bare })
}

fn rate(
    duration: Duration,
    mut operation: impl FnMut() -> Result<(), Failure>,
) -> Result<f64, Failure> {
    let start = Instant::now();
    let mut count = 0_u32;
    while start.elapsed() < duration {
        operation()?;
        count += 1;
    }
    Ok(f64::from(count) / start.elapsed().as_secs_f64())
}
