//! Runs `coffer` and OpenSSL from a shell, as an operator would, and verifies the resulting files.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use coffer_tests::{Node, Run, binaries, node};
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::ServerCertVerifier as _;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};

const PRELUDE: &str = r#"
coffer() { "$COFFER" "$@"; }
verify() {
    chain=$1; roots=$2; shift 2
    openssl verify -x509_strict -trusted "$roots" -untrusted "$chain" "$@" "$chain"
}
"#;

/// A shell in a node's scratch directory. It defines `coffer` and `verify CHAIN ROOTS [OPTION...]`.
pub struct Shell<'a>(pub &'a Node);

impl Shell<'_> {
    pub fn run(&self, script: &str) -> Run {
        let mut shell = node::clean_command("sh".as_ref());
        shell.env("COFFER_HOST", format!("unix://{}", self.0.socket().display()));
        shell.env("COFFER", binaries::coffer());
        shell.args(["-ec", &[PRELUDE, script].concat()]).current_dir(self.path("."));
        Run::execute(&mut shell, b"")
    }

    /// Asserts that a script succeeds, and returns its trimmed output.
    #[track_caller]
    pub fn run_ok(&self, script: &str) -> String {
        let run = self.run(script);
        assert_eq!(run.code, Some(0), "{script}: {run:?}");
        run.stdout.trim().to_owned()
    }

    #[track_caller]
    pub fn assert_prints(&self, script: &str, expected: &str) {
        let output = self.run_ok(script);
        assert!(output.contains(expected), "{script}: {output}");
    }

    #[track_caller]
    pub fn assert_fails(&self, script: &str, expected: &str) {
        let run = self.run(script);
        assert!(run.code != Some(0) && run.stderr.contains(expected), "{script}: {run:?}");
    }

    pub fn path(&self, file: &str) -> PathBuf {
        self.0.scratch().path(file)
    }

    pub fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).unwrap()
    }

    /// Returns whether a client with `roots` accepts `chain` from the server `name`. OpenSSL and
    /// rustls must agree.
    #[track_caller]
    pub fn trusts(&self, roots: &str, chain: &str, name: &str) -> bool {
        let openssl =
            self.run(&format!("verify {chain} {roots} -purpose sslserver -verify_hostname {name}"));
        let mut store = RootCertStore::empty();
        let chain = self.certificates(chain);
        self.certificates(roots).into_iter().for_each(|root| store.add(root).unwrap());
        let verifier = WebPkiServerVerifier::builder_with_provider(
            Arc::new(store),
            coffer_ciphers::provider(),
        )
        .build()
        .unwrap();
        let name = name.try_into().unwrap();
        let rustls =
            verifier.verify_server_cert(&chain[0], &chain[1..], &name, &[], UnixTime::now());
        assert_eq!(openssl.code == Some(0), rustls.is_ok(), "{openssl:?} {rustls:?}");
        rustls.is_ok()
    }

    pub fn certificates(&self, file: &str) -> Vec<CertificateDer<'static>> {
        CertificateDer::pem_file_iter(self.path(file)).unwrap().map(Result::unwrap).collect()
    }
}
