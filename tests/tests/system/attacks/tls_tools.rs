//! Checks a manager with GnuTLS, NSS, Python's cryptography, pkilint, sslyze, testssl.sh and CFSSL.
//! Any finding fails the test unless it is listed here with a reason for accepting it.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use coffer_tests::impostor::credentials;
use coffer_tests::packages::{debian, python};
use coffer_tests::{Node, needs, wait_until};
use serde_json::Value;

pub const PROGRAMS: [&str; 10] = [
    "gnutls-bin",
    "golang-cfssl",
    "libevent-2.1-7",
    "libgnutls-dane0",
    "libnspr4",
    "libnss3",
    "libnss3-tools",
    "libopts25",
    "libunbound8",
    "testssl.sh",
];
/// Accepted pkilint findings, with reasons.
const ACCEPTED: [(&str, &str); 3] = [
    (
        "pkix.subject_key_identifier_rfc7093_method_1_identified",
        "only reports which standard the identifier follows",
    ),
    ("pkix.invalid_domain_name_syntax", "Docker Engines connect using Swarm's single-label names"),
    ("pkix.invalid_uri_syntax", "the checker does not recognize the spiffe scheme"),
];
/// The testssl.sh checks: protocol versions, server defaults, preferences and GREASE.
const CHECKS: &[&str] = &["-p", "-S", "-P", "-g"];
/// Accepted testssl.sh findings, with reasons.
const ACCEPTED_BY_SCAN: [(&str, &str); 2] = [
    ("engine_problem", "concerns the machine's own OpenSSL"),
    (
        "cert_revocation",
        "nodes check revocation against node records; other clients use `coffer cluster ca crl`",
    ),
];

/// The third-party tools, and a directory with the files that they check.
struct TlsTools<'a> {
    programs: PathBuf,
    modules: PathBuf,
    node: &'a Node,
    dir: PathBuf,
}

impl TlsTools<'_> {
    fn command(&self, program: &str) -> Command {
        let mut libraries = OsString::new();
        for entry in fs::read_dir(self.programs.join("usr/lib"))
            .expect("the library directory exists")
            .flatten()
        {
            for dir in [entry.path(), entry.path().join("nss")] {
                libraries.push(dir);
                libraries.push(":");
            }
        }
        let mut command = Command::new(self.programs.join("usr/bin").join(program));
        command.env("LD_LIBRARY_PATH", libraries).current_dir(&self.dir).stdin(Stdio::null());
        command
    }

    fn run(&self, program: &str, args: &[&str]) -> (bool, String) {
        combined_output(self.command(program).args(args).output().expect("the program starts"))
    }

    fn python(&self, script: &str, args: &[&str]) -> (bool, String) {
        let mut python = Command::new("python3");
        python.args(["-c", script]).args(args).env("PYTHONPATH", &self.modules);
        combined_output(python.current_dir(&self.dir).output().expect("python3 starts"))
    }

    /// Returns the manager's IP address and port.
    fn address(&self) -> (&str, &str) {
        self.node
            .address()
            .expect("the node has an address")
            .split_once(':')
            .expect("the address has a port")
    }
}

fn combined_output(output: Output) -> (bool, String) {
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&text).into_owned())
}

#[test]
#[ignore = "needs TLS scanners: run .ci/interop certificates"]
fn third_party_tools_accept_manager_certificates_and_tls() {
    needs::programs(&["openssl", "ps", "hexdump"]);
    let node = Node::for_test().with_address();
    let programs = debian("tls-tools", &PROGRAMS);
    let modules = python("linters");
    let _daemon = node.start_cluster();
    let dir = node.scratch().path("judged");
    fs::create_dir(&dir).expect("the directory can be created");
    let tls_tools = TlsTools { programs, modules, node: &node, dir };
    let write = |name, text: String| {
        fs::write(tls_tools.dir.join(name), text).expect("the file is writable")
    };
    write("root.pem", node.coffer(&["cluster", "ca"]).assert_ok());
    write("crl.pem", node.coffer(&["cluster", "ca", "crl"]).assert_ok());
    write("leaf.pem", credentials(&node).chain);
    let scan = begin_scan(&tls_tools);
    check_with_gnutls(&tls_tools);
    check_with_nss(&tls_tools);
    check_with_python(&tls_tools);
    check_with_sslyze(&tls_tools);
    end_scan(&tls_tools, scan);
    check_with_cfssl(&tls_tools);
}

fn check_with_gnutls(tls_tools: &TlsTools<'_>) {
    for (name, is_trusted) in [("swarm-manager", true), ("swarm-ca", true), ("swarm-worker", false)]
    {
        let args = ["--verify", "--load-ca-certificate", "root.pem", "--infile", "leaf.pem"];
        let verdict =
            tls_tools.run("certtool", &[&args[..], &["--verify-hostname", name]].concat());
        assert_eq!(verdict.0, is_trusted, "{name}: {}", verdict.1);
    }
    let (ip, port) = tls_tools.address();
    let args = ["--x509cafile", "root.pem", "--verify-hostname=swarm-manager", "--alpn=h2"];
    let handshake = |extra_args: &[&str]| {
        tls_tools.run("gnutls-cli", &[&args[..], &["-p", port], extra_args, &[ip]].concat()).1
    };
    let output = handshake(&[]);
    for part in ["The certificate is trusted", "(TLS1.3-X.509)", "Application protocol: h2"] {
        assert!(output.contains(part), "{output}");
    }
    let old_output = handshake(&["--priority", "NORMAL:-VERS-TLS1.3"]);
    assert!(!old_output.contains("Handshake was completed"), "{old_output}");
}

fn check_with_nss(tls_tools: &TlsTools<'_>) {
    let store = ["-d", "sql:."];
    for args in [
        &["-N", "--empty-password"][..],
        &["-A", "-n", "root", "-t", "CT,C,C", "-i", "root.pem"],
        &["-A", "-n", "leaf", "-t", ",,", "-i", "leaf.pem"],
    ] {
        let outcome = tls_tools.run("certutil", &[args, &store].concat());
        assert!(outcome.0, "{outcome:?}");
    }
    for (purpose, is_trusted) in [("V", true), ("C", true), ("L", false)] {
        let args = ["-V", "-e", "-n", "leaf", "-u", purpose];
        let verdict = tls_tools.run("certutil", &[&args[..], &store].concat());
        assert_eq!(verdict.0, is_trusted, "as {purpose}: {}", verdict.1);
    }
}

fn check_with_python(tls_tools: &TlsTools<'_>) {
    let (is_success, text) = tls_tools.python(include_str!("judge.py"), &[]);
    assert!(is_success && text.contains("pkilint is done"), "{text}");
    let findings = text.lines().filter_map(|line| line.strip_prefix("finding "));
    let unexpected: Vec<_> = findings
        .filter(|finding| ACCEPTED.iter().all(|(accepted, _)| accepted != finding))
        .collect();
    assert!(unexpected.is_empty(), "{unexpected:?}\n{text}");
}

fn check_with_sslyze(tls_tools: &TlsTools<'_>) {
    let versions = ["--sslv2", "--sslv3", "--tlsv1", "--tlsv1_1", "--tlsv1_2", "--tlsv1_3"];
    let checks = ["--certinfo", "--certinfo_ca_file", "root.pem", "--resum", "--reneg"];
    let target_args = ["--compression", "--sni", "swarm-manager", "--json_out", "sslyze.json"];
    let address = tls_tools.node.address().expect("the node has an address");
    let args = [&versions[..], &checks, &target_args, &[address]].concat();
    let (_, text) = tls_tools.python(include_str!("scan.py"), &args);

    let report = read(&tls_tools.dir.join("sslyze.json"));
    let results = &report["server_scan_results"][0]["scan_result"];
    for protocol in ["ssl_2_0", "ssl_3_0", "tls_1_0", "tls_1_1", "tls_1_2"] {
        let version = &results[format!("{protocol}_cipher_suites")]["result"];
        assert_eq!(version["is_tls_version_supported"], false, "{protocol}: {text}");
    }
    assert_eq!(results["tls_1_3_cipher_suites"]["result"]["is_tls_version_supported"], true);

    assert_eq!(results["tls_compression"]["result"]["supports_compression"], false);
    let renegotiation = &results["session_renegotiation"]["result"];
    assert_eq!(renegotiation["is_vulnerable_to_client_renegotiation_dos"], false);

    let deployment = &results["certificate_info"]["result"]["certificate_deployments"][0];
    assert_eq!(deployment["received_chain_has_valid_order"], true);
    let paths = deployment["path_validation_results"].as_array().expect("the results are a list");
    let supplied = paths.iter().find(|path| path["trust_store"]["name"] == "Supplied CA file");
    assert_eq!(
        supplied.expect("the supplied CA has a result")["was_validation_successful"],
        true,
        "{text}"
    );
}

fn read(path: &Path) -> Value {
    let text = fs::read_to_string(path).expect("the report exists");
    serde_json::from_str(&text).expect("the report is valid JSON")
}

/// Starts testssl.sh in the background, because it spends most of its time waiting.
fn begin_scan(tls_tools: &TlsTools<'_>) -> Child {
    // testssl.sh refuses to run without a DNS lookup tool, even though it will not use one.
    let tools = tls_tools.dir.join("tools");
    fs::create_dir(&tools).expect("the directory can be created");
    std::os::unix::fs::symlink("/bin/false", tools.join("host"))
        .expect("the symlink can be created");
    let mut path = tools.into_os_string();
    path.push(":");
    path.push(std::env::var_os("PATH").unwrap_or_default());
    let (ip, port) = tls_tools.address();
    let mut testssl = tls_tools.command("testssl");
    testssl.env_remove("LD_LIBRARY_PATH").env("PATH", path);
    testssl.env("TESTSSL_INSTALL_DIR", tls_tools.programs.join("etc/testssl"));
    testssl.args(CHECKS);
    testssl.args(["--quiet", "--warnings", "off", "--color", "0", "--add-ca", "root.pem"]);
    testssl.args(["--ip", ip, "--nodns", "none", "--jsonfile", "testssl.json"]);
    testssl.arg(format!("https://swarm-manager:{port}"));
    testssl.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("testssl.sh starts")
}

fn end_scan(tls_tools: &TlsTools<'_>, mut scan: Child) {
    scan.wait().expect("testssl.sh exits");
    let report = read(&tls_tools.dir.join("testssl.json"));
    let findings = report.as_array().expect("the report is a list");

    let text =
        |finding: &Value, field: &str| finding[field].as_str().unwrap_or_default().to_owned();
    for (version, expected) in [
        ("SSLv2", "not offered"),
        ("SSLv3", "not offered"),
        ("TLS1", "not offered"),
        ("TLS1_1", "not offered"),
        ("TLS1_2", "not offered"),
        ("TLS1_3", "offered with final"),
        ("ALPN_HTTP2", "h2"),
    ] {
        let finding = findings.iter().find(|finding| finding["id"] == version).expect(version);
        assert_eq!(text(finding, "finding"), expected, "{version}");
    }

    let is_acceptable = |finding: &&Value| {
        let is_accepted = ACCEPTED_BY_SCAN.iter().any(|(id, _)| finding["id"] == *id);
        is_accepted || ["OK", "INFO", "DEBUG"].contains(&text(finding, "severity").as_str())
    };
    let unexpected: Vec<_> = findings.iter().filter(|finding| !is_acceptable(finding)).collect();
    assert!(unexpected.is_empty(), "{unexpected:#?}");
}

/// A server process that is killed on drop.
struct ServerProcess(Child);

impl Drop for ServerProcess {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Uses the real CFSSL server as an external CA.
fn check_with_cfssl(tls_tools: &TlsTools<'_>) {
    const MAKE: &str = r#"set -e
        openssl ecparam -name prime256v1 -genkey -noout -out ca.key
        openssl req -x509 -new -key ca.key -days 3650 -subj /CN=external -out ca.pem \
            -addext keyUsage=critical,keyCertSign,cRLSign
        echo '{"CN":"CA","key":{"algo":"ecdsa","size":256},"hosts":["'$1'"]}' > server.json
        echo '{"signing":{"default":{"expiry":"2160h","usages":["signing","server auth","client auth"]},
            "profiles":{"CA":{"expiry":"8760h","usages":["cert sign","crl sign"],
            "ca_constraint":{"is_ca":true}}}}}' > config.json
        "$0" gencert -ca ca.pem -ca-key ca.key server.json | "$0"json -bare server"#;

    let mut setup = tls_tools.command("cfssl");
    let cfssl = setup.get_program().to_owned();
    setup = Command::new("sh");
    let (ip, _) = tls_tools.address();
    setup.args(["-c", MAKE]).arg(cfssl).arg(ip).current_dir(&tls_tools.dir);
    let outcome = combined_output(setup.output().expect("the shell starts"));
    assert!(outcome.0, "{}", outcome.1);

    // The port is free because no other test uses this address.
    let port = "8888";
    let mut server = tls_tools.command("cfssl");
    server.args(["serve", "-address", ip, "-port", port, "-ca", "ca.pem", "-ca-key", "ca.key"]);
    server.args(["-tls-cert", "server.pem", "-tls-key", "server-key.pem"]);
    server.args(["-config", "config.json"]);
    let log =
        fs::File::create(tls_tools.dir.join("cfssl.log")).expect("the log file can be created");
    let _server =
        ServerProcess(server.stdout(Stdio::null()).stderr(log).spawn().expect("cfssl starts"));
    wait_until("cfssl is listening", || {
        std::net::TcpStream::connect(format!("{ip}:{port}")).is_ok()
    });

    let root = tls_tools.dir.join("ca.pem");
    let root = root.to_str().expect("test paths are UTF-8");
    let url = format!("protocol=cfssl,url=https://{ip}:{port}/api/v1/cfssl/sign");
    let run = tls_tools.node.coffer(&[
        "cluster",
        "ca",
        "--rotate",
        "--ca-cert",
        root,
        "--external-ca",
        &url,
    ]);
    assert_eq!(run.code, Some(0), "{run:?}");

    let bundle = tls_tools.node.coffer(&["cluster", "ca", "bundle"]).assert_ok();
    assert_eq!(bundle, fs::read_to_string(root).expect("ca.pem exists"));

    let rotation = tls_tools.node.coffer(&["cluster", "ca", "--rotate"]);
    let is_cross_signed = !rotation.stdout.contains("cannot be cross-signed");
    assert!(
        rotation.code == Some(0) && is_cross_signed,
        "CFSSL should cross-sign the new root: {rotation:?}"
    );
}
