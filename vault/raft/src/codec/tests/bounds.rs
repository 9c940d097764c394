//! Tests the size limits on decoding.

use super::*;

// Covers cases 52, 55 in docs/attacks.md.
#[test]
fn entry_or_record_with_millions_of_fields_is_rejected() {
    // Each empty value, name or version takes two bytes.
    let field = |number: u8, bytes: &[u8]| {
        let mut field = vec![number << 3 | 2];
        prost::encoding::encode_varint(u64::try_from(bytes.len()).unwrap(), &mut field);
        [field, bytes.to_vec()].concat()
    };
    let repeated = |number: u8| field(number, b"").repeat(2 << 20);
    let error = decode_payload(&field(2, &field(11, &repeated(2)))[..]).unwrap_err();
    assert!(matches!(error, CodecError::Bound(BoundError::TooLarge(_))), "{error}");
    let error = decode_record(&field(4, &repeated(5))).unwrap_err();
    assert!(matches!(error, CodecError::Bound(BoundError::TooLarge(_))), "{error}");
}
