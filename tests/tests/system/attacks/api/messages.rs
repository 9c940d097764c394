//! Tests messages that are deeply nested, have very many fields, contain invalid UTF-8, are too
//! long, or are otherwise malformed.

use coffer_core::access::{CALLS, CallRule};
use coffer_core::limits::REQUEST_BYTES_MAX;
use coffer_tests::wire::{field, varint, varint_field};
use coffer_tests::{Node, Wire};
use tonic::Code;

use super::{assert_still_serving, proc_status_kib};

const INVALID_UTF8: &[u8] = &[b'a', 0xff, 0xfe, 0xc0, 0x80];

fn new_value(spec: &[u8]) -> Vec<u8> {
    field(1, &[field(1, spec), field(2, b"value")].concat())
}

// Covers case 52 in docs/attacks.md.
#[test]
fn invalid_utf8_is_rejected_in_common_fields() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let wire = Wire::of(&node);
    let label = |key: &[u8], value: &[u8]| field(2, &[field(1, key), field(2, value)].concat());
    let name_field = field(1, b"name");
    let spec = |part: &[u8]| field(1, &[field(1, b"web"), part.to_vec()].concat());
    for (path, message) in [
        ("Secrets/Create", new_value(&field(1, INVALID_UTF8))),
        ("Secrets/Create", new_value(&[name_field.clone(), label(INVALID_UTF8, b"x")].concat())),
        ("Configs/Create", new_value(&[name_field, label(b"x", INVALID_UTF8)].concat())),
        ("Secrets/List", field(2, INVALID_UTF8)),
        ("Secrets/List", field(3, &field(1, INVALID_UTF8))),
        ("Secrets/Inspect", field(1, INVALID_UTF8)),
        ("Secrets/Remove", field(1, INVALID_UTF8)),
        ("Secrets/Rotate", field(1, &field(1, INVALID_UTF8))),
        ("Secrets/Rotate", field(3, INVALID_UTF8)),
        ("Configs/Activate", field(1, &field(2, INVALID_UTF8))),
        ("Configs/Rollback", field(1, INVALID_UTF8)),
        ("Secrets/Destroy", field(1, INVALID_UTF8)),
        ("Secrets/Update", field(1, INVALID_UTF8)),
        ("Services/CreateService", spec(&field(3, INVALID_UTF8))),
        ("Services/CreateService", spec(&field(4, INVALID_UTF8))),
        ("Services/CreateService", spec(&field(5, &field(3, INVALID_UTF8)))),
        ("Services/InspectService", field(1, INVALID_UTF8)),
        ("Cluster/Init", field(1, INVALID_UTF8)),
    ] {
        let status = wire.call(&format!("/coffer.v1.{path}"), message).unwrap_err();
        assert!(
            matches!(status.code(), Code::Internal | Code::InvalidArgument),
            "{path}: {status}"
        );
    }
    assert_still_serving(&node, &daemon, "after");
    daemon.stop();
}

/// Nests as many groups as fit in one request, inside an unknown field.
// Covers case 52 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn deeply_nested_messages_are_rejected_by_every_call() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let wire = Wire::of(&node);
    let start = varint(1000 << 3 | 3);
    for depth in [101, 10_000, REQUEST_BYTES_MAX / start.len() / 2] {
        let end = varint(1000 << 3 | 4);
        let message = [start.repeat(depth), end.repeat(depth)].concat();
        for (_, _, path, rule) in CALLS {
            let code = wire.call_for_code(path, message.clone());
            // Node-to-node calls are not available on the socket.
            let is_open = matches!(
                rule,
                CallRule::Root(_)
                    | CallRule::Admin(_)
                    | CallRule::Socket
                    | CallRule::Permission(..)
                    | CallRule::Authenticated
            );
            let expected = match *path {
                // This call is rejected before its message is read, because the node is already in
                // a cluster.
                "/coffer.v1.Backup/Restore" => Code::FailedPrecondition,
                _ if is_open => Code::Internal,
                _ => Code::PermissionDenied,
            };
            assert_eq!(code, expected, "{path}, {depth} deep");
        }
    }
    assert_still_serving(&node, &daemon, "after");
    daemon.stop();
}

// Covers case 52 in docs/attacks.md.
#[test]
fn million_tiny_fields_use_bounded_memory() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let wire = Wire::of(&node);
    let before = proc_status_kib(&daemon, "VmHWM");
    // Try repeated fields in the request itself, and in a nested message.
    for (path, number, is_nested) in [
        ("Secrets/Create", 1, false),
        ("Secrets/Rotate", 1, false),
        ("Configs/Activate", 1, false),
        ("Configs/Rollback", 1, false),
        ("Secrets/List", 3, false),
        ("Services/CreateService", 3, true),
        ("Services/CreateService", 5, true),
    ] {
        // The large message is rejected before decoding. The small one is decoded and then fails
        // validation.
        for (bytes, expected) in
            [(REQUEST_BYTES_MAX - 16, Code::OutOfRange), (40 << 10, Code::InvalidArgument)]
        {
            let elements = field(number, b"").repeat(bytes / 2);
            let message = if is_nested { field(1, &elements) } else { elements };
            let status = wire.call(&format!("/coffer.v1.{path}"), message).unwrap_err();
            assert_eq!(status.code(), expected, "{path}, {number}: {status}");
        }
    }
    let unknown_fields = varint_field(99, 1).repeat(REQUEST_BYTES_MAX / 3 - 1);
    // Unknown fields are ignored.
    assert_eq!(wire.call_for_code("/coffer.v1.Secrets/List", unknown_fields), Code::Ok);
    let growth_kib = proc_status_kib(&daemon, "VmHWM") - before;
    assert!(growth_kib < 64 << 10, "{growth_kib} KiB for messages of {REQUEST_BYTES_MAX} bytes");
    println!("peak memory growth: {growth_kib} KiB");
    assert_still_serving(&node, &daemon, "after");
    daemon.stop();
}

// Covers case 52 in docs/attacks.md.
#[test]
fn oversized_message_is_rejected_without_buffering() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let wire = Wire::of(&node);
    let before = proc_status_kib(&daemon, "VmHWM");
    for length in [REQUEST_BYTES_MAX + 1, 64 << 20] {
        for path in ["/coffer.v1.Secrets/Create", "/coffer.v1.Secrets/List"] {
            let code = wire.call_for_code(path, vec![0x78; length]);
            // The daemon may hang up before it has received the whole message.
            let is_refused = matches!(
                code,
                Code::OutOfRange
                    | Code::Unavailable
                    | Code::Internal
                    | Code::Unknown
                    | Code::Cancelled
            );
            assert!(is_refused, "{path}, {length} bytes: {code:?}");
        }
    }
    let growth_kib = proc_status_kib(&daemon, "VmHWM") - before;
    assert!(growth_kib < 32 << 10, "{growth_kib} KiB");
    assert_still_serving(&node, &daemon, "after");
    daemon.stop();
}
