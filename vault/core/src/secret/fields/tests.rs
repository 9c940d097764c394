//! Tests of JSON objects and their forms.

use super::*;
use crate::id::ObjectId;

fn object(json: &str) -> Plaintext {
    parse_object(json.as_bytes()).unwrap()
}

fn text(value: &Plaintext) -> &str {
    str::from_utf8(value.expose()).unwrap()
}

fn field(name: &str) -> FieldName {
    FieldName::parse(name).unwrap()
}

#[test]
fn objects_are_compacted_and_numbers_keep_their_digits() {
    for (json, expected) in [
        (" { } ", "{}"),
        (r#"{"b": [1.10, 1e999], "a": "x \" { "}"#, r#"{"a":"x \" { ","b":[1.10,1e999]}"#),
        (r#"{"a":1,"\u0061":12345678901234567890123}"#, r#"{"a":12345678901234567890123}"#),
    ] {
        assert_eq!(text(&object(json)), expected);
    }
}

#[test]
fn invalid_objects_are_rejected_without_being_quoted() {
    for json in ["", "[]", r#""hush""#, r#"{"hush":1 2}"#, r#"{"a":"hush\ud800"}"#, "{}hush"] {
        let error = parse_object(json.as_bytes()).err().expect(json);
        assert!(!format!("{error} {error:?}").contains("hush"), "{error}");
    }
    assert!(parse_object(b"{\"a\":\"\xff\"}").is_err());
}

#[test]
fn limits_are_exact() {
    let check = |json: fn(usize) -> String, limit: usize, error| {
        assert_eq!(parse_object(json(limit).as_bytes()).err(), None);
        assert_eq!(parse_object(json(limit + 1).as_bytes()).err(), Some(error));
    };
    let deep = |levels| format!("{}1{}", r#"{"a":"#.repeat(levels), "}".repeat(levels));
    check(deep, DEPTH_MAX, FieldsError::TooDeep);
    let strings = |count| format!(r#"{{"a":[{}1]}}"#, r#""","#.repeat(count - 1));
    check(strings, STRINGS_MAX, FieldsError::TooManyStrings);
    let wide = |count| {
        serde_json::to_string(&(0..count).map(|n| (n, 0)).collect::<BTreeMap<_, _>>()).unwrap()
    };
    check(wide, FIELDS_MAX, FieldsError::TooManyFields);
}

#[test]
fn selection_unquotes_only_strings() {
    let value = object(r#"{"s":"a\n\u00e9","e":"","n":5.0,"o":{"x":"y"},"z":null}"#);
    let rows = [("s", "a\n\u{e9}"), ("e", ""), ("n", "5.0"), ("o", r#"{"x":"y"}"#), ("z", "null")];
    for (name, expected) in rows {
        assert_eq!(text(&select(&value, &field(name)).unwrap()), expected);
    }
    assert_eq!(select(&value, &field("S")).err(), Some(FieldsError::Missing(field("S"))));
}

#[test]
fn merging_follows_rfc_7386() {
    for (before, patch, after) in [
        (r#"{"a":1,"b":2.50}"#, r#"{"a":null,"c":3}"#, r#"{"b":2.50,"c":3}"#),
        (r#"{"a":{"b":1,"c":2}}"#, r#"{"a":{"b":null,"d":3}}"#, r#"{"a":{"c":2,"d":3}}"#),
        (r#"{"a":[1]}"#, r#"{"a":{"b":{"c":null}}}"#, r#"{"a":{"b":{}}}"#),
        (r#"{"a":{"b":1},"e":null}"#, r#"{"a":[null]}"#, r#"{"a":[null],"e":null}"#),
    ] {
        assert_eq!(text(&merge(&object(before), &object(patch)).unwrap()), after);
    }
}

#[test]
fn only_wrapped_raw_values_are_unwrapped() {
    for (raw, json) in [(b"a\n", r#"{"value":"a\n"}"#), (b"\xff\0", r#"{"value_base64":"/wA="}"#)] {
        assert_eq!(text(&wrap_raw(&Plaintext::new(raw.to_vec()))), json);
        assert_eq!(unwrap_raw(&object(json)).unwrap().expose(), raw);
    }
    for json in
        [r#"{"value":""}"#, r#"{"value":1}"#, r#"{"value":"a","x":1}"#, r#"{"value_base64":"!"}"#]
    {
        assert!(unwrap_raw(&object(json)).is_none(), "{json}");
    }
}

#[test]
fn form_records_top_level_fields_and_round_trips() {
    let [id, other] = [1, 2].map(|byte| ObjectId::from_entropy([byte; 17]));
    let form = Form::of(id, true, &object(r#"{"a":1,"b":{"c":2}}"#)).unwrap();
    assert_eq!(["a", "b", "c"].map(|name| form.has(id, &field(name))), [true, true, false]);
    assert!(!form.has(other, &field("a")));
    let raw = |value: &[u8]| Form::of(id, false, &Plaintext::new(value.to_vec())).unwrap();
    for form in [
        form,
        raw(b"word"),
        raw(b"two words"),
        raw(b"\0"),
        Form::of(id, true, &object("{}")).unwrap(),
    ] {
        assert_eq!(Form::parse_stored(form.to_stored().as_deref()), Some(form));
    }
    assert_eq!(Form::parse_stored(Some(&[0; 9])), None);
}
