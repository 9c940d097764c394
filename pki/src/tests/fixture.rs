//! Test fixtures for root certificates, and for valid and forged node certificates.

use rcgen::{CertificateParams, Issuer};
use ring::digest;
use ring::rand::SystemRandom;

use crate::certificate::Certificate;
use crate::cross::{self, CrossPlan, cross_sign};
use crate::key::{KeyDocument, SigningKey};
use crate::leaf::{self, LeafPlan, Role};
use crate::pem::{self, pem_to_der};
use crate::public::PublicKey;
use crate::root::{RootPlan, SERIAL_BYTES, issue_root};

pub(crate) const CLUSTER: &str = "0123456789abcdefghijklmno";
pub(crate) const NODE: &str = "n0de56789abcdefghijklmnop";
/// The root's creation time, in January 2027.
pub(crate) const NOW: u64 = 1_800_000_000;
pub(crate) const HOUR: u64 = 3_600;
pub(crate) const DAY: u64 = 24 * HOUR;
/// The start of the root's validity.
pub(crate) const ROOT_START: u64 = crate::validity::CLOCK_EARLIEST_SECS;
/// The root's expiry time.
pub(crate) const ROOT_END: u64 = NOW + 3_650 * DAY;

/// A test-only PKCS #8 key, in hexadecimal.
pub(crate) const KEY: &str = concat!(
    "308187020100301306072a8648ce3d020106082a8648ce3d030107046d306b0201010420d840e20e",
    "04b5ac537c2d893fcdbb387a950defb7a39820631ffdd352e953962ca14403420004a469250f5d24",
    "9b8ecc0cdc0121a321e613ff1358b5854ce15e7759dd4fa312defb94582161a992dc9e163cc92614",
    "d9b5e2d593a5a7259bd9f05d8858b9aa511e",
);

pub(crate) fn decode_hex(hex: &str) -> Vec<u8> {
    let pairs = hex.as_bytes().chunks(2).map(|pair| std::str::from_utf8(pair).unwrap());
    pairs.map(|pair| u8::from_str_radix(pair, 16).unwrap()).collect()
}

/// Generates a key with a `'static` lifetime.
pub(crate) fn new_key() -> SigningKey<'static> {
    let random: &'static SystemRandom = Box::leak(Box::new(SystemRandom::new()));
    let document = KeyDocument::generate(random).unwrap();
    SigningKey::parse(document.expose(), random).unwrap()
}

/// A root certificate and its key.
pub(crate) struct Root {
    pub(crate) pem: String,
    pub(crate) key: SigningKey<'static>,
}

impl Root {
    pub(crate) fn new() -> Self {
        let key = new_key();
        Self { pem: root_at(&key, NOW), key }
    }

    /// Creates a root with the given generation.
    pub(crate) fn with_generation(generation: u32, now_secs: u64) -> Self {
        let key = new_key();
        let serial = [9; SERIAL_BYTES];
        let plan = RootPlan { cluster: CLUSTER, generation, now_secs, serial };
        Self { pem: issue_root(&plan, &key).unwrap(), key }
    }

    /// Returns a root certificate with the same name but a different key.
    pub(crate) fn forged_twin(&self) -> String {
        let root = single_der(&self.pem);
        let params = cross::params_from_root(&Certificate::read(&root).unwrap()).unwrap();
        params.self_signed(&new_key()).unwrap().pem()
    }

    /// Returns this root cross-signed by `issuer`, as DER.
    pub(crate) fn cross_signed_by(&self, issuer: &Self, now_secs: u64) -> Vec<u8> {
        let subject_pem = &self.pem;
        let issuer_pem = &issuer.pem;
        let plan = CrossPlan { subject_pem, issuer_pem, now_secs, serial: [5; SERIAL_BYTES] };
        single_der(&cross_sign(&plan, &issuer.key).unwrap())
    }

    /// Issues a valid node certificate.
    pub(crate) fn leaf(&self, plan: &LeafPlan<'_>, public_key: &PublicKey) -> Vec<u8> {
        single_der(&leaf::issue_leaf(plan, public_key, &self.pem, &self.key).unwrap())
    }

    /// Issues a manager certificate with `change` applied.
    pub(crate) fn forge(&self, change: impl FnOnce(&mut CertificateParams)) -> Vec<u8> {
        let public_key = new_key().public_key();
        let mut params = leaf::params(&plan(Role::Manager), &public_key, NOW + DAY).unwrap();
        change(&mut params);
        self.sign(&params, &public_key)
    }

    pub(crate) fn sign(
        &self,
        params: &CertificateParams,
        public_key: &impl rcgen::PublicKeyData,
    ) -> Vec<u8> {
        let root = single_der(&self.pem);
        let issuer = Issuer::from_ca_cert_der(&root.as_slice().into(), &self.key).unwrap();
        params.signed_by(public_key, &issuer).unwrap().der().to_vec()
    }
}

/// Issues a root certificate for `key` at the given time.
pub(crate) fn root_at(key: &SigningKey<'_>, now_secs: u64) -> String {
    let plan = RootPlan { cluster: CLUSTER, generation: 1, now_secs, serial: [9; SERIAL_BYTES] };
    issue_root(&plan, key).unwrap()
}

/// Returns the certificate plan that most tests use.
pub(crate) fn plan(role: Role) -> LeafPlan<'static> {
    LeafPlan {
        cluster: CLUSTER,
        node: NODE,
        role,
        now_secs: NOW,
        lifetime_secs: DAY,
        serial: [7; SERIAL_BYTES],
    }
}

/// Decodes PEM text that holds exactly one certificate.
pub(crate) fn single_der(pem: &str) -> Vec<u8> {
    let mut certificates = pem_to_der(pem).unwrap();
    assert_eq!(certificates.len(), 1, "{pem}");
    certificates.remove(0)
}

/// Encodes a certificate as PEM.
pub(crate) fn to_pem(der: &[u8]) -> String {
    pem::format(pem::CERTIFICATE, der)
}

/// Returns the length and digest of a certificate's signed part, which excludes the randomized
/// signature.
pub(crate) fn signed_part_digest(pem: &str) -> (usize, String) {
    let der = single_der(pem);
    let certificate = Certificate::read(&der).unwrap();
    let signed = certificate.parsed.tbs_certificate.as_ref();
    let digest = digest::digest(&digest::SHA256, signed);
    let hex = digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>();
    (signed.len(), hex.concat())
}
