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
}

#[derive(Clone, PartialEq, Message)]
struct IssueResponse {
    #[prost(string, tag = "1")]
    node_id: String,
}

/// Generates a certificate signing request for a new key.
pub(super) fn request() -> Vec<u8> {
    let random = coffer_os::entropy::source();
    let document = KeyDocument::generate(&random).unwrap();
    csr::make(&SigningKey::parse(document.expose(), &random).unwrap()).unwrap().into_bytes()
}

/// Requests a node certificate from a manager and returns the node ID. With a token, the caller's
/// own certificate is ignored.
pub(super) fn request_certificate(
    by: &Impostor,
    manager: &Node,
    csr: &[u8],
    token: &str,
) -> Result<String, Status> {
    let asked = IssueRequest { csr: csr.to_vec(), token: token.to_owned(), coffer_level: 1 };
    let answer = by.call(manager, ISSUE, &asked)?;
    Ok(IssueResponse::decode(&answer[..]).expect("the response decodes").node_id)
}

fn create(node: &Node, more: &[&str]) -> String {
    let args = ["swarm", "join-token", "create", "--role", "manager", "-q"];
    node.coffer(&[&args[..], more].concat()).word()
}

fn listed(node: &Node, format: &str) -> String {
    node.coffer(&["cluster", "join-token", "ls", "--format", format]).assert_ok().trim().to_owned()
}

fn assert_no_token(answer: Result<String, Status>, why: &str) {
    let refused = answer.expect_err(why);
    assert_eq!((refused.code(), refused.message()), (Code::InvalidArgument, NO_TOKEN), "{why}");
}

/// Each key is submitted to both managers at once, as happens when a node's first response is late.
// Covers cases C49, C50 in docs/attacks.md.
#[test]
fn token_use_limit_holds_under_concurrent_requests() {
    let nodes = nodes::<2>();
    let _daemons = form(&nodes);
    wait_settled(&nodes);
    let token = create(&nodes[0], &["--uses", &USES.to_string()]);
    let keys: Vec<_> = (0..KEYS).map(|_| request()).collect();
    let answers: Vec<_> = thread::scope(|scope| {
        let token = &token;
        let calls = keys.iter().flat_map(|csr| nodes.iter().map(move |node| (csr, node)));
        let calls = calls.map(|(csr, node)| {
            scope.spawn(move || request_certificate(&Impostor::of(node), node, csr, token))
        });
        let calls: Vec<_> = calls.collect();
        calls.into_iter().map(|call| call.join().expect("no panic")).collect()
    });
    let by = Impostor::of(&nodes[1]);
    let mut let_in = BTreeSet::new();
    for (csr, answers) in keys.iter().zip(answers.chunks(2)) {
        // Repeat the request after the token is used up.
        let again = request_certificate(&by, &nodes[0], csr, &token);
        let Ok(id) = &again else {
            assert_no_token(again, "the token is used up");
            continue;
        };
        for answer in answers {
            assert_eq!(
                answer.as_ref().ok(),
                Some(id),
                "one key should map to one node: {answer:?}"
            );
        }
        assert!(let_in.insert(id.clone()), "one node for each key");
    }
    assert_eq!(let_in.len(), USES);
    assert_eq!(listed(&nodes[1], "{{.Status}} {{.Uses}}"), "used up 5/5");
    let known = nodes[0].coffer(&["node", "ls", "-q"]).assert_ok();
    assert_eq!(known.lines().count(), USES + 2);
}

// Covers cases 20, C44 in docs/attacks.md.
#[test]
fn expired_and_revoked_tokens_fail_like_unknown_ones() {
    let nodes = nodes::<1>();
    let [node] = &nodes;
    let daemon = node.start_cluster();
    let by = Impostor::of(node);
    let shown =
        |text: &str, why| assert_no_token(request_certificate(&by, node, &request(), text), why);
    let lasting = token(node, "manager");
    let (end, other) = lasting.split_at(lasting.len() - 25);
    shown(&format!("{end}{}", other.chars().rev().collect::<String>()), "wrong secret");
    shown(&format!("SWMTKN-1-{}-{other}", "1".repeat(50)), "wrong root digest");
    shown(&lasting.to_uppercase(), "uppercase");
    shown(&lasting[..lasting.len() - 1], "truncated");

    let short = create(node, &["--ttl", "1s"]);
    wait_until("the token expires", || listed(node, "{{.Status}}") == "expired");
    shown(&short, "expired");
    let revoked = create(node, &["--ttl", "0"]);
    let csr = request();
    let first = request_certificate(&by, node, &csr, &revoked).expect("the token is valid");
    let format = "{{.ID}} {{.Status}}";
    let good =
        listed(node, format).lines().find_map(|line| line.strip_suffix(" good").map(str::to_owned));
    node.coffer(&["cluster", "join-token", "revoke", &good.expect("the token is listed")])
        .assert_ok();
    shown(&revoked, "revoked");
    assert_no_token(
        request_certificate(&by, node, &csr, &revoked),
        "revoked, even for a node that it admitted",
    );
    assert!(
        node.coffer(&["node", "ls", "-q"]).assert_ok().contains(&first),
        "the admitted node should remain"
    );
    let log = daemon.log();
    for why in ["is expired", "is revoked"] {
        assert!(log.contains(why), "the log should give the reason: {log}");
    }
    for text in [&short, &revoked] {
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
    let led = leader(&nodes.each_ref());
    let by = Impostor::of(&nodes[led]);
    let csr = request();
    let others = [(led + 1) % 3, (led + 2) % 3];
    for other in others {
        daemons[other].take().expect("the daemon is running").kill();
    }
    let refused = request_certificate(&by, &nodes[led], &csr, &token)
        .expect_err("the certificate cannot be replicated");
    let codes = [Code::Unavailable, Code::DeadlineExceeded];
    assert!(codes.contains(&refused.code()), "{refused:?}");
    let known = nodes[led].coffer(&["node", "ls", "-q", "--stale"]).assert_ok();
    assert_eq!(known.lines().count(), 3, "no node record should be created");
    let _again = others.map(|other| nodes[other].start());
    wait_until("the certificate is issued", || {
        request_certificate(&by, &nodes[led], &csr, &token).is_ok()
    });
    let known = nodes[led].coffer(&["node", "ls", "-q"]).assert_ok();
    assert_eq!(known.lines().count(), 4, "retries should create only one node");
}
