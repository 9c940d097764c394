//! Tests calls that are retried after a lost response, and concurrent calls.

use std::time::Duration;

use coffer_tests::messages::{
    CreateSecretsRequest, NewValue, NewVersion, RotateSecretsRequest, RotateSecretsResponse,
    SecretSpec,
};
use coffer_tests::{Node, Wire};
use prost::Message;

use super::{pair, versions_of};

/// The number of clients that rotate one secret at the same time.
const CONCURRENCY: usize = 5;

fn rotation(request: u8, value: &[u8]) -> Vec<u8> {
    let version = NewVersion { reference: "db".to_owned(), value: value.to_vec(), expected: 0 };
    let request_id = vec![request; 16];
    RotateSecretsRequest { versions: vec![version], request_id, ..Default::default() }
        .encode_to_vec()
}

fn rotate(wire: &Wire, request: u8, value: &[u8]) -> Vec<u32> {
    let response = wire.call("/coffer.v1.Secrets/Rotate", rotation(request, value));
    RotateSecretsResponse::decode(&response.expect("the rotation succeeds")[..]).unwrap().numbers
}

#[test]
fn retried_rotation_returns_its_original_version() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("db", b"one");
    let wire = Wire::of(&node);
    assert_eq!(rotate(&wire, 1, b"two"), [2]);
    assert_eq!(rotate(&wire, 2, b"three"), [3]);
    assert_eq!(rotate(&wire, 1, b"two"), [2], "the retry should get the original response");
    let expected = [pair("3", "current"), pair("2", "previous"), pair("1", "")];
    assert_eq!(versions_of(&node, "db"), expected);
    // This still holds after the secret is removed, and after a restart.
    node.coffer(&["secret", "rm", "db"]).assert_ok();
    assert_eq!(rotate(&wire, 2, b"three"), [3]);
    daemon.kill();
    let daemon = node.start();
    assert_eq!(rotate(&Wire::of(&node), 1, b"two"), [2]);
    daemon.stop();
}

#[test]
fn concurrent_rotations_all_succeed() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("db", b"one");
    for round in 0..4 {
        let mut numbers: Vec<u32> = std::thread::scope(|scope| {
            let handles = (0..CONCURRENCY).map(|i| {
                let request = u8::try_from(1 + round * CONCURRENCY + i).unwrap();
                let node = &node;
                scope.spawn(move || rotate(&Wire::of(node), request, b"next"))
            });
            let handles: Vec<_> = handles.collect();
            handles.into_iter().flat_map(|handle| handle.join().unwrap()).collect()
        });
        numbers.sort_unstable();
        let first = u32::try_from(2 + round * CONCURRENCY).unwrap();
        let last = first + u32::try_from(CONCURRENCY).unwrap();
        assert_eq!(numbers, (first..last).collect::<Vec<_>>());
    }
    daemon.stop();
}

#[test]
fn concurrent_calls_do_not_hang_a_multithreaded_manager() {
    let node = Node::for_test();
    let node = node.with_environment(vec![("TOKIO_WORKER_THREADS".into(), "8".into())]);
    let daemon = node.start_cluster();
    let create_many = |client: usize| {
        let wire = Wire::of(&node);
        for number in 0..100 {
            let spec = SecretSpec { name: format!("s-{client}-{number}") };
            let values = vec![NewValue { spec: Some(spec), value: vec![1], version_limit: 0 }];
            let request = CreateSecretsRequest { values, request_id: Vec::new() };
            let path = "/coffer.v1.Secrets/Create";
            let response = wire.call_within(Duration::from_mins(1), path, request.encode_to_vec());
            response.expect("the manager does not hang").expect("the secret is created");
        }
    };
    std::thread::scope(|scope| {
        for client in 0..16 {
            scope.spawn(move || create_many(client));
        }
    });
    daemon.stop();
}
