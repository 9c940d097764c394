//! An HTTPS server that receives webhook messages, and fails or hangs on demand.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use data_encoding::BASE64;
use ring::hmac;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio_rustls::TlsAcceptor;

use crate::{Node, authority, wait_for};

/// The secret part of the receiver's URL, and its signing key.
pub const PATH: &str = "/services/T0/B0/XmXq8Lw3Zr5Vt7Ny";
pub const KEY: &str = "c2lnbmluZy1rZXktZm9yLXRoZS10ZXN0cyEh";

/// A running receiver. It ignores requests with a wrong path or signature.
pub struct Receiver {
    pub origin: String,
    certificate: String,
    inbox: Arc<Mutex<Inbox>>,
    /// Dropping the runtime stops the server.
    _runtime: Runtime,
}

/// One attempt to deliver a message.
#[derive(Clone, Debug)]
pub struct Delivery {
    pub id: String,
    pub body: Value,
    pub status: Option<u16>,
}

struct Inbox {
    status: Option<u16>,
    deliveries: Vec<Delivery>,
}

impl Receiver {
    pub fn start() -> Self {
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let config = authority::config(vec![identity.cert.der().clone()], &identity.signing_key);
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let origin = format!("https://{}", listener.local_addr().unwrap());
        let inbox = Arc::new(Mutex::new(Inbox { status: Some(200), deliveries: Vec::new() }));
        let shared = Arc::clone(&inbox);
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(acceptor.clone(), stream, Arc::clone(&shared)));
            }
        });
        Self { origin, certificate: identity.cert.pem(), inbox, _runtime: runtime }
    }

    /// Makes this receiver the cluster's webhook, and returns the command's output.
    #[track_caller]
    pub fn subscribe(&self, node: &Node) -> String {
        let [ca, key] = [("ca", self.certificate.as_str()), ("key", KEY)]
            .map(|(name, text)| node.scratch().file(name, text.as_bytes()).display().to_string());
        let args = ["webhook", "set", "--ca", &ca, "--key-file", &key, "-"];
        node.coffer_with_input(&args, format!("{}{PATH}\n", self.origin).as_bytes()).assert_ok()
    }

    /// Sets the status of further responses. With `None`, the receiver never responds.
    pub fn respond_with(&self, status: Option<u16>) {
        self.inbox.lock().unwrap().status = status;
    }

    /// Returns all attempts to deliver a message of this type whose data contains `text`.
    pub fn attempts(&self, kind: &str, text: &str) -> Vec<Delivery> {
        let mut deliveries = self.inbox.lock().unwrap().deliveries.clone();
        deliveries.retain(|delivery| {
            delivery.body["type"] == kind && delivery.body["data"].to_string().contains(text)
        });
        deliveries
    }

    /// Waits until such a message has been accepted, and returns it.
    #[track_caller]
    pub fn wait_for(&self, kind: &str, text: &str) -> Delivery {
        wait_for(&format!("the webhook receives {kind} with {text}"), || {
            self.attempts(kind, text).into_iter().find(|delivery| delivery.status == Some(200))
        })
    }
}

async fn serve(tls: TlsAcceptor, stream: TcpStream, inbox: Arc<Mutex<Inbox>>) -> io::Result<()> {
    let mut lines = BufReader::new(tls.accept(stream).await?).lines();
    let request = lines.next_line().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
    assert_eq!(request, format!("POST {PATH} HTTP/1.1"));

    let mut headers = BTreeMap::new();
    while let Some((name, value)) = lines.next_line().await?.unwrap_or_default().split_once(": ") {
        headers.insert(name.to_owned(), value.to_owned());
    }

    let mut stream = lines.into_inner();
    let mut body = String::new();
    (&mut stream)
        .take(headers["content-length"].parse().unwrap())
        .read_to_string(&mut body)
        .await?;

    let id = headers["webhook-id"].clone();
    let key = hmac::Key::new(hmac::HMAC_SHA256, &BASE64.decode(KEY.as_bytes()).unwrap());
    let tag = hmac::sign(&key, format!("{id}.{}.{body}", headers["webhook-timestamp"]).as_bytes());
    assert_eq!(headers["webhook-signature"], format!("v1,{}", BASE64.encode(tag.as_ref())));

    let body = serde_json::from_str(&body)?;
    let status = inbox.lock().unwrap().status;
    inbox.lock().unwrap().deliveries.push(Delivery { id, body, status });

    if let Some(status) = status {
        // The announced body never arrives, so a client that waited for it would time out.
        let head = format!("HTTP/1.1 {status} X\r\nlocation: {PATH}\r\ncontent-length: 9\r\n\r\n");
        stream.write_all(head.as_bytes()).await?;
        stream.flush().await?;
    }
    stream.read_u8().await.map(drop)
}
