//! Tests for `coffer import`, using the fake daemon and stub Vault and Docker Engine servers.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixListener;
use std::sync::{Arc, Mutex};
use std::{fs, thread};

use crate::fake::Fake;
use crate::support::{Run, Scratch};
use crate::verbs::successful_run;

const LINES: &str = "{{.Source}}|{{.Name}}|{{.Result}}|{{.Detail}}";

/// A request path with its response status and body.
type Page = (&'static str, u16, &'static str);

/// The request line and headers of each request received.
type RequestLog = Arc<Mutex<Vec<String>>>;

fn respond(mut stream: impl Read + Write, pages: &[Page], requests: &RequestLog) {
    let mut head = Vec::new();
    let mut byte = [0];
    while !head.ends_with(b"\r\n\r\n") && stream.read(&mut byte).is_ok_and(|count| count == 1) {
        head.push(byte[0]);
    }
    let head = String::from_utf8(head).expect("the request should be UTF-8");
    let path = head.split(' ').nth(1).unwrap_or_default();
    let page = pages.iter().find(|(page_path, ..)| *page_path == path);
    let (_, status, text) = page.copied().unwrap_or(("", 404, "{\"errors\":[]}"));
    let length = text.len();
    let response = format!("HTTP/1.1 {status} x\r\nContent-Length: {length}\r\n\r\n{text}");
    requests.lock().expect("the lock is not poisoned").push(head);
    // Ignore write errors, since the client may have disconnected.
    stream.write_all(response.as_bytes()).ok();
}

/// Serves `pages` for the rest of the test, and returns the address and request log.
fn serve(pages: &'static [Page]) -> (String, RequestLog) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind a free port");
    let address = format!("http://{}", listener.local_addr().expect("the listener has an address"));
    let requests = RequestLog::default();
    let server_log = Arc::clone(&requests);
    thread::spawn(move || {
        listener.incoming().flatten().for_each(|stream| respond(stream, pages, &server_log));
    });
    (address, requests)
}

/// Returns the expected result of an import in which one value failed.
fn run_with_one_failure(lines: &str) -> Run {
    let stderr = "1 value was not imported; see the report for details\n".to_owned();
    Run { code: Some(1), stdout: lines.to_owned(), stderr }
}

#[test]
fn invalid_env_file_imports_and_leaks_nothing() {
    let fake = Fake::start();
    let run = fake.run(&["import", "env", "-"], b"A=1\nhunter2\n!\n");
    let text = "-, line 3: expected NAME=value, with letters, digits, '_', '.' and '-' in the name; nothing was \
                imported\n";
    assert_eq!((run.code, run.stdout.as_str(), run.stderr.as_str()), (Some(1), "", text));
    assert!(fake.state().secrets.is_empty());
}

#[test]
fn dir_import_creates_one_secret_per_file() {
    let fake = Fake::start();
    let scratch = Scratch::new();
    for (name, text) in [("key", "a"), ("echoed", "b\n"), (".hidden", "c"), ("none", "")] {
        scratch.file(name, text.as_bytes());
    }
    fs::create_dir(scratch.path("more")).unwrap();
    symlink("/etc/hostname", scratch.path("link")).unwrap();
    let dir = scratch.path("").display().to_string();
    let lines = ".hidden||skipped|a hidden file\nechoed|echoed|created|it ends with a newline, which was kept\nkey|key|created|\nlink||skipped|a symlink that points outside the directory\nmore||skipped|a directory: import it separately\nnone|none|skipped|it is empty\n";
    assert_eq!(fake.run(&["import", "dir", "--format", LINES, &dir], b""), successful_run(lines));
    assert_eq!(fake.state().secrets["echoed"].values[&1], b"b\n");
    scratch.file("more/key", b"d");
    assert_eq!(fake.run(&["import", "dir", "--recursive", &dir], b"").stderr, "");
    assert_eq!(fake.state().secrets["more/key"].values[&1], b"d");
}

const KV: &[Page] = &[
    ("/v1/sys/internal/ui/mounts/kv", 200, r#"{"data":{"type":"kv","options":{"version":"2"}}}"#),
    ("/v1/kv/metadata/app/?list=true", 200, r#"{"data":{"keys":["db","old","sub/"]}}"#),
    ("/v1/kv/metadata/app/sub/?list=true", 200, r#"{"data":{"keys":["x"]}}"#),
    ("/v1/kv/config", 200, r#"{"data":{}}"#),
    ("/v1/kv/metadata/app/db", 403, ""),
    ("/v1/kv/metadata/app/old", 403, ""),
    ("/v1/kv/metadata/app/sub/x", 403, ""),
    ("/v1/kv/data/app/db", 200, r#"{"data":{"data":{"password":"p\n","port":1},"metadata":{}}}"#),
    ("/v1/kv/data/app/old", 404, r#"{"data":{"data":null,"metadata":{"destroyed":false}}}"#),
    ("/v1/kv/data/app/sub/x", 403, r#"{"errors":["permission denied"]}"#),
    ("/v1/sys/internal/ui/mounts/first", 200, r#"{"data":{"type":"kv","options":null}}"#),
    ("/v1/first/db", 200, r#"{"data":{"password":"q"}}"#),
    ("/v1/sys/internal/ui/mounts/none", 403, r#"{"errors":["permission denied"]}"#),
];

#[test]
fn vault_import_without_metadata_copies_current_objects() {
    let fake = Fake::start();
    let (address, requests) = serve(KV);
    let import = |mount: &str, path: &str| {
        let source_args = ["--address", &address, "--token-file", "-", "--mount", mount, path];
        fake.run(&[&["import", "vault", "--format", LINES][..], &source_args].concat(), b"t0k\n")
    };
    let lines = "app/db|kv/app/db|created|current value only: the token may not read its metadata\napp/old||skipped|it was deleted\napp/sub/x||failed|permission denied\n";
    assert_eq!(import("kv", "app"), run_with_one_failure(lines));
    assert_eq!(import("first", "db"), successful_run("db|first/db|created|\n"));
    let state = fake.state();
    assert_eq!(state.secrets["kv/app/db"].values[&1], br#"{"password":"p\n","port":1}"#);
    drop(state);
    let stderr = import("kv", "kv/app").stderr;
    assert!(stderr.starts_with("there is nothing to import in kv/kv/app"), "{stderr}");
    let stderr = import("none", "/").stderr;
    assert_eq!(stderr, format!("{address}: permission denied\n"));
    let requests = requests.lock().unwrap();
    assert!(requests.iter().all(|head| head.contains("x-vault-token: t0k\r\n")), "{requests:?}");
}

const SWARM: &[Page] = &[
    (
        "/secrets",
        200,
        r#"[{"ID":"1","Spec":{"Name":"db","Labels":{}}},{"ID":"2","Spec":{"Name":"api"}}]"#,
    ),
    ("/configs", 200, r#"[{"ID":"3","Spec":{"Name":"web","Data":"YQ=="}}]"#),
];

#[test]
fn docker_dry_run_sends_only_get_requests() {
    let fake = Fake::start();
    let scratch = Scratch::new();
    let requests = RequestLog::default();
    let listener = UnixListener::bind(scratch.path("docker.sock")).unwrap();
    let server_log = Arc::clone(&requests);
    thread::spawn(move || {
        listener.incoming().flatten().for_each(|stream| respond(stream, SWARM, &server_log));
    });
    let socket = format!("unix://{}", scratch.path("docker.sock").display());
    let import = |args: &[&str]| {
        let base_args =
            ["import", "docker", "--dry-run", "--docker-host", &socket, "--format", LINES];
        fake.run(&[&base_args[..], args].concat(), b"")
    };
    let full_report = "config web|web|new|\nsecret api|api|new|\nsecret db|db|new|\n";
    assert_eq!(import(&["--configs"]), successful_run(full_report));
    let lines = "other||failed|not found in the old swarm\nsecret db|db|new|\n";
    assert_eq!(import(&["db", "other"]), run_with_one_failure(lines));
    assert!(requests.lock().unwrap().iter().all(|head| head.starts_with("GET ")));
}
