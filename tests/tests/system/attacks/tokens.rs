//! Tests limited join tokens: which nodes they admit, and what error a rejected caller sees.

use std::collections::BTreeSet;
use std::thread;

use coffer_pki::csr;
use coffer_pki::key::{KeyDocument, SigningKey};
use coffer_tests::cluster::{form, leader, nodes, token};
use coffer_tests::{Impostor, Node, wait_until};
use prost::Message;
use tonic::{Code, Status};

use super::wait_settled;

const ISSUE: &str = "/docker.swarmkit.v1.NodeCA/IssueNodeCertificate";
const NO_TOKEN: &str = "A valid join token is necessary to join this cluster";
/// The token's use limit. `KEYS` nodes compete for these uses at the same time.
const USES: usize = 5;
const KEYS: usize = 12;

#[derive(Clone, PartialEq, Message)]
struct IssueRequest {
    #[prost(bytes = "vec", tag = "2")]
    csr: Vec<u8>,
    #[prost(string, tag = "3")]
    token: String,
    /// The supported feature level. Only nodes that run `cofferd` set this field.
    #[prost(uint32, tag = "1000")]
    coffer_level: u32,
    #[prost(uint32, tag = "1004")]
    protocol: u32,
}

#[derive(Clone, PartialEq, Message)]
struct IssueResponse {
    #[prost(string, tag = "1")]
    node_id: String,
}

/// Generates a certificate signing request for a new key.
pub(super) fn new_csr() -> Vec<u8> {
    let random = coffer_os::entropy::source();
    let document = KeyDocument::generate(&random).unwrap();
    csr::create(&SigningKey::parse(document.expose(), &random).unwrap()).unwrap().into_bytes()
}

/// Requests a node certificate from a manager and returns the node ID. With a token, the caller's
/// own certificate is ignored.
pub(super) fn request_certificate(
    impostor: &Impostor,
    manager: &Node,
    csr: &[u8],
    token: &str,
) -> Result<String, Status> {
    let request =
        IssueRequest { csr: csr.to_vec(), token: token.to_owned(), coffer_level: 1, protocol: 1 };
    let response = impostor.call(manager, ISSUE, &request)?;
    Ok(IssueResponse::decode(&response[..]).expect("the response decodes").node_id)
}

fn create(node: &Node, extra_args: &[&str]) -> String {
    let args = ["cluster", "join-token", "create", "--role", "manager", "-q"];
    node.coffer(&[&args[..], extra_args].concat()).assert_ok_trimmed()
}

fn list_tokens(node: &Node, format: &str) -> String {
    node.coffer(&["cluster", "join-token", "ls", "--format", format]).assert_ok().trim().to_owned()
}

fn assert_no_token(result: Result<String, Status>, reason: &str) {
    let refused = result.expect_err(reason);
    assert_eq!((refused.code(), refused.message()), (Code::InvalidArgument, NO_TOKEN), "{reason}");
}

/// `.ci/long from-0.10` does the same with the real version 0.10.
#[test]
fn node_without_a_protocol_version_cannot_join() {
    let node = &Node::for_test().with_address();
    let _daemon = node.start_cluster();
    let token = token(node, "worker");
    let request = IssueRequest { csr: new_csr(), token, coffer_level: 1, protocol: 0 };

    let refusal = Impostor::from_node(node).call(node, ISSUE, &request).unwrap_err();

    assert!(refusal.message().starts_with("this node runs Coffer 0.10"), "{refusal}");
    assert_eq!(node.coffer(&["node", "ls", "-q"]).assert_ok().lines().count(), 1);
}

/// Each key is submitted to both managers at once, as happens when a node's first response is late.
// Covers cases C49, C50 in docs/attacks.md.
#[test]
fn token_use_limit_holds_under_concurrent_requests() {
    let nodes = nodes::<2>();
    let _daemons = form(&nodes);
    wait_settled(&nodes);
    let token = create(&nodes[0], &["--uses", &USES.to_string()]);
    let keys: Vec<_> = (0..KEYS).map(|_| new_csr()).collect();
    let responses: Vec<_> = thread::scope(|scope| {
        let token = &token;
        let calls = keys.iter().flat_map(|csr| nodes.iter().map(move |node| (csr, node)));
        let calls = calls.map(|(csr, node)| {
            scope.spawn(move || request_certificate(&Impostor::from_node(node), node, csr, token))
        });
        let calls: Vec<_> = calls.collect();
        calls.into_iter().map(|call| call.join().expect("no panic")).collect()
    });
    let impostor = Impostor::from_node(&nodes[1]);
    let mut admitted = BTreeSet::new();
    for (csr, responses) in keys.iter().zip(responses.chunks(2)) {
        // Repeat the request after the token is used up.
        let retry = request_certificate(&impostor, &nodes[0], csr, &token);
        let Ok(id) = &retry else {
            assert_no_token(retry, "the token is used up");
            continue;
        };
        for response in responses {
            assert_eq!(
                response.as_ref().ok(),
                Some(id),
                "one key should map to one node: {response:?}"
            );
        }
        assert!(admitted.insert(id.clone()), "one node for each key");
    }
    assert_eq!(admitted.len(), USES);
    assert_eq!(list_tokens(&nodes[1], "{{.Status}} {{.Uses}}"), "used up 5/5");
    let node_ids = nodes[0].coffer(&["node", "ls", "-q"]).assert_ok();
    assert_eq!(node_ids.lines().count(), USES + 2);
}

// Covers cases 20, C44 in docs/attacks.md.
#[test]
fn expired_and_revoked_tokens_fail_like_unknown_ones() {
    let nodes = nodes::<1>();
    let [node] = &nodes;
    let daemon = node.start_cluster();
    let impostor = Impostor::from_node(node);
    let assert_rejected = |text: &str, reason| {
        assert_no_token(request_certificate(&impostor, node, &new_csr(), text), reason)
    };
    let permanent = token(node, "manager");
    let (prefix, secret) = permanent.split_at(permanent.len() - 25);
    assert_rejected(
        &format!("{prefix}{}", secret.chars().rev().collect::<String>()),
        "wrong secret",
    );
    assert_rejected(&format!("SWMTKN-1-{}-{secret}", "1".repeat(50)), "wrong root digest");
    assert_rejected(&permanent.to_uppercase(), "uppercase");
    assert_rejected(&permanent[..permanent.len() - 1], "truncated");

    let short_lived = create(node, &["--ttl", "1s"]);
    wait_until("the token expires", || list_tokens(node, "{{.Status}}") == "expired");
    assert_rejected(&short_lived, "expired");
    let revoked = create(node, &["--ttl", "0"]);
    let csr = new_csr();
    let node_id = request_certificate(&impostor, node, &csr, &revoked).expect("the token is valid");
    let format = "{{.ID}} {{.Status}}";
    let token_id = list_tokens(node, format)
        .lines()
        .find_map(|line| line.strip_suffix(" good").map(str::to_owned));
    node.coffer(&["cluster", "join-token", "revoke", &token_id.expect("the token is listed")])
        .assert_ok();
    assert_rejected(&revoked, "revoked");
    assert_no_token(
        request_certificate(&impostor, node, &csr, &revoked),
        "revoked, even for a node that it admitted",
    );
    assert!(
        node.coffer(&["node", "ls", "-q"]).assert_ok().contains(&node_id),
        "the admitted node should remain"
    );
    let log = daemon.log();
    for reason in ["is expired", "is revoked"] {
        assert!(log.contains(reason), "the log should give the reason: {log}");
    }
    for text in [&short_lived, &revoked] {
        assert!(!log.contains(text.rsplit('-').next().unwrap()), "{log}");
    }
}

/// A leader without a majority can still sign a certificate, but must not issue it until the other
/// managers have recorded it.
// Covers cases C19, C20 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn no_certificate_is_issued_without_a_majority() {
    let nodes = nodes::<3>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    wait_settled(&nodes);
    let token = token(&nodes[0], "manager");
    let leader_index = leader(&nodes.each_ref());
    let impostor = Impostor::from_node(&nodes[leader_index]);
    let csr = new_csr();
    let others = [(leader_index + 1) % 3, (leader_index + 2) % 3];
    for other in others {
        daemons[other].take().expect("the daemon is running").kill();
    }
    let refused = request_certificate(&impostor, &nodes[leader_index], &csr, &token)
        .expect_err("the certificate cannot be replicated");
    let codes = [Code::Unavailable, Code::DeadlineExceeded];
    assert!(codes.contains(&refused.code()), "{refused:?}");
    let node_ids = nodes[leader_index].coffer(&["node", "ls", "-q", "--stale"]).assert_ok();
    assert_eq!(node_ids.lines().count(), 3, "no node record should be created");
    let _restarted = others.map(|other| nodes[other].start());
    wait_until("the certificate is issued", || {
        request_certificate(&impostor, &nodes[leader_index], &csr, &token).is_ok()
    });
    let node_ids = nodes[leader_index].coffer(&["node", "ls", "-q"]).assert_ok();
    assert_eq!(node_ids.lines().count(), 4, "retries should create only one node");
}
