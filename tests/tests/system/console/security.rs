//! The console's defenses against web pages and other local users.

mod crawl;

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;

use coffer_tests::console::Console;
use coffer_tests::node::is_root;
use coffer_tests::wait::WAIT_TIMEOUT;
use coffer_tests::{Node, binaries, wait_for};

use crate::access::people::assert_refused;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

fn with_console(test: impl FnOnce(&Node, Console)) {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    test(&node, Console::start(&node));
}

#[test]
fn second_client_using_a_link_stops_the_console() {
    with_console(|_, mut console| {
        let link = console.new_link();
        let (prefix, code) = link.rsplit_once('/').unwrap();
        assert!(code.len() == 64 && link != console.link, "{link}");
        for guess in ["", &code[..63], &format!("{code}0"), &"0".repeat(64)] {
            assert_eq!(console.open(&format!("{prefix}/{guess}"), "").status, 403);
        }
        assert_eq!(console.open(&link, "Sec-Purpose: prefetch\r\n").status, 403);

        let first = console.open(&link, "Sec-Fetch-Site: cross-site\r\n");
        assert!(first.body.contains(&format!("0; url={}overview", console.base)), "{first:?}");
        let second = console.open(&link, &format!("Cookie: {}\r\n", first.cookies()[1]));
        assert!(
            second.text().contains("already used") && second.cookies().is_empty(),
            "{second:?}"
        );
        assert!(!format!("{second:?}").contains(&console.base));
        assert_eq!(console.get("overview").status, 200);

        assert!(console.open(&link, "").text().contains("The console has stopped"));
        let (code, errors) = console.wait_for_exit();
        assert!(code == Some(1) && errors.contains("used the same link"), "{errors}");
    });
}

#[test]
fn console_needs_its_cookie_and_random_path() {
    with_console(|node, mut console| {
        let link = console.new_link();
        let Console { addr, base, cookie, .. } = &console;
        let login = console.open(&link, "");
        let expected = format!("{cookie}; HttpOnly; SameSite=Strict; Path={base}");
        assert_eq!(login.header("set-cookie"), Some(&*expected));
        assert_eq!(login.header("clear-site-data"), Some("\"storage\""));

        let other = Console::start(node);
        let get = |base: &str, cookie: &str| {
            let headers = format!("Host: {addr}\r\nCookie: {cookie}\r\n");
            console.send(&format!("GET {base}overview"), &headers, "")
        };
        for response in [
            get(base, ""),
            get(base, "coffer-session="),
            get(base, &other.cookie),
            get(&other.base, cookie),
            get("/", cookie),
        ] {
            assert_eq!((response.status, response.header("coffer-console")), (403, None));
            assert_eq!(response.body, get("/", "").body);
            assert!(!format!("{response:?}").contains(base));
        }
        // Another local server can add cookies, which must not hide the real one.
        assert_eq!(get(base, &format!("a=\u{e9}; {}; {cookie}", other.cookie)).status, 200);
        let proofs = [&console, &other].map(|console| console.get("proof"));
        assert_ne!(proofs[0].header("coffer-console"), proofs[1].header("coffer-console"));
    });
}

#[test]
fn console_refuses_forms_from_other_origins() {
    with_console(|node, console| {
        node.create_secret("db", b"hunter2");
        let post = |origins: &[&str]| {
            let origins: String =
                origins.iter().map(|origin| format!("Origin: {origin}\r\n")).collect();
            let line = format!("POST {}reveal", console.base);
            let form = "kind=secret&name=db&version=1";
            console.send(&line, &(console.headers() + &origins), form)
        };
        let origin = format!("http://{}", console.addr);
        let lookalike = format!("{origin}0");
        for origins in
            [&[][..], &["null"], &["http://127.0.0.1:1"], &[&lookalike], &[&origin, "null"]]
        {
            assert_eq!(post(origins).status, 403, "{origins:?}");
        }
        assert!(!console.get("reveal?kind=secret&name=db&version=1").body.contains("hunter2"));
        assert!(post(&[&origin]).body.contains("hunter2"));
    });
}

#[test]
fn console_refuses_other_host_names() {
    with_console(|_, console| {
        let Console { addr, base, cookie, .. } = &console;
        let host_with = |name| addr.replace("127.0.0.1", name);
        for host in [host_with("evil.example"), host_with("localhost"), "127.0.0.1".to_owned()] {
            let headers = format!("Host: {host}\r\nOrigin: http://{host}\r\nCookie: {cookie}\r\n");
            for line in [format!("GET {base}overview"), format!("POST {base}reveal")] {
                let response = console.send(&line, &headers, "");
                assert!(
                    response.status == 403 && response.body.contains("Wrong address"),
                    "{host}"
                );
            }
        }
        let absolute = format!("GET http://evil.example{base}overview");
        assert_eq!(console.send(&absolute, &console.headers(), "").status, 403);
    });
}

#[test]
fn every_console_response_has_the_security_headers() {
    with_console(|_, mut console| {
        let link = console.new_link();
        let stream = console.stream("live").next_event().unwrap();
        let responses = [
            (200, console.get("overview")),
            (200, console.get("console.js")),
            (303, console.get("")),
            (303, console.open(&link, "")),
            (400, console.get("activate?version=x")),
            (403, console.send("GET /", "", "")),
            (404, console.get("missing")),
            (405, console.post("overview", &[])),
        ];
        for header in [
            &format!("content-security-policy: {POLICY}\r\n"),
            "cache-control: no-store\r\n",
            "referrer-policy: same-origin\r\n",
            "x-content-type-options: nosniff\r\n",
        ] {
            assert!(stream.contains(header), "{stream}");
            for (status, response) in &responses {
                assert!(
                    response.status == *status && response.head.contains(header),
                    "{response:?}"
                );
            }
        }
    });
}

#[test]
#[ignore = "slow: run .ci/run"]
fn idle_connections_cannot_starve_the_console() {
    with_console(|node, console| {
        node.create_secret("db", b"1");
        let mut stream = console.stream("live-value?kind=secret&name=db");
        stream.wait_for("rollout");
        let connect = |_| {
            let mut connection = TcpStream::connect(&console.addr).unwrap();
            connection.write_all(b"GET / HT").unwrap();
            connection
        };
        let mut flood: Vec<_> = (0..300).map(connect).collect();
        assert_eq!(console.get("overview").status, 200);
        // The limit has closed the oldest connection, but not the browser's stream.
        flood[0].set_nonblocking(true).unwrap();
        let read_result = flood[0].read(&mut [0]).map_err(|error| error.kind());
        assert_ne!(read_result, Err(std::io::ErrorKind::WouldBlock));
        node.create_service("after-the-flood", &["db"], "sleep 600");
        stream.wait_for("after-the-flood");
        // The timeout closes the others.
        flood[299].set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        flood[299].read_to_end(&mut Vec::new()).unwrap();
    });
}

#[test]
fn console_explains_why_it_cannot_start() {
    with_console(|node, console| {
        let port = console.addr.split_once(':').unwrap().1;
        assert_refused(node.coffer(&["console", "--port", port]), "try another --port");
        assert_refused(Node::for_test().coffer(&["console"]), "cannot reach cofferd");
    });
}

#[test]
fn console_opens_a_browser_and_protects_its_memory() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let browser = node.scratch().path("browser");
    let links_file = node.scratch().path("opened");
    fs::write(&browser, format!("#!/bin/sh\necho $1 >>{}\n", links_file.display())).unwrap();
    fs::write(&links_file, "").unwrap();
    for (path, mode) in
        [(&browser, 0o755), (&links_file, 0o666), (&node.run_dir(), 0o711), (&node.socket(), 0o666)]
    {
        fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
    }
    let coffer = binaries::install_binaries(node.scratch()).0;
    let start = |uid, display, args: &[&str]| {
        let mut command = node.coffer_at(&coffer, args);
        command.env("BROWSER", &browser).env("DISPLAY", display).env_remove("WAYLAND_DISPLAY");
        if is_root() {
            command.uid(uid).gid(uid);
        }
        Console::run(command)
    };
    let _without_browser = (
        is_root().then(|| start(0, ":0", &["console"])),
        start(65_534, "", &["console"]),
        start(65_534, ":0", &["console", "--no-browser"]),
    );
    let console = start(65_534, ":0", &["console"]);
    let read_links =
        || fs::read_to_string(&links_file).ok().filter(|links| links.contains(&console.addr));
    let links = wait_for("the browser's link", read_links);
    assert_eq!(links.lines().count(), 1, "{links}");
    assert_eq!(console.open(links.trim(), "").status, 303);
    // The kernel makes root the owner of the `/proc` files of a process that cannot be dumped or
    // traced.
    assert_eq!(fs::metadata(format!("/proc/{}/mem", console.pid())).unwrap().uid(), 0);
}
