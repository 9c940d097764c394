//! The certificate timeline.

use coffer_tests::console::Console;
use coffer_tests::wait::wait_until;
use rcgen::{CertificateParams, KeyPair, date_time_ymd};

use super::access::assert_shows;
use crate::access::people::{Person, as_root, serving_nodes};

fn certificate_expiring_in_year(year: i32) -> String {
    let mut params = CertificateParams::default();
    params.not_after = date_time_ymd(year, 1, 2);
    params
        .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
        .unwrap()
        .pem()
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn timeline_orders_visible_certificates_by_expiry() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    node.create_secret("bank-tls", certificate_expiring_in_year(2020).as_bytes());
    node.create_secret("shop-tls", certificate_expiring_in_year(2200).as_bytes());
    let dir = node.scratch().path("tls");
    as_root(&node, &format!("cert issue -o {} --ttl 20d --service bank-mail", dir.display()));
    for name in ["bank-a", "bank-b", "bank-c", "shop-web"] {
        as_root(&node, &format!("service create -d --name {name} --cert tls -- sleep 1000"));
    }
    let expiry = || as_root(&node, "secret inspect --pretty shop-tls");
    wait_until("the stored certificate to be found", || expiry().contains("expires 2200-01-02"));
    let console = Console::start(&node);
    wait_until("all certificates to be listed", || {
        console.get("certificates").text().contains("Stored 2 Issued 1 Services 4")
    });
    let order = [
        "Expired bank-tls",
        "coffer secret rotate bank-tls FILE",
        "4 service certificates",
        "Within 30 days bank-mail",
        "Node",
        "Workload signing CA",
        "Cluster root",
        "shop-tls",
    ];
    assert_shows(&console, "certificates", &order);
    assert_shows(&console, "certificates?show=service", &["service bank-b", "Renews itself"]);
    assert!(!assert_shows(&console, "certificates?show=attention", &["bank-tls"]).contains("shop"));
    assert!(!assert_shows(&console, "certificates?offset=1", &["shop-tls"]).contains("bank-tls"));
    assert!(console.get("secret?name=shop-tls").body.contains("2200-01-02"));
    assert_eq!(console.get("certificates?show=other").status, 400);

    let ann = Person::new("ann").invited(&node, "--role reader --names shop-*");
    let team = Console::run(ann.coffer_command("console"));
    assert_shows(&team, "certificates", &["All 1 ", "shop-tls", "see: cluster, node, cert"]);
    as_root(&node, "access grant -y ann developer shop-*");
    assert!(!assert_shows(&team, "certificates", &["shop-web", "shop-tls"]).contains("bank-"));

    as_root(&node, "secret rotate --generate shop-tls");
    assert!(!expiry().contains("2200-01-02"), "the expiry belongs to the previous version");
}
