//! A minimal ACME client that can also send invalid requests.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::sync::Arc;

use coffer_pki::pem::{encode_url, pem_to_der};
use coffer_tests::wait::WAIT_TIMEOUT;
use coffer_tests::{Node, Run, wait_for};
use data_encoding::BASE64URL_NOPAD;
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
use serde_json::{Value, json};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::access::people::{api_addr, as_root, words};

/// The output of `coffer cert acme create`.
#[derive(Clone)]
pub(crate) struct Eab {
    pub directory: String,
    pub id: String,
    pub hmac: String,
}

impl Eab {
    #[track_caller]
    pub(crate) fn create(node: &Node, flags: &str) -> Self {
        Self::from_output(node.coffer(&words(&format!("cert acme create {flags}"))))
    }

    #[track_caller]
    pub(crate) fn from_output(run: Run) -> Self {
        let output = run.assert_ok();
        let field = |name| output.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim();
        let [directory, id, hmac] = ["Directory:", "Key ID:", "HMAC key:"].map(field);
        Self { directory: directory.into(), id: id.into(), hmac: hmac.into() }
    }

    /// Builds an external account binding. `changes` overrides members of its header.
    pub(crate) fn binding(&self, server: &Server, key: &KeyPair, changes: Value) -> Value {
        let header = json!({"alg": "HS256", "kid": self.id, "url": server.url("new-account")});
        let secret = BASE64URL_NOPAD.decode(self.hmac.as_bytes()).unwrap();
        let secret = hmac::Key::new(hmac::HMAC_SHA256, &secret);
        jws(merged(header, changes), &jwk(key).to_string(), |text| hmac::sign(&secret, text))
    }
}

#[derive(Debug)]
pub(crate) struct Reply {
    pub status: u16,
    head: String,
    pub body: String,
}

impl Reply {
    #[track_caller]
    pub(crate) fn header(&self, name: &str) -> String {
        let value = self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        value.unwrap_or_else(|| panic!("no {name} in {self:?}")).to_owned()
    }

    #[track_caller]
    pub(crate) fn json(&self, status: u16) -> Value {
        assert_eq!(self.status, status, "{self:?}");
        serde_json::from_str(&self.body).unwrap_or_default()
    }

    #[track_caller]
    pub(crate) fn problem(&self, status: u16, kind: &str) -> Value {
        let problem = self.json(status);
        assert_eq!(problem["type"], format!("urn:ietf:params:acme:error:{kind}"), "{self:?}");
        assert_eq!(self.header("content-type"), "application/problem+json");
        problem
    }
}

/// The API port of one manager.
#[derive(Clone)]
pub(crate) struct Server {
    addr: String,
    /// The value of the `Host` header.
    pub host: String,
    /// The address that requests come from.
    pub source: Ipv4Addr,
    pub ca: String,
    tls: Arc<ClientConfig>,
}

impl Server {
    /// Waits until the manager serves ACME.
    pub(crate) fn for_node(node: &Node) -> Self {
        let ca = as_root(node, "cluster api --ca") + "\n";
        let mut roots = RootCertStore::empty();
        roots.add(pem_to_der(&ca).unwrap().remove(0).into()).unwrap();
        let tls = ClientConfig::builder_with_provider(coffer_ciphers::classical_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let server = Self {
            addr: api_addr(node),
            host: api_addr(node),
            source: Ipv4Addr::UNSPECIFIED,
            ca,
            tls: Arc::new(tls),
        };
        wait_for("the API port", || server.send("GET", "directory", "text/plain", ""));
        server
    }

    /// Returns the URL of a resource on this manager, given its name or its URL on any manager.
    pub(crate) fn url(&self, resource: &str) -> String {
        format!("https://{}{}", self.host, path(resource))
    }

    pub(crate) fn send(
        &self,
        method: &str,
        resource: &str,
        content_type: &str,
        body: &str,
    ) -> Option<Reply> {
        let name = self.addr.split(':').next()?.to_owned().try_into().unwrap();
        let socket =
            net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)
                .unwrap();
        net::bind(&socket, &SocketAddrV4::new(self.source, 0)).unwrap();
        net::connect(&socket, &self.addr.parse::<SocketAddrV4>().unwrap()).ok()?;
        let socket = TcpStream::from(socket);
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).and(socket.set_nodelay(true)).unwrap();

        let tls = ClientConnection::new(Arc::clone(&self.tls), name).unwrap();
        let mut stream = StreamOwned::new(tls, socket);

        let mut text = String::new();
        let path = path(resource);
        let host = &self.host;
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\
             Content-Type: {content_type}\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).ok()?;

        stream.read_to_string(&mut text).ok();
        let (head, body) = text.split_once("\r\n\r\n")?;
        let status = head.split(' ').nth(1)?.parse().ok()?;
        Some(Reply { status, head: head.to_owned(), body: body.to_owned() })
    }

    pub(crate) fn get(&self, resource: &str) -> Reply {
        self.send("GET", resource, "text/plain", "").unwrap()
    }

    pub(crate) fn post(&self, resource: &str, jws: &Value) -> Reply {
        self.send("POST", resource, "application/jose+json", &jws.to_string()).unwrap()
    }

    pub(crate) fn nonce(&self) -> String {
        self.get("new-nonce").header("replay-nonce")
    }
}

/// A key, which signs with `kid` once it has an account and with `jwk` until then.
pub(crate) struct Client {
    pub server: Server,
    pub key: KeyPair,
    pub account: Option<String>,
}

impl Client {
    pub(crate) fn new(server: &Server) -> Self {
        Self {
            server: server.clone(),
            key: KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            account: None,
        }
    }

    #[track_caller]
    pub(crate) fn registered(server: &Server, eab: &Eab) -> Self {
        let client = Self::new(server);
        let reply = client.register(eab);
        assert_eq!(reply.json(201)["status"], "valid");
        Self { account: Some(reply.header("location")), ..client }
    }

    pub(crate) fn register(&self, eab: &Eab) -> Reply {
        let binding = eab.binding(&self.server, &self.key, json!({}));
        self.post("new-account", json!({"externalAccountBinding": binding}))
    }

    /// Signs a request. `changes` overrides members of its header, and `null` removes one.
    pub(crate) fn sign(&self, resource: &str, payload: &str, changes: Value) -> Value {
        let header = json!({
            "alg": "ES256", "url": self.server.url(resource), "nonce": self.server.nonce(),
            "kid": self.account, "jwk": self.account.is_none().then(|| jwk(&self.key)),
        });
        let random = SystemRandom::new();
        let der = self.key.serialized_der();
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, der, &random).unwrap();
        jws(merged(header, changes), payload, |text| key.sign(&random, text).unwrap())
    }

    pub(crate) fn send(&self, resource: &str, payload: &str, changes: Value) -> Reply {
        self.server.post(resource, &self.sign(resource, payload, changes))
    }

    pub(crate) fn post(&self, resource: &str, payload: Value) -> Reply {
        self.send(resource, &payload.to_string(), json!({}))
    }

    pub(crate) fn read(&self, url: &Value) -> Reply {
        self.send(url.as_str().unwrap(), "", json!({}))
    }

    pub(crate) fn order(&self, names: &[&str], extra: Value) -> Reply {
        self.post("new-order", merged(identifiers(names), extra))
    }

    pub(crate) fn finalize(&self, order: &Value, csr: &[u8]) -> Reply {
        self.post(order["finalize"].as_str().unwrap(), json!({"csr": encode_url(csr)}))
    }

    /// Gets a certificate. Returns its chain as DER, and a client that has its key.
    #[track_caller]
    pub(crate) fn issue(&self, names: &[&str], extra: Value) -> (Vec<Vec<u8>>, Self) {
        let order = self.order(names, extra).json(201);
        let holder = Self::new(&self.server);
        let order = self.finalize(&order, &csr(names, &holder.key)).json(200);
        (pem_to_der(&self.read(&order["certificate"]).body).unwrap(), holder)
    }

    pub(crate) fn revoke(&self, certificate: &[u8], reason: u8) -> Reply {
        self.post("revoke-cert", json!({"certificate": encode_url(certificate), "reason": reason}))
    }
}

pub(crate) fn identifiers(names: &[&str]) -> Value {
    let kind = |name: &str| if name.starts_with("10.") { "ip" } else { "dns" };
    let identifiers: Vec<_> =
        names.iter().map(|name| json!({"type": kind(name), "value": name})).collect();
    json!({"identifiers": identifiers})
}

pub(crate) fn csr(names: &[&str], key: &KeyPair) -> Vec<u8> {
    let names: Vec<_> = names.iter().map(ToString::to_string).collect();
    let mut request = CertificateParams::new(names).unwrap();
    request.distinguished_name = DistinguishedName::new();
    request.serialize_request(key).unwrap().der().to_vec()
}

pub(crate) fn jwk(key: &KeyPair) -> Value {
    let (x, y) = key.public_key_raw()[1..].split_at(32);
    json!({"kty": "EC", "crv": "P-256", "x": encode_url(x), "y": encode_url(y)})
}

fn jws<S: AsRef<[u8]>>(header: Value, payload: &str, sign: impl Fn(&[u8]) -> S) -> Value {
    let [header, payload] = [&header.to_string(), payload].map(|part| encode_url(part.as_bytes()));
    let signature = encode_url(sign(format!("{header}.{payload}").as_bytes()).as_ref());
    json!({"protected": header, "payload": payload, "signature": signature})
}

fn merged(mut object: Value, changes: Value) -> Value {
    let members = object.as_object_mut().unwrap();
    members.extend(changes.as_object().unwrap().clone());
    members.retain(|_, value| !value.is_null());
    object
}

fn path(resource: &str) -> String {
    format!("/acme/{}", resource.rsplit("/acme/").next().unwrap())
}
