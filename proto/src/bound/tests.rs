//! Tests of the decoding limits, including that any accepted API message can also be stored.

use prost::Message;

use super::*;
use crate::stored;
use crate::v1;

fn field(number: u32, bytes: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    prost::encoding::encode_key(number, prost::encoding::WireType::LengthDelimited, &mut field);
    prost::encoding::encode_varint(bytes.len() as u64, &mut field);
    field.extend_from_slice(bytes);
    field
}

fn repeat_element(element: &[u8]) -> Vec<u8> {
    element.repeat((4 << 20) / element.len() - 10)
}

fn estimated_bytes(shape: &Shape, bytes: &[u8]) -> usize {
    let mut budget = MemoryBudget(1 << 30);
    assert!(budget.charge_message(shape, bytes).is_ok());
    (1 << 30) - budget.0
}

#[test]
fn messages_with_millions_of_elements_are_rejected() {
    let in_command = |number, payload: &[u8]| field(2, &field(number, payload));
    for (case, message) in [
        ("values", in_command(11, &repeat_element(&field(2, b"")))),
        ("labels", in_command(11, &field(2, &repeat_element(&field(3, b"\x0a\x03abc"))))),
        ("values with a label", in_command(11, &repeat_element(&field(2, &field(3, b""))))),
        ("texts", in_command(19, &repeat_element(&field(2, b"a")))),
        ("empty strings", in_command(19, &repeat_element(&field(2, b"")))),
        ("reports", in_command(16, &repeat_element(&field(2, &field(3, &field(1, b"")))))),
        ("packed numbers", field(3, &field(1, &field(1, &vec![1; 4 << 20])))),
        ("numbers", field(3, &field(1, &repeat_element(b"\x08\x01")))),
        ("reports split across fields", field(2, &repeat_element(&field(16, &field(2, b""))))),
    ] {
        let error = decode_stored::<stored::Entry>(&message[..]).unwrap_err();
        let is_too_large = matches!(error, BoundError::TooLarge(STORED_MEMORY_BYTES_MAX));
        assert!(is_too_large, "{case}: {error:?}");
    }
}

#[test]
fn large_messages_with_few_elements_are_accepted() {
    // A config with the maximum number of versions, each of the maximum size.
    let text = vec![7; 1_024_000];
    let sealed = stored::Sealed { epoch: 1, nonce: vec![1; 24], text: text.into() };
    let version =
        stored::Version { number: 1, created_at: 1, sealed: Some(sealed), ..Default::default() };
    let value = stored::Secret { versions: vec![version; 100], ..stored::Secret::default() };
    let record = stored::snapshot_record::Record::Value(value);
    let record = stored::SnapshotRecord { record: Some(record) }.encode_to_vec();
    let decoded = decode_stored::<stored::SnapshotRecord>(&record[..]).unwrap();
    assert_eq!(decoded.encoded_len(), record.len());
}

#[test]
fn largest_request_fits_the_storage_limit() {
    // Use the maximum number of objects per request, with as many labels as the API limit allows.
    const OBJECTS: usize = 10_000;
    let label = |n: usize| (format!("{n:04}"), String::new());
    let mut request = v1::CreateSecretsRequest::default();
    for _ in 0..OBJECTS {
        let labels = (0..13).map(label).collect();
        let spec = v1::SecretSpec { name: "n".repeat(64), labels, ..Default::default() };
        request.values.push(v1::NewValue {
            spec: Some(spec),
            value: vec![1],
            ..Default::default()
        });
    }
    let stored = request.values.iter().map(|value| stored::NewValue {
        fingerprints: vec![0; 16],
        id: "i".repeat(25),
        name: value.spec.as_ref().unwrap().name.clone(),
        labels: value.spec.as_ref().unwrap().labels.clone(),
        limit: 5,
        fields: None,
        sealed: Some(stored::Sealed { epoch: 1, nonce: vec![1; 24], text: vec![1; 17].into() }),
        is_template: true,
        expiry: None,
    });
    let stored = stored::CreateSecrets { class: 1, values: stored.collect() };
    let request = request.encode_to_vec();
    let stored = stored.encode_to_vec();
    let request_bytes = estimated_bytes(v1::CreateSecretsRequest::SHAPE, &request);
    let stored_bytes = estimated_bytes(stored::CreateSecrets::SHAPE, &stored);
    assert!(request_bytes < MESSAGE_MEMORY_BYTES_MAX, "{request_bytes}");
    let overhead = stored_bytes.saturating_sub(request_bytes);
    assert!(overhead < STORED_MEMORY_BYTES_MAX - MESSAGE_MEMORY_BYTES_MAX, "{overhead} bytes more");
    // The command must also fit when it is forwarded to the leader.
    assert_eq!(v1::ProposeRequest::MEMORY_BYTES_MAX, STORED_MEMORY_BYTES_MAX);
}

#[test]
fn small_messages_cannot_exceed_the_limit() {
    fn worst_case_ratio(shape: &Shape) -> usize {
        // An encoded element takes at least two bytes.
        let field_cost = |(_, kind): &(u32, Kind)| match kind {
            Kind::One(shape) => worst_case_ratio(shape),
            Kind::List(shape) => (LIST_CAPACITY * shape.bytes / 2).max(worst_case_ratio(shape)),
            // The first entry of a map inside an element takes four bytes.
            Kind::Map(shape) => MAP_CAPACITY_FIRST * shape.bytes / 4,
            Kind::Text | Kind::Texts | Kind::Numbers => 64,
        };
        shape.fields.iter().map(field_cost).max().unwrap_or_default() + BLOCK_BYTES
    }
    for shape in [
        v1::CreateSecretsRequest::SHAPE,
        v1::CreateServiceRequest::SHAPE,
        v1::ListTasksResponse::SHAPE,
        stored::Entry::SHAPE,
        stored::SnapshotRecord::SHAPE,
    ] {
        assert!(
            worst_case_ratio(shape) * SMALL_BYTES < MESSAGE_MEMORY_BYTES_MAX,
            "{}",
            worst_case_ratio(shape)
        );
    }
}

#[test]
fn truncated_or_invalid_input_does_not_panic() {
    let message = repeat_element(&field(11, &field(2, b"abc")));
    for length in (message.len() - 50)..message.len() {
        // Any result is fine as long as there is no panic.
        drop(check_memory_limit::<stored::Command>(&message[..length], 1 << 30));
    }
    for bytes in [
        vec![0xff; 1 << 20],
        vec![0x0a; 1 << 20],
        vec![0x0e; 1 << 20],
        b"\x12\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01".repeat(1 << 17),
    ] {
        let result = check_memory_limit::<stored::Entry>(&bytes, 1 << 30);
        assert!(matches!(result, Err(BoundError::Malformed)));
    }
}

static ELEMENT: Shape = Shape { bytes: 100, fields: &[] };
static INSIDE: Shape = Shape { bytes: 7, fields: &[(9, Kind::Map(&ELEMENT))] };
static OUTSIDE: Shape = Shape {
    bytes: 50,
    fields: &[
        (1, Kind::Map(&ELEMENT)),
        (2, Kind::Map(&ELEMENT)),
        (3, Kind::List(&ELEMENT)),
        (4, Kind::One(&INSIDE)),
        (5, Kind::Text),
        (6, Kind::Texts),
        (7, Kind::Numbers),
    ],
};

/// Encodes a field whose wire type has no length prefix.
fn scalar_field(field: u8, wire_type: u8, bytes: &[u8]) -> Vec<u8> {
    [&[field << 3 | wire_type], bytes].concat()
}

#[test]
fn each_field_kind_has_the_expected_cost() {
    let label = field(9, b"");
    for (case, message, cost) in [
        ("nothing", vec![], 0),
        ("an inline message", field(4, b""), 0),
        ("one list element, with capacity for four", field(3, b""), 4 * 100 + 32),
        ("two", [field(3, b""), field(3, b"")].concat(), 2 * (4 * 100 + 32)),
        ("a map's first entry", field(2, b""), 12 * 100 + 32),
        ("two entries in one map", [field(2, b""), field(2, b"")].concat(), 15 * 100 + 2 * 32),
        (
            "the first entries of two maps",
            [field(1, b""), field(2, b"")].concat(),
            2 * (12 * 100 + 32),
        ),
        (
            "map entries in two messages",
            [field(4, &label), field(4, &label)].concat(),
            2 * (12 * 100 + 32),
        ),
        ("a string", field(5, b"abc"), 32),
        ("an empty string", field(5, b""), 0),
        ("a string in a list", field(6, b"abc"), 4 * 24 + 32),
        ("an empty string in a list", field(6, b""), 4 * 24),
        ("a number", scalar_field(7, 0, &[0x80, 0x01]), 4 * 8),
        ("an eight-byte number", scalar_field(7, 1, &[0xff; 8]), 4 * 8),
        ("a four-byte number", scalar_field(7, 5, &[0xff; 4]), 4 * 8),
        ("three numbers in one field", field(7, &[1, 2, 3]), 3 * 4 * 8),
        ("two packed two-byte numbers", field(7, &[0x80, 0x01, 0xff, 0x01]), 2 * 4 * 8),
        ("two packed eight-byte numbers", field(7, &[0xff; 16]), 2 * 4 * 8),
        ("an unknown numeric field", scalar_field(8, 0, &[1]), 0),
        ("an unknown length-delimited field", field(8, &[0xff; 300]), 0),
        (
            "a group, which is skipped",
            [scalar_field(8, 3, b""), scalar_field(8, 4, b"")].concat(),
            0,
        ),
    ] {
        assert_eq!(estimated_bytes(&OUTSIDE, &message), cost, "{case}");
        // The next field must still be parsed correctly.
        let with_suffix = [message, field(5, b"abc")].concat();
        assert_eq!(
            estimated_bytes(&OUTSIDE, &with_suffix),
            cost + 32,
            "{case}, followed by a string"
        );
    }
}

#[test]
fn message_exactly_at_the_limit_is_accepted() {
    let element = field(3, b"");
    assert!(MemoryBudget(432).charge_message(&OUTSIDE, &element).is_ok());
    assert!(matches!(MemoryBudget(431).charge_message(&OUTSIDE, &element), Err(BudgetError::Full)));
}

#[test]
fn truncated_numbers_are_malformed() {
    for (wire_type, bytes) in [(0, &[0x80][..]), (1, &[0; 7]), (5, &[0; 3]), (6, &[0; 8]), (7, &[])]
    {
        let result =
            MemoryBudget(1 << 30).charge_message(&OUTSIDE, &scalar_field(7, wire_type, bytes));
        assert!(matches!(result, Err(BudgetError::Malformed)), "wire type {wire_type}");
    }
}

#[test]
fn only_messages_above_the_threshold_are_scanned() {
    let broken = vec![0xff; SMALL_BYTES + 1];
    assert!(
        check_memory_limit::<stored::Entry>(&broken[1..], 0).is_ok(),
        "small malformed messages are left for prost to reject"
    );
    assert!(matches!(
        check_memory_limit::<stored::Entry>(&broken, 1 << 30),
        Err(BoundError::Malformed)
    ));
}

#[test]
fn non_contiguous_buffers_are_rejected() {
    let entry = stored::Entry::default().encode_to_vec();
    let bytes = [field(1, b""), entry].concat();
    let (first, second) = bytes.split_at(1);
    let result = decode_stored::<stored::SnapshotRecord>(Buf::chain(first, second));
    assert!(matches!(result, Err(BoundError::Malformed)), "later chunks would bypass the limit");
}

#[test]
fn errors_have_expected_messages_and_sources() {
    use std::error::Error;
    let too_large = BoundError::TooLarge(MESSAGE_MEMORY_BYTES_MAX);
    assert!(
        too_large.to_string().ends_with("more than 40 MiB: split it into smaller ones"),
        "{too_large}"
    );
    assert!(BoundError::TooLarge(STORED_MEMORY_BYTES_MAX).to_string().contains(" 56 MiB"));
    assert_eq!(BoundError::Malformed.to_string(), "the message is not valid protobuf");
    assert!(too_large.source().is_none() && BoundError::Malformed.source().is_none());
    let wrong_type = decode_stored::<stored::Entry>(&b"\x0a"[..]).unwrap_err();
    assert_eq!(wrong_type.to_string(), "the message does not match the expected type");
    assert!(wrong_type.source().is_some());
}

#[test]
fn every_field_of_the_widest_message_can_be_charged() {
    let shape = <crate::stored::Command as Bounded>::SHAPE;
    assert!(shape.fields.len() > 64);
    for (number, _) in shape.fields {
        let mut bytes = Vec::new();
        prost::encoding::bytes::encode(*number, &Vec::<u8>::new(), &mut bytes);
        assert!(matches!(MemoryBudget(usize::MAX).charge_message(shape, &bytes), Ok(())));
    }
}
