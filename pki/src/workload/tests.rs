//! Fixtures for the tests of workload certificates.

mod imports;
mod names;
mod requests;
mod signing;

use std::sync::LazyLock;

use ring::rand::SystemRandom;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;

use super::*;
use crate::tests::fixture::{CLUSTER, DAY, HOUR, NOW, single_der};

static_assertions::assert_not_impl_any!(NewKey: std::fmt::Debug, Clone, PartialEq);
static_assertions::assert_not_impl_any!(NewCa: std::fmt::Debug, Clone, PartialEq);
static_assertions::assert_not_impl_any!(Signer<'_>: std::fmt::Debug, Clone, PartialEq);

fn random() -> &'static SystemRandom {
    static RANDOM: LazyLock<SystemRandom> = LazyLock::new(SystemRandom::new);
    &RANDOM
}

fn ca_plan() -> CaPlan<'static> {
    CaPlan { cluster: CLUSTER, now_secs: NOW, serial: Serial::from_random([9; 20]) }
}

fn new_root() -> (NewCa, Signer<'static>) {
    let root = create_root(&ca_plan(), random()).unwrap();
    let signer = Signer::new(&root.certificate, root.key.expose(), random()).unwrap();
    (root, signer)
}

fn new_signer() -> Signer<'static> {
    let (root, signer) = new_root();
    let ca = signer.create_signing_ca(&ca_plan()).unwrap();
    Signer::new(&(ca.certificate + &root.certificate), ca.key.expose(), random()).unwrap()
}

fn new_key() -> SubjectKey {
    NewKey::generate(KeyType::P256, random()).unwrap().public
}

/// Returns a plan for a server certificate with these space-separated names.
fn plan(names: &str) -> LeafPlan<'static> {
    let names: Vec<_> = names.split_whitespace().map(|name| Name::parse(name).unwrap()).collect();
    LeafPlan {
        serial: Serial::from_random([0xff; 20]),
        now_secs: NOW,
        ttl_secs: DAY,
        names: names.leak(),
        uri: None,
        common_name: None,
        usage: Usage::Server,
    }
}

fn parse_certificate(pem: &str) -> X509Certificate<'static> {
    X509Certificate::from_der(single_der(pem).leak()).unwrap().1
}
