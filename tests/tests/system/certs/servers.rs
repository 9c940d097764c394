//! Runs Debian's servers as tasks, with the settings from `docs/how-to/https.md`. Clients connect
//! throughout ten renewals and a root rotation.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use coffer_pki::workload::Summary;
use coffer_tests::node::unique_address;
use coffer_tests::packages::{MOUNT_POINT, debian_image, start_with_mount};
use coffer_tests::wait::{StopOnDrop, WAIT_TIMEOUT, wait_for};
use coffer_tests::{Node, wait_until};
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

const RENEWALS: usize = 10;

/// The pause between one client's connections, which leaves CPU time for other tests.
const PACE: Duration = Duration::from_millis(10);

struct Server {
    /// The name of a Debian image, and its packages.
    image: (&'static str, &'static [&'static str]),
    /// The `--cert` field that makes the server reload.
    reload: &'static str,
    /// Starts the server from the image in `$ROOT`, at the address `$1`.
    script: &'static str,
    /// A plaintext message that asks the server to start TLS, if the protocol has one.
    start_tls: &'static [u8],
    request: &'static [u8],
    response: &'static [u8],
}

const NGINX: Server = Server {
    image: ("tls-servers", &["nginx", "haproxy", "redis-server"]),
    reload: "signal=HUP",
    script: r#"
cat >/tmp/conf <<END
daemon off;
pid /tmp/pid;
error_log stderr;
events {}
http {
    access_log off;
    $(printf '%s_temp_path /tmp; ' client_body proxy fastcgi uwsgi scgi)
    server {
        listen $1 ssl;
        ssl_protocols TLSv1.3;
        ssl_certificate /run/secrets/web/cert.pem;
        ssl_certificate_key /run/secrets/web/key.pem;
        return 200;
    }
}
END
exec $ROOT/usr/sbin/nginx -c /tmp/conf
"#,
    start_tls: b"",
    request: b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n",
    response: b"HTTP/1.1 200",
};

const HAPROXY: Server = Server {
    reload: "signal=USR2",
    script: r#"
cat >/tmp/conf <<END
global
    maxconn 100
frontend web
    mode http
    timeout client 90s
    bind $1 ssl crt /run/secrets/web/both.pem
    http-request return status 200
END
exec $ROOT/usr/sbin/haproxy -W -db -f /tmp/conf
"#,
    ..NGINX
};

const POSTGRES: Server = Server {
    image: ("postgresql", &["postgresql", "dash"]),
    reload: "signal=HUP",
    script: r#"
cd $ROOT/usr/lib/postgresql/*/bin
./initdb --no-sync --wal-segsize 1 -D /tmp/data -U postgres -A trust >/dev/null
echo hostssl all all 127.0.0.0/8 trust >/tmp/data/pg_hba.conf
exec ./postgres -D /tmp/data -h "${1%:*}" -p "${1#*:}" -k "" -c ssl=on \
    -c ssl_cert_file=/run/secrets/web/cert.pem -c ssl_key_file=/run/secrets/web/key.pem
"#,
    start_tls: b"\0\0\0\x08\x04\xd2\x16\x2f",
    // A startup message and a termination message. The response is `AuthenticationOk`.
    request: b"\0\0\0\x17\0\x03\0\0user\0postgres\0\0X\0\0\0\x04",
    response: b"R\0\0\0\x08\0\0\0\0",
};

const REDIS: Server = Server {
    reload: "exec=$ROOT/usr/bin/redis-cli -e -s /tmp/redis.sock config set \
             tls-cert-file /run/secrets/web/cert.pem tls-key-file /run/secrets/web/key.pem",
    script: r#"
exec $ROOT/usr/bin/redis-server --bind "${1%:*}" --port 0 --tls-port "${1#*:}" --save "" \
    --unixsocket /tmp/redis.sock --tls-auth-clients no \
    --tls-cert-file /run/secrets/web/cert.pem --tls-key-file /run/secrets/web/key.pem
"#,
    request: b"PING\r\nQUIT\r\n",
    response: b"+PONG",
    ..NGINX
};

impl Server {
    fn start(&self, node: &Node, address: &str) {
        // The host's libraries come first, because libc must match the host's dynamic loader.
        let lib = format!("lib/{}-linux-gnu", std::env::consts::ARCH);
        let libraries = format!("/{lib}:{MOUNT_POINT}/{lib}:{MOUNT_POINT}/usr/{lib}");
        // PostgreSQL needs a user that is listed in /etc/passwd.
        let create_command = format!(
            "service create -d --name web --user 65534 -e ROOT={MOUNT_POINT} -e LD_LIBRARY_PATH={libraries}"
        );
        let cert = format!("web,{}", self.reload);
        let rest = ["--cert", &cert, "--", "sh", "-ec", self.script, "sh", address];
        node.coffer(&create_command.split(' ').chain(rest).collect::<Vec<_>>()).assert_ok();
    }

    /// Makes one request after a full handshake, and returns the server's serial number.
    fn request(&self, address: &str, bundle: &str) -> io::Result<String> {
        let mut socket = TcpStream::connect(address)?;
        socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
        socket.set_nodelay(true)?;
        if !self.start_tls.is_empty() {
            socket.write_all(self.start_tls)?;
            socket.read_exact(&mut [0])?;
        }

        let mut stream = StreamOwned::new(client(bundle), socket);
        let mut response = Vec::new();
        stream.write_all(self.request)?;

        // Not every server closes TLS cleanly, so only the response counts.
        let read_result = stream.read_to_end(&mut response);
        if !response.starts_with(self.response) {
            return Err(io::Error::other(format!(
                "{read_result:?} after '{}'",
                response.escape_ascii()
            )));
        }

        let leaf = Summary::from_der(&stream.conn.peer_certificates().unwrap()[0]).unwrap();
        Ok(leaf.serial.unwrap().to_string())
    }
}

fn client(bundle: &str) -> ClientConnection {
    let mut roots = RootCertStore::empty();
    for root in CertificateDer::pem_slice_iter(bundle.as_bytes()) {
        roots.add(root.unwrap()).unwrap();
    }
    let mut config =
        ClientConfig::builder_with_provider(coffer_ciphers::classical_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
    config.resumption = Resumption::disabled();
    ClientConnection::new(Arc::new(config), "web".try_into().unwrap()).unwrap()
}

/// A client that connects repeatedly, and its results so far.
#[derive(Default)]
struct Load {
    bundle: Mutex<String>,
    serials: Mutex<BTreeSet<String>>,
    errors: Mutex<Vec<io::Error>>,
}

impl Load {
    fn run(&self, server: &Server, address: &str, is_done: &AtomicBool) {
        while !is_done.load(Ordering::Relaxed) {
            let bundle = self.bundle.lock().unwrap().clone();
            match server.request(address, &bundle) {
                Ok(serial) => drop(self.serials.lock().unwrap().insert(serial)),
                Err(error) => self.errors.lock().unwrap().push(error),
            }
            thread::sleep(PACE);
        }
    }

    /// Returns whether the server has presented this certificate. Panics if any request failed.
    fn has_seen(&self, serial: &str) -> bool {
        let errors = format!("{:?}", self.errors.lock().unwrap());
        assert_eq!(errors, "[]", "requests failed");
        self.serials.lock().unwrap().contains(serial)
    }
}

/// Prints the server's output if the test fails.
struct LogsOnFailure<'a>(&'a Node);

impl Drop for LogsOnFailure<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            let logs = self.0.coffer(&["service", "logs", "--timestamps", "--tail", "40", "web"]);
            eprintln!("{}{}", logs.stdout, logs.stderr);
        }
    }
}

fn assert_serves_during_renewal(server: &Server) {
    let node = Node::for_test();
    let root = debian_image(server.image.0, server.image.1);
    let daemon = start_with_mount(&node, root.to_str().unwrap());
    let address = unique_address();
    let _logs = LogsOnFailure(&node);

    node.coffer(&["cluster", "init"]).assert_ok();
    server.start(&node, &address);
    let bundle = node.coffer(&["cert", "roots"]).assert_ok();
    let first = wait_for("the server responds", || server.request(&address, &bundle).ok());

    let clients = [(); 2].map(|()| Load { bundle: bundle.clone().into(), ..Load::default() });
    let is_done = AtomicBool::new(false);
    let last = thread::scope(|scope| {
        let _stop = StopOnDrop(&is_done);
        for client in &clients {
            scope.spawn(|| client.run(server, &address, &is_done));
        }
        renew_and_rotate(&node, &clients, first)
    });
    assert!(clients.iter().all(|client| client.has_seen(&last)));

    let tasks = node.coffer(&["service", "ps", "--format", "{{.CurrentState}}", "web"]).assert_ok();
    assert!(tasks.starts_with("Running") && tasks.lines().count() == 1, "{tasks}");

    let logs = node.coffer(&["service", "logs", "web"]);
    let logs = logs.stdout + &logs.stderr;
    for rejection in ["mismatch", "[emerg]", "[ALERT]", "not reloaded", "Failed to load"] {
        assert!(!logs.contains(rejection), "{logs}");
    }

    daemon.stop();
}

/// Returns the last serial number. The first client keeps its original bundle, and the second
/// always uses the newest one.
fn renew_and_rotate(node: &Node, clients: &[Load; 2], mut serial: String) -> String {
    let next_served = |previous: &str| {
        let next = wait_for("a new certificate", || {
            let serials = node.coffer(&["cert", "ps", "-q", "web"]).assert_ok();
            serials.lines().find(|line| *line != previous).map(str::to_owned)
        });
        wait_until("both clients see it", || clients.iter().all(|client| client.has_seen(&next)));
        next
    };

    for _ in 0..RENEWALS {
        node.coffer(&["cert", "renew", "web"]).assert_ok();
        serial = next_served(&serial);
    }

    let old = node.coffer(&["cert", "roots"]).assert_ok();
    node.coffer(&["cert", "ca", "rotate", "--root", "--detach"]).assert_ok();
    wait_until("the old root leaves the bundle", || {
        let newest = node.coffer(&["cert", "roots"]).assert_ok();
        clients[1].bundle.lock().unwrap().clone_from(&newest);
        !newest.contains(old.trim())
    });

    // Make both clients complete a request after the rotation.
    clients.iter().for_each(|client| client.serials.lock().unwrap().clear());
    next_served(&serial)
}

#[test]
#[ignore = "needs nginx: run .ci/interop certificates"]
fn nginx_serves_through_renewals_and_root_rotation() {
    assert_serves_during_renewal(&NGINX);
}

#[test]
#[ignore = "needs HAProxy: run .ci/interop certificates"]
fn haproxy_serves_through_renewals_and_root_rotation() {
    assert_serves_during_renewal(&HAPROXY);
}

#[test]
#[ignore = "needs PostgreSQL: run .ci/run"]
fn postgres_serves_through_renewals_and_root_rotation() {
    assert_serves_during_renewal(&POSTGRES);
}

#[test]
#[ignore = "needs Redis: run .ci/interop certificates"]
fn redis_serves_through_renewals_and_root_rotation() {
    assert_serves_during_renewal(&REDIS);
}
