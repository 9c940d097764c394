//! Tests access control with handcrafted calls: without a login, in each role, and before and after
//! a revocation.

use std::error::Error as _;
use std::fs;
use std::time::{Duration, Instant};

use coffer_core::access::{CALLS, CallRule, Kind, Role, Verb};
use coffer_proto::v1;
use coffer_tests::wire::{field, varint_field};
use coffer_tests::{Node, Wire, cluster, needs, wait_for, wait_until};
use prost::Message;
use tonic::{Code, Status};

use crate::access::issuer::Issuer;
use crate::access::people::{
    Person, api_addr, as_root, assert_refused, serving_nodes, with_api_port, words,
};

impl Person {
    /// Connects to any manager with this person's session.
    pub(crate) fn wire(&self, node: &Node) -> Wire {
        let read_file = |name| fs::read_to_string(self.session_dir().join(name)).unwrap();
        Wire::remote(
            &api_addr(node),
            &read_file("ca.pem"),
            &read_file("cert.pem"),
            &read_file("key.pem"),
        )
    }

    /// Builds a signed login request for a certificate's key.
    fn login(&self, challenge: &v1::ChallengeResponse, certificate: &str) -> v1::LoginRequest {
        let der = coffer_pki::pem::pem_to_der(certificate).unwrap().remove(0);
        let key = coffer_pki::client::ClientCertificate::read(&der).unwrap().key;
        let mut command = self.command("ssh-keygen".as_ref());
        command
            .args(["-q", "-Y", "sign", "-n", coffer_pki::login::SSH_NAMESPACE, "-f"])
            .arg(self.ssh_key());
        let run = coffer_tests::Run::execute(
            &mut command,
            &coffer_pki::login::message(&challenge.cluster_id, &challenge.challenge, &key),
        );
        v1::LoginRequest {
            challenge: challenge.challenge.clone(),
            ssh_signature: run.stdout,
            ..v1::LoginRequest::default()
        }
    }
}

/// Connects with a key that the cluster does not know.
fn stranger(node: &Node, person: &Person) -> Wire {
    let certified = rcgen::generate_simple_self_signed([]).unwrap();
    let ca = fs::read_to_string(person.session_dir().join("ca.pem")).unwrap();
    Wire::remote(
        &api_addr(node),
        &ca,
        &certified.cert.pem(),
        &certified.signing_key.serialize_pem(),
    )
}

/// Retries a call until the daemon itself responds. An unauthenticated connection is closed after a
/// few seconds and has to be reopened.
fn call_with_retry(wire: &Wire, path: &str, message: &[u8]) -> Result<Vec<u8>, Status> {
    wait_for("the daemon answers", || {
        Some(wire.call(path, message.to_vec()))
            .filter(|response| !response.as_ref().is_err_and(|status| status.source().is_some()))
    })
}

fn call_typed<T: Message + Default>(
    wire: &Wire,
    call: &str,
    request: impl Message,
) -> Result<T, Status> {
    let response = wire.call(&format!("/coffer.v1.{call}"), request.encode_to_vec())?;
    Ok(T::decode(response.as_slice()).unwrap())
}

/// An invalid message. A call that passes authorization then fails to decode it, and so has no
/// effect.
const BROKEN: &[u8] = &[0xff];

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn every_call_requires_login_and_permission() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let person = Person::new("pat").invited(&node, "");
    let authenticated = person.wire(&node);
    let anonymous = stranger(&node, &person);
    for (_, _, path, rule) in CALLS {
        let expected = match rule {
            CallRule::Login => Code::Internal,
            CallRule::Admin(_) | CallRule::Permission(..) | CallRule::Authenticated => {
                Code::Unauthenticated
            }
            _ => Code::PermissionDenied,
        };
        assert_eq!(
            call_with_retry(&anonymous, path, BROKEN).unwrap_err().code(),
            expected,
            "{path}"
        );
    }
    for (role, names) in Role::ALL.iter().flat_map(|role| [(role, "*"), (role, "shop-*")]) {
        as_root(&node, &format!("access grant pat {role} {names}"));
        let has_permission = |verb, kind: Kind| {
            role.allows(verb, kind) && (kind.has_names() || verb == Verb::See || names == "*")
        };
        for (_, _, path, rule) in CALLS {
            let is_allowed = match *rule {
                CallRule::Login | CallRule::Authenticated => true,
                CallRule::Permission(verb, kind) => has_permission(verb, kind),
                CallRule::Admin(_) => has_permission(Verb::Write, Kind::Cluster),
                _ => false,
            };
            let expected = if is_allowed { Code::Internal } else { Code::PermissionDenied };
            assert_eq!(
                authenticated.call_for_code(path, BROKEN.to_vec()),
                expected,
                "{role} over {names}: {path}"
            );
        }
        as_root(&node, &format!("access revoke pat {role} {names}"));
    }
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn failed_logins_and_stolen_signatures_write_no_log_entry() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let alice = Person::new("alice").invited(&node, "--role admin --names *");
    let wire = alice.wire(&node);
    let response: v1::ChallengeResponse =
        call_typed(&wire, "Access/Challenge", v1::ChallengeRequest::default()).unwrap();
    let certificate = fs::read_to_string(alice.session_dir().join("cert.pem")).unwrap();
    let ssh_signature = alice.login(&response, &certificate).ssh_signature;

    let thief = stranger(&node, &alice);
    let thief_response = call_with_retry(&thief, "/coffer.v1.Access/Challenge", &[]).unwrap();
    for challenge in [
        response.challenge,
        v1::ChallengeResponse::decode(thief_response.as_slice()).unwrap().challenge,
    ] {
        let login = v1::LoginRequest {
            challenge,
            ssh_signature: ssh_signature.clone(),
            ..v1::LoginRequest::default()
        };
        let refused =
            call_with_retry(&thief, "/coffer.v1.Access/Login", &login.encode_to_vec()).unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    }
    let line = as_root(&node, "access login-line");
    assert_refused(Person::new("mallory").coffer(&format!("login {line}")), "is not registered");
    let logins = wait_for("the rejected logins appear in the audit log", || {
        let log = node
            .coffer(&["audit", "tail", "--format", "{{.Call}} {{.Index}} {{.Detail}}"])
            .assert_ok();
        log.contains("is not registered").then_some(log)
    });
    let remote = as_root(&node, "audit --call login --format {{.Address}}");
    assert!(
        !remote.is_empty() && remote.lines().all(|address| address.starts_with("127.")),
        "{remote}"
    );
    let logged =
        logins.lines().filter(|line| line.contains("Access/Login ") && !line.contains("Login 0 "));
    assert_eq!(logged.count(), 1, "{logins}");
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn revocation_applies_on_all_managers_and_closes_streams() {
    let nodes = serving_nodes::<2>();
    let _daemons = cluster::form(&nodes);
    let dev = Person::new("dev").invited(&nodes[0], "--role reader --names other");
    nodes[0].create_secret("shop-db", b"value");
    nodes[0].create_service("shop-web", &[], "echo here; sleep 1000");
    nodes[0].wait_for_logs("shop-web", "here");
    let root = Wire::of(&nodes[0]);
    let wires = nodes.each_ref().map(|node| dev.wire(node));
    let binding = v1::Binding {
        identity: "dev".into(),
        role: "developer".into(),
        names: "shop-*".into(),
        until: 0,
    };
    let change = |call: &str| root.call(call, field(1, &binding.encode_to_vec())).unwrap();
    // Reuse open connections, and do not pause between calls.
    for _ in 0..10 {
        for (call, expected) in [("Grant", Code::Ok), ("Revoke", Code::NotFound)] {
            change(&format!("/coffer.v1.Access/{call}"));
            for wire in wires.iter().rev() {
                assert_eq!(
                    wire.call_for_code("/coffer.v1.Secrets/Inspect", field(1, b"shop-db")),
                    expected
                );
                assert_eq!(
                    wire.call_for_code("/coffer.v1.Secrets/Read", field(1, &field(1, b"shop-db"))),
                    expected
                );
            }
        }
    }
    // Accept any one of several attempts, because a busy machine may delay some of them.
    let is_prompt = (0..5).any(|_| {
        change("/coffer.v1.Access/Grant");
        let mut logs = wires[1]
            .stream(
                "/coffer.v1.Services/Logs",
                [field(1, b"shop-web"), varint_field(2, 1)].concat(),
            )
            .unwrap();
        assert!(logs.message().unwrap().is_some());
        change("/coffer.v1.Access/Revoke");
        let revoked_at = Instant::now();
        assert_eq!(
            logs.message().unwrap_err().code(),
            Code::NotFound,
            "the service should now be hidden"
        );
        revoked_at.elapsed() < Duration::from_secs(1)
    });
    assert!(is_prompt, "the stream should close within a second");
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn responses_hide_what_the_caller_may_not_see() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let wire = Person::new("aude").invited(&node, "--role auditor --names shop-*").wire(&node);
    node.create_secret("shop-db", b"value");
    node.create_secret("bank-db", b"value");
    node.coffer_with_input(&["config", "create", "shop-conf", "-"], b"tell-tale").assert_ok();
    node.create_service("shop-web", &["shop-db", "bank-db"], "echo tell-tale; sleep 1000");
    node.create_service("bank-web", &["shop-db"], "echo here; sleep 1000");
    node.wait_for_logs("bank-web", "here");
    let limits = [0, 1, u64::from(u32::MAX)].map(|limit| varint_field(1, limit));
    let lists = ["Secrets/List", "Configs/List", "Services/ListServices"].into_iter();
    let lists = lists.flat_map(|call| limits.clone().map(|limit| (call, limit)));
    let others = [
        ("Secrets/Inspect", field(1, b"shop-db")),
        ("Configs/Inspect", field(1, b"shop-conf")),
        ("Services/InspectService", field(1, b"shop-web")),
        ("Services/Tasks", Vec::new()),
        ("Services/Tasks", field(2, b"self")),
    ];
    let mut responses: Vec<_> = lists
        .chain(others)
        .map(|(call, message)| (call, wire.call(&format!("/coffer.v1.{call}"), message).unwrap()))
        .collect();
    let mut events = wire
        .stream("/coffer.v1.Events/Watch", [varint_field(1, 0), varint_field(2, 1)].concat())
        .unwrap();
    responses
        .push(("events", std::iter::from_fn(|| events.message().unwrap()).flatten().collect()));
    for (call, bytes) in responses {
        let text = String::from_utf8_lossy(&bytes);
        assert!(
            text.contains("shop-") && !text.contains("bank-") && !text.contains("tell-tale"),
            "{call}: {text}"
        );
    }
    let inspected: v1::InspectSecretResponse = call_typed(
        &wire,
        "Secrets/Inspect",
        v1::InspectSecretRequest { reference: "shop-db".into() },
    )
    .unwrap();
    assert_eq!(inspected.value.unwrap().versions[0].size, 0);
    let status: v1::StatusResponse =
        call_typed(&wire, "Cluster/Status", v1::StatusRequest {}).unwrap();
    assert_eq!((status.secrets, status.services, status.memory_used), (1, 1, 1 << 20));
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn reader_sees_hidden_holders_and_the_daemon_version() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let reader = Person::new("rita").invited(&node, "--role reader --names shop-*");
    node.create_secret("shop-db", b"value");
    node.create_service("bank-web", &["shop-db"], "sleep 1000");
    wait_until("the holder is listed without its name", || {
        reader.coffer("secret ls --format {{.HeldBy}}").stdout == "1: (hidden) (1)\n"
    });
    let expected = concat!("Server:\n Version:  ", env!("CARGO_PKG_VERSION"), "\n");
    assert!(reader.coffer("version").assert_ok().ends_with(expected));
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn authorization_precedes_value_comparisons() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let dev = Person::new("dev").invited(&node, "--role developer --names shop-*");
    as_root(&node, "access grant dev deployer bank-*");
    node.create_secret("bank-db", b"guess");
    let wire = dev.wire(&node);
    for guess in [&b"guess"[..], b"wrong"] {
        let rotate_request =
            [field(1, &[field(1, b"bank-db"), field(2, guess)].concat()), varint_field(6, 1)];
        assert_eq!(
            wire.call_for_code("/coffer.v1.Secrets/Rotate", rotate_request.concat()),
            Code::PermissionDenied
        );
        let update_request =
            [field(1, b"bank-db"), field(5, &[field(1, b"bank-db"), field(2, guess)].concat())];
        assert_eq!(
            wire.call_for_code("/coffer.v1.Secrets/Update", update_request.concat()),
            Code::PermissionDenied
        );
    }
    wait_until("the audit log records the missing permission", || {
        as_root(&node, "audit tail --format {{.Identity}}:{{.Detail}}")
            .contains("dev:dev may not write secret/bank-db\n")
    });
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn wrong_guesses_are_rate_limited_but_rotations_are_not() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let dev = Person::new("dev").invited(&node, "--role developer --names shop-*");
    node.create_secret("shop-db", b"value");
    let wire = dev.wire(&node);
    let update = |guess: &[u8]| {
        let spec = [field(1, b"shop-db"), field(2, guess)].concat();
        wire.call_for_code(
            "/coffer.v1.Secrets/Update",
            [field(1, b"shop-db"), field(5, &spec)].concat(),
        )
    };
    // The expected index never matches, so a wrong guess changes nothing.
    let rotate = |guess: &[u8], expected| {
        let version = [field(1, b"shop-db"), field(2, guess), varint_field(3, expected)].concat();
        wire.call_for_code(
            "/coffer.v1.Secrets/Rotate",
            [field(1, &version), varint_field(6, 1)].concat(),
        )
    };
    assert_eq!([update(b"value"), rotate(b"value", 1), rotate(b"next", 0)], [Code::Ok; 3]);
    assert!(
        dev.coffer("whoami").assert_ok().contains("1000 of 1000 wrong guesses of a value left")
    );
    let guess = |n: u32| if n.is_multiple_of(2) { update(b"wrong") } else { rotate(b"wrong", 1) };
    let allowed_guesses = (0..2_000).take_while(|n| guess(*n) != Code::ResourceExhausted).count();
    assert!((1_000..1_100).contains(&allowed_guesses), "{allowed_guesses}");
    // The rate limiter allows one more guess every ten seconds, so one of these calls may succeed.
    let codes = [guess(0), update(b"next"), guess(1), update(b"next")];
    assert!(
        codes[1] == Code::ResourceExhausted || codes[3] == Code::ResourceExhausted,
        "{codes:?}"
    );
    node.coffer_with_input(&["secret", "rotate", "shop-db", "-"], b"root's").assert_ok();
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn service_wait_uses_one_stream_that_revocation_closes() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let dev = Person::new("dev").invited(&node, "--role developer --names shop-*");
    dev.coffer("service create --update-monitor 1s --name shop-web -- sleep 1000").assert_ok();
    let wire = dev.wire(&node);
    let status: v1::StatusResponse =
        call_typed(&wire, "Cluster/Status", v1::StatusRequest {}).unwrap();
    assert_eq!(status.services, 1);
    let calls = wait_for("the last call appears in the audit log", || {
        let calls = as_root(&node, "audit tail --format {{.Identity}}:{{.Call}}");
        calls.contains("dev:/coffer.v1.Cluster/Status").then_some(calls)
    });
    assert!(calls.matches("dev:/coffer.v1.Services/").count() <= 3, "{calls}");
    assert!(!calls.contains("Services/Tasks"), "{calls}");

    let mut changes = wire.stream("/coffer.v1.Services/Watch", field(1, b"shop-web")).unwrap();
    let mut next_desired = || {
        let update = v1::ServiceAndTasks::decode(changes.message()?.unwrap().as_slice()).unwrap();
        Ok::<_, Status>(update.service.unwrap().desired_tasks)
    };
    assert_eq!(next_desired().unwrap(), 1);
    as_root(&node, "service scale -d shop-web=0");
    while next_desired().unwrap() != 0 {}
    as_root(&node, "access revoke dev developer shop-*");
    let error = std::iter::repeat_with(next_desired).find_map(Result::err).unwrap();
    assert_eq!(error.code(), Code::PermissionDenied);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn remote_connection_uses_one_descriptor() {
    needs::root();
    let [node] = serving_nodes();
    let daemon = node.start_cluster();
    let alice = Person::new("alice").invited(&node, "");
    let count = || fs::read_dir(format!("/proc/{}/fd", daemon.pid())).unwrap().count();
    let before = count();
    let wires: Vec<_> = (0..20).map(|_| alice.wire(&node)).collect();
    for wire in &wires {
        wire.call("/coffer.v1.Access/WhoAmI", Vec::new()).unwrap();
    }
    let added = count() - before;
    assert!(added < 30, "20 connections use {added} descriptors");
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn connection_opened_before_login_stays_unauthenticated() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let alice = Person::new("alice").invited(&node, "");
    let certified = rcgen::generate_simple_self_signed([]).unwrap();
    let ca = fs::read_to_string(alice.session_dir().join("ca.pem")).unwrap();
    let connect = || {
        Wire::remote(
            &api_addr(&node),
            &ca,
            &certified.cert.pem(),
            &certified.signing_key.serialize_pem(),
        )
    };
    let wire = connect();
    let response = call_with_retry(&wire, "/coffer.v1.Access/Challenge", &[]).unwrap();
    let login = alice
        .login(&v1::ChallengeResponse::decode(response.as_slice()).unwrap(), &certified.cert.pem());
    let connected_at = Instant::now();
    let wire = connect();
    call_with_retry(&wire, "/coffer.v1.Access/Login", &login.encode_to_vec()).unwrap();
    let code = wire.call_for_code("/coffer.v1.Access/WhoAmI", Vec::new());
    // If this took more than a few seconds, the client has reconnected, and the new connection is
    // authenticated.
    assert!(
        code == Code::Unauthenticated || connected_at.elapsed() > Duration::from_secs(4),
        "{code}"
    );
    assert_eq!(connect().call_for_code("/coffer.v1.Access/WhoAmI", Vec::new()), Code::Ok);
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn request_ids_are_per_caller_and_changes_exclude_reads() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let dev = Person::new("dev").invited(&node, "--role developer --names shop-*");
    let create_request = |name: &[u8]| {
        [field(1, &[field(1, &field(1, name)), field(2, b"x")].concat()), field(2, &[7; 16])]
            .concat()
    };
    for (wire, name) in [
        (dev.wire(&node), b"shop-db"),
        (Wire::of(&node), b"bank-db"),
        (dev.wire(&node), b"shop-db"),
    ] {
        wire.call("/coffer.v1.Secrets/Create", create_request(name)).unwrap();
    }
    assert_eq!(as_root(&node, "secret ls --format {{.Name}}"), "bank-db\nshop-db");
    dev.coffer("secret read shop-db").assert_ok();
    wait_until("the read is recorded", || as_root(&node, "audit tail").contains("Secrets/Read"));
    let changes = as_root(&node, "audit tail --changes");
    assert!(!changes.contains("Secrets/Read") && !changes.contains("Access/Login"), "{changes}");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn replayed_or_forged_jwts_cannot_lock_out_a_pipeline() {
    let [node] = cluster::nodes().map(with_api_port);
    let _daemon = node.start_cluster();
    let [issuer, forger] = [(); 2].map(|()| Issuer::start_at("127.0.0.1"));
    let job = Person::without_key("job");
    let add_command = format!("access issuer add ci --kind jwt --url {} --keys -", issuer.url());
    node.coffer_with_input(&words(&add_command), issuer.state().keys().as_bytes()).assert_ok();
    as_root(&node, "access trust job ci sub=job");
    let audience = coffer_pki::jwt::audience(&as_root(&node, "whoami --format {{.ClusterID}}"));
    let sign = |signer: &Issuer, jti: u32| {
        let claims = serde_json::json!({"iss": issuer.url(), "sub": "job", "jti": jti});
        signer.state().sign(&audience, &claims)
    };
    let login = format!("login {} --jwt-file - --name work", as_root(&node, "access login-line"));
    job.coffer_with_input(&login, sign(&issuer, 0).as_bytes()).assert_ok();
    let wire = job.wire(&node);
    let present = |jwt: &str| {
        let request = v1::LoginRequest { jwt: jwt.to_owned(), ..v1::LoginRequest::default() };
        call_typed::<v1::LoginResponse>(&wire, "Access/Login", request).unwrap_err()
    };
    let logins_left = || {
        let response: v1::WhoAmIResponse =
            call_typed(&wire, "Access/WhoAmI", v1::WhoAmIRequest {}).unwrap();
        response.limits[1].remaining
    };
    for jti in 0..100 {
        assert_eq!(present(&sign(&forger, jti)).code(), Code::PermissionDenied);
    }
    assert!(logins_left() >= 9_999);
    // The key already has a session, so these logins are counted without adding log entries.
    let stolen = sign(&issuer, 1);
    assert!((0..2_000).any(|_| present(&stolen).message().starts_with("too many logins")));
    assert!(logins_left() > 8_000);
    job.coffer_with_input(&login, sign(&issuer, 2).as_bytes()).assert_ok();
}

#[test]
fn trash_and_acme_key_lists_reject_malformed_cursors() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let wire = Wire::of(&node);

    for (after, expected) in [("", Code::Ok), ("?", Code::InvalidArgument)] {
        let request = v1::ListSecretsRequest { after: after.to_owned(), ..Default::default() };
        let code = wire.call_for_code("/coffer.v1.Secrets/ListDeleted", request.encode_to_vec());
        assert_eq!(code, expected);

        let request = v1::ListAcmeKeysRequest { after: after.to_owned() };
        let code = wire.call_for_code("/coffer.v1.AcmeKeys/List", request.encode_to_vec());
        assert_eq!(code, expected);
    }
}
