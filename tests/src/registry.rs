//! A password-protected registry that serves one image, `private/box:1`.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use crate::engine::Engine;
use crate::run::Run;
use crate::scratch::Scratch;

/// The `Authorization` header for `user:password`.
const BASIC: &str = "Basic dXNlcjpwYXNzd29yZA==";
const MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
/// The timeout for a client that stalls in the middle of a request.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// A registry server that runs for the rest of the test.
pub struct Registry {
    port: u16,
    /// The digest of the image's manifest.
    pub digest: String,
}

/// The content type and body for each path.
type Pages = BTreeMap<String, (&'static str, Vec<u8>)>;

impl Registry {
    /// Exports an image from the engine and serves it.
    pub fn serve_image(engine: &Engine, image: &str) -> Self {
        let scratch = Scratch::new();
        let archive = scratch.path("image.tar");
        let dir = scratch.path("image");
        fs::create_dir(&dir).expect("the scratch directory should be writable");

        let archive = archive.to_str().expect("test paths are UTF-8");
        let socket = format!("unix://{}", engine.socket().display());
        let mut save = engine.client();
        save.env("DOCKER_HOST", socket).args(["save", "-o", archive, image]);
        Run::execute(&mut save, b"").assert_ok();
        let status = Command::new("tar").args(["-xf", archive]).current_dir(&dir).status();
        assert!(status.expect("tar should be available").success());

        let read_file =
            |name: &str| fs::read(dir.join(name)).expect("the file should be in the archive");
        let contents: Value = serde_json::from_slice(&read_file("manifest.json"))
            .expect("the manifest should be JSON");
        let config = &contents[0]["Config"];
        let layer = &contents[0]["Layers"][0];
        let config = read_file(config.as_str().expect("the manifest should name a config"));
        let layer = read_file(layer.as_str().expect("the manifest should name a layer"));

        let config_json: Value =
            serde_json::from_slice(&config).expect("the config should be JSON");
        let layer_digest =
            config_json["rootfs"]["diff_ids"][0].as_str().expect("the config should list a layer");
        let config_digest =
            contents[0]["Config"].as_str().expect("the manifest should name a config");
        let config_digest =
            config_digest.rsplit('/').next().expect("the config path should have a file name");
        let config_digest = format!("sha256:{}", config_digest.trim_end_matches(".json"));

        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": {
                "mediaType": "application/vnd.docker.container.image.v1+json",
                "size": config.len(),
                "digest": config_digest,
            },
            "layers": [{
                "mediaType": "application/vnd.docker.image.rootfs.diff.tar.gzip",
                "size": layer.len(),
                "digest": layer_digest,
            }],
        });

        let octet_stream = "application/octet-stream";
        let manifest = manifest.to_string().into_bytes();
        fs::write(scratch.path("manifest"), &manifest)
            .expect("the scratch directory should be writable");
        let output = Command::new("sha256sum").arg(scratch.path("manifest")).output();
        let stdout = String::from_utf8(output.expect("sha256sum should be available").stdout)
            .expect("the output should be UTF-8");
        let digest = stdout.split(' ').next().expect("the output should start with the digest");

        let pages = [
            ("/v2/".to_owned(), ("application/json", b"{}".to_vec())),
            ("/v2/private/box/manifests/1".to_owned(), (MANIFEST, manifest.clone())),
            (format!("/v2/private/box/manifests/sha256:{digest}"), (MANIFEST, manifest)),
            (format!("/v2/private/box/blobs/{config_digest}"), (octet_stream, config)),
            (format!("/v2/private/box/blobs/{layer_digest}"), (octet_stream, layer)),
        ];

        let listener = TcpListener::bind("0.0.0.0:0").expect("a port should be free");
        let port = listener.local_addr().expect("the listener should have an address").port();
        let pages: Arc<Pages> = Arc::new(pages.into());
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let pages = Arc::clone(&pages);
                std::thread::spawn(move || respond(stream, &pages));
            }
        });
        Self { port, digest: format!("sha256:{digest}") }
    }

    pub fn port(&self) -> u16 {
        self.port
    }
}

/// Handles a single request and closes the connection.
fn respond(mut stream: TcpStream, pages: &Pages) {
    stream.set_read_timeout(Some(READ_TIMEOUT)).ok();
    let mut head = Vec::new();
    let mut byte = [0];
    while !head.ends_with(b"\r\n\r\n") {
        // Docker Engine tries TLS first. Close such a connection so that it falls back to plain
        // HTTP.
        if !matches!(stream.read(&mut byte), Ok(1)) || head.first() == Some(&0x16) {
            return;
        }
        head.push(byte[0]);
    }

    let head = String::from_utf8_lossy(&head).into_owned();
    let mut words = head.split(' ');
    let method = words.next().unwrap_or_default();
    let path = words.next().unwrap_or_default();
    let is_authorized = head.lines().any(|line| {
        line.split_once(": ").is_some_and(|(name, value)| {
            name.eq_ignore_ascii_case("authorization") && value == BASIC
        })
    });

    let empty_page = ("application/json", b"{}".to_vec());
    let (status, (content_type, body)) = match pages.get(path).filter(|_| is_authorized) {
        Some(page) => ("200 OK", page),
        None if is_authorized => ("404 Not Found", &empty_page),
        None => ("401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"private\"", &empty_page),
    };

    let head = format!(
        "HTTP/1.1 {status}\r\nDocker-Distribution-Api-Version: registry/2.0\r\nContent-Type: {content_type}\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    let body: &[u8] = if method == "HEAD" { b"" } else { body };
    stream.write_all(&[head.as_bytes(), body].concat()).ok();
}
