//! Files that are replaced one after the other, by any means.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coffer_os::clock;
use coffer_pki::Credentials;
use coffer_testkit::TestFolder;

use super::*;

/// As editors and scripts do it, and never the same file again.
fn put(folder: &TestFolder, name: &str, text: &str) {
    let draft = folder.path().join("draft");
    fs::write(&draft, text).unwrap();
    fs::rename(draft, folder.path().join(name)).unwrap();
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
fn the_ca_counts_at_once_and_the_certificate_once_it_has_its_key() {
    let (folder, now_secs) = (coffer_testkit::folder(), clock::now().secs());
    let (old, new) = (coffer_testkit::credentials("old"), coffer_testkit::credentials("new"));
    let [ca, certificate, key] = ["ca", "cert", "key"].map(|name| folder.path().join(name));
    for (name, text) in [("ca", &old.roots), ("cert", &old.chain), ("key", &key_pem(&old))] {
        put(&folder, name, text);
    }
    let paths = TlsFiles { ca, certificate, key };
    let (mut files, found) = Files::open(paths.clone(), now_secs).unwrap();
    assert!(found.present.is_some() && found.trouble.is_none());
    let mut look = || {
        let found = files.look(now_secs).expect("a file is another one");
        (found.present.is_some(), found.trouble.is_none(), files.own().unwrap().key)
    };
    // Half of a pair is not served with, and keeps nobody out.
    put(&folder, "cert", &new.chain);
    assert_eq!(look(), (true, false, key_of(&old)));
    put(&folder, "key", &key_pem(&new));
    assert_eq!(look(), (true, true, key_of(&new)));
    // Without a CA nobody is let in, and with one again somebody is.
    fs::remove_file(folder.path().join("ca")).unwrap();
    assert_eq!(look(), (false, false, key_of(&new)));
    put(&folder, "other-ca", &new.roots);
    std::os::unix::fs::symlink("other-ca", folder.path().join("ca")).unwrap();
    assert_eq!(look(), (true, true, key_of(&new)));
    put(&folder, "other-ca", "-----BEGIN CERTIFICATE-----\nhalf of");
    assert_eq!(look(), (false, false, key_of(&new)));
    assert!(Files::open(paths, now_secs).is_err(), "at a start it is said");
}

#[test]
fn a_ca_that_has_ended_lets_nobody_in() {
    let (folder, now_secs) = (coffer_testkit::folder(), clock::now().secs());
    let own = coffer_testkit::credentials("own");
    let [ca, certificate, key] = ["ca", "cert", "key"].map(|name| folder.path().join(name));
    for (name, text) in [("ca", &own.roots), ("cert", &own.chain), ("key", &key_pem(&own))] {
        put(&folder, name, text);
    }
    let paths = TlsFiles { ca, certificate, key };
    let (mut files, _) = Files::open(paths.clone(), now_secs).unwrap();
    let end_secs = files.ca_end_secs;
    assert!(files.look(end_secs).is_none_or(|found| found.present.is_some()));
    assert!(files.look(end_secs + 1).unwrap().present.is_none());
    // A daemon starts all the same: its tasks do not need it.
    let (_, found) = Files::open(paths, end_secs + 1).unwrap();
    assert!(found.present.is_none());
}
