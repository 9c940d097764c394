//! The fuzz targets. Each parses arbitrary bytes, and checks that any accepted result is consistent
//! with the input. They use the same keys as the golden vectors, so that mutated vectors get past
//! the first checks.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use coffer_core::access::{IdentityName, Issuer, JwtLogin, Network, PolicyFile};
use coffer_core::cluster::balancer::{Balancers, ProxyHeader};
use coffer_core::id::{ClusterId, ObjectId, ServiceId, TaskId};
use coffer_core::labels::Labels;
use coffer_core::name::{SecretName, ServiceName, Target};
use coffer_core::service::assignment::TaskMetadata;
use coffer_core::template::{Template, TemplateData, TemplateLookup, WorkBudget};
use coffer_core::time::Timestamp;
use coffer_pki::access_token::AccessToken;
use coffer_pki::acme::{Jws, Nonce, Operation, Sender, parse_certificate_id};
use coffer_pki::csr::{self, CSR_BYTES_MAX};
use coffer_pki::external::{self, RequestedIdentity};
use coffer_pki::identity::{Claim, Role};
use coffer_pki::import::{ImportRequest, import};
use coffer_pki::jwt::{ExpectedClaims, Jwt, KeySet, parse_discovery_url};
use coffer_pki::key::KeyDocument;
use coffer_pki::login::{LoginLine, SSH_NAMESPACE, certificate_pem};
use coffer_pki::oidc::{DeviceCodes, Endpoints, Tokens};
use coffer_pki::pem::{encode_url, pem_to_der};
use coffer_pki::token::JoinToken;
use coffer_pki::validity::Validity;
use coffer_pki::workload::{self, Csr, DnsPattern, LeafPlan, Name, Serial, Signer, Summary, Usage};
use coffer_proto::swarmkit::{
    GetRootCaCertificateRequest, IssueNodeCertificateRequest, NodeCertificateStatusRequest,
};
use coffer_storage::disk_key::DiskKey;
use coffer_storage::keyring::Keyring;
use coffer_storage::log::{self, LogKey, Options};
use coffer_storage::node::Membership;
use coffer_storage::snapshot::read_records;
use prost::Message;

use crate::disk::{FaultyDisk, Image};

mod compose;
mod dns;
mod engines;
mod vault;

pub use compose::{env_file, placeholder};
pub use dns::dns;
pub use engines::{engine_reply, systemctl_show};
pub use vault::{vault_body, vault_path};

/// Passes the names of all targets to another macro.
macro_rules! for_all_targets {
    ($action:ident) => {
        $action! {
            acme_json acme_jws audit backup balancer ca_answer certificate csr disk_key dns
            engine_reply env_file join_token jwt keyring labels log_segment login name node
            object_id oidc pem placeholder policy_file root snapshot strangers systemctl_show
            template vault_body vault_path workload
        }
    };
}

const DISK_KEY: [u8; 32] = [1; 32];
const OPTIONS: Options =
    Options { segment_bytes: 32 << 10, batch_bytes: 8 << 10, keep_bytes: usize::MAX };

/// Fuzzes ACME's payloads. The first line names the resource. Errors must be safe to print.
pub fn acme_json(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (resource, payload) = text.split_once('\n').unwrap_or((&text, ""));
    match Operation::parse(&format!("https://ca/acme/{resource}"), payload.as_bytes()) {
        Ok(Operation::NewOrder(order)) => {
            assert!((1..=100).contains(&order.identifiers.len()));
            for name in order.identifiers.iter().filter_map(|identifier| identifier.name().ok()) {
                assert!(name.to_string().len() <= 253);
            }
            std::hint::black_box(order.replaces.as_deref().and_then(parse_certificate_id));
        }
        Ok(_) => {}
        Err(problem) => assert!(!problem.detail.contains(char::is_control)),
    }
}

/// Fuzzes ACME's JWS, both as a whole and by its protected header. Nothing may verify.
pub fn acme_jws(data: &[u8]) {
    let header = encode_url(data);
    let signature = encode_url(&[1; 64]);
    let wrapped = format!(r#"{{"protected":"{header}","payload":"","signature":"{signature}"}}"#);
    for jws in [Jws::parse(wrapped.as_bytes()), Jws::parse(data)].into_iter().flatten() {
        assert_eq!(jws.nonce.as_ref().and_then(|text| Nonce::parse(text, b"salt", 0)), None);
        if let Sender::Key(key) = &jws.sender {
            assert!(jws.verify(key, &jws.url).is_err(), "{:?}", key.digest());
        }
    }
}

/// Fuzzes audit records and checkpoints. A checkpoint must be impossible to forge without the key.
pub fn audit(data: &[u8]) {
    if let Some(record) = coffer_audit::Record::decode(1, data) {
        assert!(record.actor.note.as_str().is_ascii() && record.touched.len() <= data.len());
    }
    let line = String::from_utf8_lossy(data);
    let key = coffer_core::keys::seal::Plaintext::new(vec![7; 32]);
    assert!(coffer_core::audit::Checkpoint::parse(&line, &key).is_err());
}

/// Fuzzes the decrypted contents of a backup, which anyone who knows the public key can forge. The
/// records are the same as a snapshot's.
pub fn backup(data: &[u8]) {
    let Ok((mut reader, _)) = coffer_backup::Reader::start(data) else { return };
    if let Ok(body) = reader.read_keyring() {
        Keyring::from_body(&body).ok();
    }
    let mut restored = coffer_raft::ViewReader::default();
    // Ignore the checksum at the end, which a forger would compute.
    while let Ok(Some(record)) = reader.read_record() {
        if restored.add_record(&record).is_err() {
            return;
        }
    }
    if let Ok(view) = restored.finish() {
        view.push_records(|_| Ok(())).expect("a restored state should be writable");
    }
}

/// Fuzzes log recovery. The first 32 KiB form one segment, and the rest form the next.
pub fn log_segment(data: &[u8]) {
    let mut image = Image::default();
    let first_len = data.len().min(8 << 12);
    image.put("0000000000000001.seg", data[..first_len].to_vec());
    if data.len() > first_len {
        image.put("0000000000000002.seg", data[first_len..].to_vec());
    }
    let disk_key = Arc::new(
        DiskKey::generate(|bytes| bytes.fill(1)).expect("allocating a key should succeed"),
    );
    let key = LogKey { context: b"node".to_vec(), disk_key };
    let disk = Arc::new(FaultyDisk::from(image));
    let opened = log::open(disk, key, OPTIONS, Box::new(|| [9; 32]), Box::new(|_| {}));
    if let Ok((recovered, _writer)) = opened {
        // Entries cannot be forged without the key, and the golden log has only one.
        assert!(recovered.entries.len() <= 1, "{} entries", recovered.entries.len());
    }
}

/// Fuzzes policy files and their embedded tests. Every error must point to an existing line.
pub fn policy_file(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let errors = match PolicyFile::parse(&text) {
        Ok(file) => file.failures(&file, Timestamp::default()),
        Err(error) => vec![error],
    };
    assert!(errors.iter().all(|error| (1..=text.lines().count()).contains(&error.line)));
}

/// Fuzzes snapshots, using the golden cluster's keys.
pub fn snapshot(data: &[u8]) {
    let ring = Keyring::with_first_key(|key| key.fill(3)).expect("allocating a key should succeed");
    let cluster = ClusterId::from_entropy([1; 17]);
    let mut bytes = 0;
    let add = |record: &[u8]| {
        bytes += record.len();
        Some(())
    };
    if read_records("s", data, &ring, cluster, add).is_ok() {
        assert!(bytes <= data.len(), "the output is larger than the input");
    }
}

/// Fuzzes keyring files, using the golden disk key.
pub fn keyring(data: &[u8]) {
    if let Ok(ring) = Keyring::parse(&DISK_KEY, b"here", data) {
        assert_ne!(ring.newest().epoch.0, 0);
    }
}

/// Fuzzes disk key files. Their checksum is not keyed, so a mutated file can still be valid.
pub fn disk_key(data: &[u8]) {
    if let Ok(key) = DiskKey::parse(data) {
        assert!(data.windows(32).any(|window| window == key.expose()));
    }
}

/// Fuzzes node records, using the golden disk key.
pub fn node(data: &[u8]) {
    if let Ok(membership) = Membership::parse(&DISK_KEY, data) {
        let nonce = data[16..40].try_into().expect("a valid record includes a nonce");
        assert_eq!(membership.to_file(&DISK_KEY, nonce), data);
    }
}

/// Fuzzes join token parsing.
pub fn join_token(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    if let Ok(token) = JoinToken::parse(text) {
        assert_eq!(token.to_text().as_str(), text);
    }
}

/// Fuzzes the parsing of unverified node certificates.
pub fn certificate(data: &[u8]) {
    if let Ok(claim) = Claim::from_der(data) {
        for id in [&claim.cluster, &claim.node] {
            assert!(id.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit()));
            assert!(data.windows(id.len()).any(|window| window == id.as_bytes()));
        }
        assert!(claim.not_before_secs <= claim.not_after_secs);
    }
}

/// Fuzzes DER and PEM CSRs. Only the unmodified ones in the corpus are valid.
pub fn csr(data: &[u8]) {
    if csr::read(data).is_ok() {
        assert!(data.len() <= CSR_BYTES_MAX);
    }
}

/// Fuzzes external CA responses. The corpus has one valid response, and any accepted mutation must
/// have the same node and key.
pub fn ca_answer(data: &[u8]) {
    let request = include_bytes!("../../../pki/vectors/plain.pem");
    let public_key = csr::read(request).expect("the test CSR should be valid");
    let root = include_str!("../../../pki/vectors/authority-p384.pem");
    let identity = RequestedIdentity { cluster: "cluster", node: "node", role: Role::Manager };
    if let Ok(pem) = external::parse_response(data, &identity, &public_key, root, 1_800_000_000) {
        let der = pem_to_der(&pem).expect("our own PEM output should parse");
        let claim = Claim::from_der(&der[0]).expect("an accepted certificate should parse");
        assert_eq!((claim.node.as_str(), claim.key), ("node", public_key.digest()));
    }
}

/// Fuzzes the unauthenticated requests on the node port. Each field must either parse into a
/// validated type or be rejected.
pub fn strangers(data: &[u8]) {
    if let Ok(request) = IssueNodeCertificateRequest::decode(data) {
        csr(&request.csr);
        join_token(request.token.trim().as_bytes());
    }
    if let Ok(request) = NodeCertificateStatusRequest::decode(data) {
        object_id(request.node_id.as_bytes());
    }
    GetRootCaCertificateRequest::decode(data).ok();
}

/// Fuzzes PEM bundles. The decoded size must be consistent with the length of the base64 input.
pub fn pem(data: &[u8]) {
    if Validity::from_first_certificate(data).is_some() {
        assert!(data.windows(11).any(|window| window == b"CERTIFICATE"));
    }
    let Ok(text) = std::str::from_utf8(data) else { return };
    if let Ok(certificates) = pem_to_der(text) {
        assert!(!certificates.is_empty());
        let bytes: usize = certificates.iter().map(Vec::len).sum();
        assert!(bytes * 4 / 3 <= text.len());
    }
}

/// Fuzzes the import of a root certificate.
pub fn root(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let current_pem = include_str!("../../../pki/vectors/root-openssl-2.pem");
    let request = ImportRequest {
        certificate_pem: text,
        key_pem: None,
        current_pem,
        now_secs: 1_800_000_000,
    };
    if import(&request, &coffer_os::entropy::source()).is_ok() {
        assert_eq!(pem_to_der(text).map(|certificates| certificates.len()), Ok(1));
    }
}

/// Fuzzes workloads' names, patterns and CSRs, and imported CAs. Names must be in normal form.
pub fn workload(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let requested = Csr::parse(data).and_then(|csr| csr.names()).unwrap_or_default();
    for name in requested.into_iter().chain(Name::parse(&text)) {
        assert_eq!(Name::parse(&name.to_string()), Ok(name));
    }
    if let Ok(pattern) = DnsPattern::parse(&text) {
        assert_eq!(DnsPattern::parse(&pattern.to_string()), Ok(pattern));
    }
    let chain = certificate_pem(data) + include_str!("../../../pki/vectors/authority-rsa.pem");
    let key = KeyDocument::from_pem(include_str!("../../../pki/vectors/authority-p384-key.pem"));
    let key = key.expect("the vector is a key");
    let now_secs = 1_800_000_000;
    let random = coffer_os::entropy::source();
    let is_imported = workload::import(&chain, key.expose(), now_secs, &random).is_ok();
    assert_eq!(is_imported, data == include_bytes!("../corpus/workload/ca"));
    // A signer does not verify signatures, so mutated constraints reach the name check.
    let Ok(signer) = Signer::new(&chain, key.expose(), &random) else { return };
    let csr = Csr::parse(include_bytes!("../corpus/workload/pem")).expect("the seed is a CSR");
    let plan = LeafPlan {
        serial: Serial::from_random([1; 20]),
        now_secs,
        ttl_secs: 3_600,
        names: &["*.a.example", "10.0.0.1"].map(|name| Name::parse(name).expect("it is valid")),
        uri: None,
        common_name: None,
        usage: Usage::Server,
    };
    if let Ok(leaf) = signer.issue_leaf(&plan, &csr.key) {
        assert_eq!(Summary::from_pem(&leaf.pem).map(|leaf| leaf.key), Some(csr.key.digest()));
    }
}

/// Fuzzes SSH login signatures and login URLs. The signatures in the corpus are for a different
/// message.
pub fn login(data: &[u8]) {
    let armored = certificate_pem(data).replace("CERTIFICATE", "SSH SIGNATURE");
    assert!(coffer_pki::ssh::verify(&armored, SSH_NAMESPACE, b"never signed").is_err());
    let Ok(text) = std::str::from_utf8(data) else { return };
    if let Ok(line) = LoginLine::parse(text) {
        assert_eq!(line.to_text().as_str(), text);
    }
}

/// Fuzzes the headers of load balancers.
pub fn balancer(data: &[u8]) {
    let mut length = 0;
    while let Some(Ok(ProxyHeader::Incomplete(missing))) =
        data.get(..length).map(ProxyHeader::parse)
    {
        length += missing;
        assert!(missing > 0 && length <= 4_096);
    }
    let texts = ["10.0.0.0/24=x-forwarded-for".to_owned()];
    let balancers = Balancers::parse(&texts).expect("the network should be valid");
    let source_of = |connection: [u8; 4], appended: &[u8]| {
        let headers = data.split(|byte| *byte == b'\n').chain([appended]);
        let source = balancers.forwarded_source(IpAddr::from(connection).into(), headers);
        source.map(|source| source.address)
    };
    // Nothing that a client writes changes the outcome.
    assert_eq!(source_of([10, 0, 0, 1], b"1.1.1.1"), Ok([1; 4].into()));
    assert_eq!(source_of([2; 4], b"1.1.1.1"), Ok([2; 4].into()));
    source_of([10, 0, 0, 1], b"10.0.0.2").ok();
}

/// Fuzzes an OIDC provider's responses and group names, and the text form of an issuer.
pub fn oidc(data: &[u8]) {
    Endpoints::parse(data, "https://id").ok();
    Tokens::parse(200, data).ok();
    if let Ok(codes) = DeviceCodes::parse(200, data) {
        assert!(!format!("{}{}", codes.user_code, codes.url).contains(char::is_control));
    }
    let text = String::from_utf8_lossy(data);
    if let Ok(group) = IdentityName::parse(&format!("corp:{text}")) {
        assert!(!group.as_str().contains(|c: char| c.is_control() || c.is_whitespace()));
        assert_eq!(IdentityName::parse(group.as_str()), Ok(group));
    }
    if let Ok(issuer) = Issuer::parse(&text) {
        assert_eq!(Issuer::parse(&issuer.to_line()), Ok(issuer));
    }
}

/// Fuzzes program credentials and issuer responses. The input's lines are also encoded as the parts
/// of a JWT with a bogus signature.
pub fn jwt(data: &[u8]) {
    let corpus_keys = KeySet::parse(include_bytes!("../corpus/jwt/keys"))
        .expect("the corpus keys should be valid");
    let lines = data.split(|byte| *byte == b'\n').chain([&[1; 64][..]]);
    let token = lines.map(encode_url).collect::<Vec<_>>().join(".");
    let text = String::from_utf8_lossy(data);
    for jwt in [Jwt::parse(&token), Jwt::parse(&text)].into_iter().flatten() {
        let expected = ExpectedClaims {
            issuer: jwt.claimed_issuer(),
            audience: "a",
            other_audiences: &[],
            nonce: None,
        };
        assert!(jwt.verify(&corpus_keys, expected, 0).is_err());
    }
    if let Ok(keys) = KeySet::parse(data) {
        assert_eq!(KeySet::parse(keys.to_json().as_bytes()), Ok(keys));
    }
    if let Err(error) = parse_discovery_url(data, "https://ci", "jwks_uri") {
        assert!(!error.to_string().contains(char::is_control));
    }
    if let Ok(login) = JwtLogin::parse(&text) {
        assert_eq!(JwtLogin::parse(&login.to_string()), Ok(login));
    }
    if let Ok(network) = Network::parse(&text) {
        assert_eq!(Network::parse(&network.to_string()), Ok(network));
    }
    if let Ok(token) = AccessToken::parse(&text) {
        assert_eq!(token.expose().len(), 43);
    }
}

/// Fuzzes secret names, service names and target paths.
pub fn name(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    if let Ok(name) = SecretName::parse(text) {
        assert_eq!(name.as_str(), text);
        assert!(!text.split('/').any(|part| matches!(part, "" | "." | "..")), "{text:?}");
        assert!(!text.contains(['\0', '\n', '*', '%', '\'']), "{text:?}");
    }
    if let Ok(name) = ServiceName::parse(text) {
        assert_eq!(name.as_str(), text);
    }
    if let Ok(target) = Target::parse(text) {
        assert!(!target.as_str().split('/').any(|part| part == ".."), "{text:?}");
        assert!(!target.as_str().contains('\0'), "{text:?}");
    }
}

/// Fuzzes labels, given as `key=value` lines.
pub fn labels(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let pairs = text.lines().map(|line| line.split_once('=').unwrap_or((line, "")));
    let map: BTreeMap<String, String> =
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    if let Ok(labels) = Labels::parse(map.clone()) {
        assert_eq!(labels.as_map(), &map);
    }
}

/// Fuzzes object ID parsing.
pub fn object_id(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    if let Ok(id) = ObjectId::parse(text) {
        assert_eq!(id.as_str(), text);
    }
}

/// Fuzzes template rendering, which must terminate and must not leak secret values in errors.
pub fn template(data: &[u8]) {
    let labels = BTreeMap::from([("tier".to_owned(), "front".to_owned())]);
    let labels = Labels::parse(labels).expect("the labels should be valid");
    let service = ServiceId::from_entropy([1; 17]);
    let facts = TaskMetadata {
        service,
        service_name: "web".to_owned(),
        labels,
        slot: 1,
        team: String::new(),
    };
    let subject = TemplateData {
        task: TaskId::from_entropy([2; 17]),
        facts: &facts,
        node_id: "node",
        hostname: "host",
        os: "linux",
        architecture: "x86_64",
    };
    let mut lookup =
        |_: TemplateLookup, name: &str| (name.len() < 9).then(|| b"{{hunter2}}".to_vec());
    let rendered = Template::parse(data)
        .and_then(|template| template.render(&subject, Some(&mut lookup), &WorkBudget::default()));
    if let Err(error) = rendered {
        assert!(!error.to_string().contains("hunter2"));
    }
}
