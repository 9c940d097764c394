//! The PKI endpoints. OpenSSL verifies what they return.

use std::fs;

use coffer_tests::needs;
use coffer_tests::vault_api::{self, Client};
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use serde_json::json;

use crate::access::people::as_root;
use crate::certs::shell::Shell;

fn csr(common_name: Option<&str>, names: &[&str]) -> String {
    let names: Vec<_> = names.iter().map(ToString::to_string).collect();
    let mut params = CertificateParams::new(names).unwrap();
    params.distinguished_name = DistinguishedName::new();
    if let Some(name) = common_name {
        params.distinguished_name.push(DnType::CommonName, name);
    }
    params
        .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
        .unwrap()
        .pem()
        .unwrap()
}

#[test]
#[ignore = "needs OpenSSL: run .ci/run"]
fn issued_certificate_verifies_until_it_is_revoked() {
    needs::programs(&["openssl"]);
    let [node] = vault_api::nodes();
    let _daemon = node.start_cluster();
    let admin = Client::admin(&node);
    let anonymous = Client::for_node(&node);
    let sh = Shell(&node);
    anonymous.get("pki/ca").assert_refused(400, "no workload CA yet");
    as_root(&node, "cert profile create web --dns .a.test --use both --max-ttl 1h");
    let request = json!({"common_name": "x.a.test", "ttl": "2160h0m0s", "format": "pem_bundle"});
    let reply = admin.post("pki/internal/issue/web", &request);
    let issued = reply.data();
    assert!(reply.json["warnings"][1].as_str().unwrap().contains("--cn first-dns"), "{reply:?}");
    assert!(reply.json["warnings"][0].as_str().unwrap().contains("maxTTL \"1h0m0s\""), "{reply:?}");
    assert_eq!(issued["issuing_ca"], anonymous.get("any/ca/pem").text());
    assert_eq!(issued["issuing_ca"], anonymous.get("pki/cert/ca").data()["certificate"]);

    let save = |name: &str, bytes: &[u8]| fs::write(sh.path(name), bytes).unwrap();
    save("bundle", issued["certificate"].as_str().unwrap().as_bytes());
    let verify = || {
        for path in ["ca", "ca_chain", "crl", "crl/pem"] {
            save(&path.replace('/', "."), &anonymous.get(&format!("pki/{path}")).body);
        }
        sh.run_ok(
            "openssl verify -CAfile ca_chain -CRLfile crl.pem -crl_check_all -purpose sslclient \
               -verify_hostname x.a.test bundle 2>&1 || true",
        )
    };
    assert_eq!(verify().trim(), "bundle: OK");
    assert_eq!(
        sh.run_ok("openssl pkey -in bundle -pubout"),
        sh.run_ok("openssl x509 -in bundle -pubkey -noout")
    );
    assert_eq!(sh.run_ok("openssl x509 -inform der -in ca").trim(), issued["issuing_ca"]);

    let serial = issued["serial_number"].as_str().unwrap();
    let revoke = |serial: &str| admin.post("pki/revoke", &json!({"serial_number": serial}));
    revoke(&serial[..29]).assert_refused(400, "not found");
    assert_eq!(revoke(serial).data(), revoke(&serial.replace(':', "-")).data());
    assert!(verify().contains("certificate revoked"));
    let crl_text = sh.run_ok("openssl crl -inform der -in crl -noout -text").to_lowercase();
    assert!(crl_text.contains(&serial.replace(':', "")), "{crl_text}");
}

#[test]
fn role_checks_every_name_wherever_it_comes_from() {
    let [node] = vault_api::nodes();
    let _daemon = node.start_cluster();
    as_root(&node, "cert profile create shop-web --dns .a.test");
    as_root(&node, "cert profile create bank --dns .b.test");
    let shop = Client::for_node(&node)
        .with_token(&vault_api::create_token_with_role(&node, "shop", "deployer", "shop-*"));
    for (endpoint, mut body, error) in [
        ("sign", json!({"csr": csr(None, &["x.a.test", "10.0.0.1"])}), "10.0.0.1 not allowed"),
        ("sign", json!({"csr": csr(Some("x.b.test"), &["x.a.test"])}), "x.b.test not allowed"),
        ("sign", json!({"csr": csr(None, &[]), "ip_sans": "10.0.0.1"}), "10.0.0.1 not allowed"),
        ("issue", json!({"alt_names": "y.a.test,b.test"}), "name b.test not allowed by this role"),
        ("issue", json!({"alt_names": "*.a.test"}), "not allowed by this role"),
        ("issue", json!({"uri_sans": "spiffe://bank"}), "uri_sans"),
        ("issue", json!({"not_after": "2100-01-01T00:00:00Z"}), "not_after"),
        ("issue", json!({"key_type": "rsa"}), "send a CSR"),
    ] {
        body["common_name"] = json!("x.a.test");
        shop.post(&format!("pki/{endpoint}/shop-web"), &body).assert_refused(400, error);
    }
    let request = json!({"csr": csr(None, &["x.a.test"]), "common_name": "x.b.test", "ttl": 3600});
    let warnings = shop.post("pki/sign/shop-web", &request).expect(200)["warnings"].take();
    assert_eq!(warnings, json!(["the CSR's names were used instead of those in the request"]));
    assert!(!as_root(&node, "cert ls").contains("b.test"));
    shop.post("pki/sign/shop-db", &request).assert_refused(400, "unknown role: shop-db");
    shop.post("pki/sign/bank", &request).assert_refused(403, "permission denied");

    let request = json!({"common_name": "x.b.test", "key_type": "ed25519", "format": "der"});
    let bank_cert = Client::socket(&node).post("pki/issue/bank", &request).data();
    let key = data_encoding::BASE64.decode(bank_cert["private_key"].as_str().unwrap().as_bytes());
    assert!(KeyPair::try_from(key.unwrap()).unwrap().is_compatible(&rcgen::PKCS_ED25519));
    let serial = json!({"serial_number": bank_cert["serial_number"]});
    shop.post("pki/revoke", &serial).assert_refused(400, "not found");
}
