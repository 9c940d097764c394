//! `coffer import` against the fake daemon, and small servers that answer as Vault and a Docker Engine do.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixListener;
use std::sync::{Arc, Mutex};
use std::{fs, thread};

use crate::fake::Fake;
use crate::support::{Run, Scratch};
use crate::verbs::printed;

const LINES: &str = "{{.Source}}|{{.Name}}|{{.Result}}|{{.Detail}}";

/// A path, and what is answered there: the status and the text.
type Page = (&'static str, u16, &'static str);

/// The beginning of each request.
type Asked = Arc<Mutex<Vec<String>>>;

fn answer(mut stream: impl Read + Write, pages: &[Page], asked: &Asked) {
    let (mut head, mut byte) = (Vec::new(), [0]);
    while !head.ends_with(b"\r\n\r\n") && stream.read(&mut byte).is_ok_and(|count| count == 1) {
        head.push(byte[0]);
    }
    let head = String::from_utf8(head).expect("it is text");
    let path = head.split(' ').nth(1).unwrap_or_default();
    let page = pages.iter().find(|(known, ..)| *known == path);
    let (_, status, text) = page.copied().unwrap_or(("", 404, "{\"errors\":[]}"));
    let length = text.len();
    let answer = format!("HTTP/1.1 {status} x\r\nContent-Length: {length}\r\n\r\n{text}");
    asked.lock().expect("no holder panicked").push(head);
    // Whoever asked may have gone.
    stream.write_all(answer.as_bytes()).ok();
}

/// Serves pages as long as the test runs, and gives the address.
fn serve(pages: &'static [Page]) -> (String, Asked) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = format!("http://{}", listener.local_addr().expect("it has one"));
    let asked = Asked::default();
    let noted = Arc::clone(&asked);
    thread::spawn(move || {
        listener.incoming().flatten().for_each(|stream| answer(stream, pages, &noted));
    });
    (address, asked)
}

/// What a run says that could not import one value.
fn one_failed(lines: &str) -> Run {
    let stderr = "1 value was not imported: the report says why\n".to_owned();
    Run { code: Some(1), stdout: lines.to_owned(), stderr }
}

#[test]
fn each_variable_of_an_env_file_becomes_a_secret_and_what_does_not_is_told() {
    let (fake, scratch) = (Fake::start(), Scratch::new());
    let text =
        b"DB=one\nexport KEY=\"a\\nb\" # c\nEMPTY=\nURL=x-$HOST\n_BAD=hunter2\nDB='two'\nHOME\n";
    let file = scratch.file(".env", text).display().to_string();
    let args = ["import", "env", "--label", "from=env", "--format", LINES, &file];
    let lines = "line 1||skipped|DB has another value in line 6\n\
                 line 2|KEY|created|\n\
                 line 3|EMPTY|skipped|it is empty\n\
                 line 4|URL|created|'$' was not filled in: check this value\n\
                 line 5|_BAD|failed|invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end \
                 character must be [a-zA-Z0-9]\n\
                 line 6|DB|created|\n\
                 line 7||skipped|HOME has no value here, but in the environment\n";
    assert_eq!(fake.run(&args, b""), one_failed(lines));
    let kept = fake.kept();
    for (name, value) in [("DB", &b"two"[..]), ("KEY", b"a\nb"), ("URL", b"x-$HOST")] {
        assert_eq!(kept.secrets[name].values[&1], value, "{name}");
    }
    assert_eq!(kept.secrets.len(), 3);
    assert_eq!(kept.secrets["DB"].spec.labels["from"], "env");
}

#[test]
fn a_file_that_is_not_understood_imports_nothing_and_shows_no_value() {
    let fake = Fake::start();
    let run = fake.run(&["import", "env", "-"], b"A=1\nhunter2\n!\n");
    let text = "-, line 3: expected NAME=value, with letters, digits, '_', '.' and '-' in the name; nothing was \
                imported\n";
    assert_eq!((run.code, run.stdout.as_str(), run.stderr.as_str()), (Some(1), "", text));
    assert!(fake.kept().secrets.is_empty());
}

#[test]
fn what_exists_is_left_alone_unless_it_is_to_be_rotated() {
    let fake = Fake::start();
    let import = |args: &[&str]| {
        let import = ["import", "env", "--format", "{{.Name}} {{.Result}}"];
        let all = [&import[..], args, &["-"]].concat();
        fake.run(&all, b"DB=two\nNEW=x")
    };
    assert_eq!(fake.run(&["secret", "create", "db", "-"], b"one").code, Some(0));
    for (args, expected) in [
        (&["--dry-run"][..], "DB exists\nNEW new\n"),
        (&["--dry-run", "--rotate"], "DB exists\nNEW new\n"),
        (&[], "DB exists\nNEW created\n"),
        (&["--rotate"], "DB rotated\nNEW same\n"),
        (&["--rotate"], "DB same\nNEW same\n"),
    ] {
        assert_eq!(import(args), printed(expected), "{args:?}");
        let count = if args.contains(&"--dry-run") { 1 } else { 2 };
        assert_eq!(fake.kept().secrets.len(), count, "{args:?}");
    }
    assert_eq!(fake.kept().secrets["db"].values[&2], b"two");
}

#[test]
fn a_dry_run_says_that_it_was_one() {
    let run = Fake::start().run(&["import", "env", "--prefix", "shop-", "--dry-run", "-"], b"A=1");
    let text = "FROM      NAME      RESULT    DETAIL\nline 1    shop-A    new       \n\n1 new\n\
                This was a dry run: nothing was changed.\n";
    assert_eq!(run, printed(text));
}

#[test]
fn each_file_of_a_directory_becomes_a_secret() {
    let (fake, scratch) = (Fake::start(), Scratch::new());
    for (name, text) in [("key", "a"), ("echoed", "b\n"), (".hidden", "c"), ("none", "")] {
        scratch.file(name, text.as_bytes());
    }
    fs::create_dir(scratch.path("more")).unwrap();
    symlink("/etc/hostname", scratch.path("link")).unwrap();
    let folder = scratch.path("").display().to_string();
    let lines = ".hidden||skipped|a hidden file\n\
                 echoed|echoed|created|it ends with a newline, which was kept\n\
                 key|key|created|\n\
                 link||skipped|a link that leads out of the directory\n\
                 more||skipped|a directory: import it by itself\n\
                 none|none|skipped|it is empty\n";
    assert_eq!(fake.run(&["import", "dir", "--format", LINES, &folder], b""), printed(lines));
    assert_eq!(fake.kept().secrets["echoed"].values[&1], b"b\n");
}

const KV: &[Page] = &[
    ("/v1/sys/internal/ui/mounts/kv", 200, r#"{"data":{"type":"kv","options":{"version":"2"}}}"#),
    ("/v1/kv/metadata/app/?list=true", 200, r#"{"data":{"keys":["db","old","sub/"]}}"#),
    ("/v1/kv/metadata/app/sub/?list=true", 200, r#"{"data":{"keys":["x"]}}"#),
    ("/v1/kv/data/app/db", 200, r#"{"data":{"data":{"password":"p\n","port":1},"metadata":{}}}"#),
    ("/v1/kv/data/app/old", 404, r#"{"data":{"data":null,"metadata":{"destroyed":false}}}"#),
    ("/v1/kv/data/app/sub/x", 403, r#"{"errors":["permission denied"]}"#),
    ("/v1/sys/internal/ui/mounts/first", 200, r#"{"data":{"type":"kv","options":null}}"#),
    ("/v1/first/db", 200, r#"{"data":{"password":"q"}}"#),
    ("/v1/sys/internal/ui/mounts/none", 403, r#"{"errors":["permission denied"]}"#),
];

#[test]
fn each_key_below_a_path_of_vault_becomes_a_secret() {
    let fake = Fake::start();
    let (address, asked) = serve(KV);
    let import = |mount: &str, path: &str| {
        let place = ["--address", &address, "--token-file", "-", "--mount", mount, path];
        fake.run(&[&["import", "vault", "--format", LINES][..], &place].concat(), b"t0k\n")
    };
    let lines = "app/db password|app-db-password|created|\n\
                 app/db port|app-db-port|created|no text, but JSON, as it stands there\n\
                 app/old||skipped|it was deleted\n\
                 app/sub/x||failed|permission denied\n";
    assert_eq!(import("kv", "app"), one_failed(lines));
    assert_eq!(import("first", "db"), printed("db password|db-password|created|\n"));
    let kept = fake.kept();
    assert_eq!(kept.secrets["app-db-password"].values[&1], b"p\n");
    assert_eq!(kept.secrets["app-db-port"].values[&1], b"1");
    drop(kept);
    let missing = import("kv", "kv/app").stderr;
    assert!(missing.starts_with("there is nothing to import in kv/kv/app"), "{missing}");
    let refused = import("none", "/").stderr;
    assert_eq!(refused, format!("{address}: permission denied\n"));
    let asked = asked.lock().unwrap();
    assert!(asked.iter().all(|head| head.contains("x-vault-token: t0k\r\n")), "{asked:?}");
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
fn a_dry_run_lists_what_an_old_swarm_has_and_asks_for_no_more() {
    let (fake, scratch, asked) = (Fake::start(), Scratch::new(), Asked::default());
    let listener = UnixListener::bind(scratch.path("docker.sock")).unwrap();
    let noted = Arc::clone(&asked);
    thread::spawn(move || {
        listener.incoming().flatten().for_each(|stream| answer(stream, SWARM, &noted));
    });
    let socket = format!("unix://{}", scratch.path("docker.sock").display());
    let import = |args: &[&str]| {
        let place = ["import", "docker", "--dry-run", "--docker-host", &socket, "--format", LINES];
        fake.run(&[&place[..], args].concat(), b"")
    };
    let all = "config web|web|new|\nsecret api|api|new|\nsecret db|db|new|\n";
    assert_eq!(import(&["--configs"]), printed(all));
    let lines = "other||failed|the old swarm has nothing of this name\nsecret db|db|new|\n";
    assert_eq!(import(&["db", "other"]), one_failed(lines));
    assert!(asked.lock().unwrap().iter().all(|head| head.starts_with("GET ")));
}
