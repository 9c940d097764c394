//! Tests expiry warnings for secrets, and for certificates stored in them. The tests choose the
//! dates, so they do not need to shift a clock.

use std::time::Duration;

use coffer_tests::cluster::nodes;
use rcgen::{CertificateParams, KeyPair};

use super::{form_cluster, wait_for_warning, wait_until_cleared};
use crate::access::people::as_root;

const DAY: Duration = Duration::from_hours(24);

/// Returns a PEM key followed by a one-year server certificate that expires after `remaining`.
fn certificate_expiring_in(remaining: Duration) -> String {
    let now = Duration::from_secs(coffer_os::clock::now().secs());
    let to_time = |since_epoch: Duration| rcgen::date_time_ymd(1970, 1, 1) + since_epoch;
    let mut params = CertificateParams::default();
    (params.not_before, params.not_after) =
        (to_time(now + remaining - 365 * DAY), to_time(now + remaining));
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    key.serialize_pem() + &params.self_signed(&key).unwrap().pem()
}

#[test]
#[ignore = "slow: run .ci/run"]
fn expiring_stored_certificate_is_reported_until_replaced() {
    const TEXT: &str = "certificates in secrets or configs expire soon or have expired";
    let nodes = nodes::<3>();
    let managers = form_cluster(&nodes, &[]);
    let watched = [&managers[0], &managers[1], &managers[2]];
    nodes[0].create_secret("web-tls", certificate_expiring_in(20 * DAY).as_bytes());
    nodes[0].create_secret("api-tls", certificate_expiring_in(100 * DAY).as_bytes());

    // Without the key before it, a certificate gives its secret a date, which has its own warning.
    let bundle = certificate_expiring_in(DAY);
    let certificate = &bundle[bundle.find("-----BEGIN CERTIFICATE").unwrap()..];
    nodes[0].create_secret("dated", certificate.as_bytes());

    wait_for_warning(TEXT, &watched);
    let output = nodes[1].coffer(&["status"]).stdout;
    assert!(output.contains("secret web-tls on ") && !output.contains("api-tls"), "{output}");
    assert!(output.contains("dated on ") && !output.contains("secret dated"), "{output}");

    let rotate_args = ["secret", "rotate", "web-tls", "-"];
    nodes[1]
        .coffer_with_input(&rotate_args, certificate_expiring_in(300 * DAY).as_bytes())
        .assert_ok();
    wait_until_cleared(TEXT, &watched);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn secret_expiry_is_reported_until_rotated() {
    const TEXTS: [&str; 2] = ["these secrets expire soon", "these secrets have expired"];
    let nodes = nodes::<2>();
    let managers = form_cluster(&nodes, &[]);
    let watched = [&managers[0], &managers[1]];
    as_root(&nodes[0], "secret create --generate --expires 3d key");
    wait_for_warning(TEXTS[0], &watched);
    as_root(&nodes[1], "secret update --expires 1s key");
    wait_for_warning(TEXTS[1], &watched);
    as_root(&nodes[1], "secret rotate --generate --expires 90d key");
    for text in TEXTS {
        wait_until_cleared(text, &watched);
    }
}
