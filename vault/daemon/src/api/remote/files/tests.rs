//! Tests replacing the TLS files one at a time, by various methods.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coffer_os::clock;
use coffer_pki::Credentials;
use coffer_testkit::TestDir;

use super::*;

/// Replaces a file by renaming a new one over it, as editors and scripts do.
fn replace_file(dir: &TestDir, name: &str, text: &str) {
    let temp_path = dir.path().join("draft");
    fs::write(&temp_path, text).unwrap();
    fs::rename(temp_path, dir.path().join(name)).unwrap();
}

fn key_pem(credentials: &Credentials) -> String {
    let text = STANDARD.encode(credentials.key.as_slice());
    format!("-----BEGIN PRIVATE KEY-----\n{text}\n-----END PRIVATE KEY-----\n")
}

fn key_of(credentials: &Credentials) -> coffer_pki::public::KeyDigest {
    let chain = coffer_pki::identity::pem_to_der(&credentials.chain).unwrap();
    ClientCertificate::read(&chain[0]).unwrap().key
}

#[test]
fn ca_reloads_immediately_and_certificate_waits_for_key() {
    let dir = coffer_testkit::temp_dir();
    let now_secs = clock::now().secs();
    let old = coffer_testkit::credentials("old");
    let new = coffer_testkit::credentials("new");
    let [ca, certificate, key] = ["ca", "cert", "key"].map(|name| dir.path().join(name));
    for (name, text) in [("ca", &old.roots), ("cert", &old.chain), ("key", &key_pem(&old))] {
        replace_file(&dir, name, text);
    }
    let paths = TlsFiles { ca, certificate, key };
    let (mut files, loaded) = TlsReloader::open(paths.clone(), now_secs).unwrap();
    assert!(loaded.trust.is_some() && loaded.problem.is_none());
    let mut reload = || {
        let loaded = files.reload_if_changed(now_secs).expect("a file has changed");
        (
            loaded.trust.is_some(),
            loaded.problem.is_none(),
            ClientCertificate::read(&files.pair().cert[0]).unwrap().key,
        )
    };
    // A certificate without its key is not used, and does not lock clients out.
    replace_file(&dir, "cert", &new.chain);
    assert_eq!(reload(), (true, false, key_of(&old)));
    replace_file(&dir, "key", &key_pem(&new));
    assert_eq!(reload(), (true, true, key_of(&new)));
    // All clients are rejected while the CA is missing, and accepted again once it is back.
    fs::remove_file(dir.path().join("ca")).unwrap();
    assert_eq!(reload(), (false, false, key_of(&new)));
    replace_file(&dir, "other-ca", &new.roots);
    std::os::unix::fs::symlink("other-ca", dir.path().join("ca")).unwrap();
    assert_eq!(reload(), (true, true, key_of(&new)));
    replace_file(&dir, "other-ca", "-----BEGIN CERTIFICATE-----\nhalf of");
    assert_eq!(reload(), (false, false, key_of(&new)));
    assert!(TlsReloader::open(paths, now_secs).is_err(), "an invalid CA is an error at startup");
}

#[test]
fn ca_rejects_all_clients_while_it_is_expired() {
    let dir = coffer_testkit::temp_dir();
    let now_secs = clock::now().secs();
    let credentials = coffer_testkit::credentials("own");
    let [ca, certificate, key] = ["ca", "cert", "key"].map(|name| dir.path().join(name));
    for (name, text) in
        [("ca", &credentials.roots), ("cert", &credentials.chain), ("key", &key_pem(&credentials))]
    {
        replace_file(&dir, name, text);
    }
    let paths = TlsFiles { ca, certificate, key };
    let (mut files, _) = TlsReloader::open(paths.clone(), now_secs).unwrap();
    let expiry_secs = files.ca_expiry_secs;
    assert!(files.reload_if_changed(expiry_secs).is_none_or(|loaded| loaded.trust.is_some()));
    assert!(files.reload_if_changed(expiry_secs + 1).unwrap().trust.is_none());
    // The clock is corrected.
    assert!(files.reload_if_changed(now_secs).unwrap().trust.is_some());
    // The daemon still starts, because its tasks do not need the CA.
    let (_, loaded) = TlsReloader::open(paths, expiry_secs + 1).unwrap();
    assert!(loaded.trust.is_none());
}
