//! An in-place parser for JSON that contains secrets. Extracted values go into buffers that are
//! wiped on drop. A JSON library would leave unwiped copies and reformat numbers.

use zeroize::Zeroizing;

const BLANKS: [char; 4] = [' ', '\t', '\n', '\r'];

/// Returns an object's members as raw name and value slices, or `None` if the input is not a
/// complete object.
pub(super) fn members(object: &str) -> Option<Vec<(&str, &str)>> {
    let mut rest = object.trim_matches(BLANKS).strip_prefix('{')?.strip_suffix('}')?;
    let mut members = Vec::new();
    while !rest.trim_start_matches(BLANKS).is_empty() {
        let (name, after) = split_value(rest)?;
        let (value, after) = split_value(after.strip_prefix(':')?)?;
        members.push((name, value));
        rest = match after.strip_prefix(',') {
            Some(next) => next,
            None if after.is_empty() => after,
            None => return None,
        };
    }
    Some(members)
}

/// Returns the raw value of one member.
pub(super) fn member<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    let is_match = |literal: &str| decode_string(literal).is_some_and(|text| *text == name);
    members(object)?.into_iter().find_map(|(literal, value)| is_match(literal).then_some(value))
}

/// Splits off the first value, returning it and the rest of the input. This only finds the end of
/// the value, which is the first delimiter outside strings and brackets, and does not validate it.
/// Returns `None` if the value is empty, or if a string or bracket is left open.
fn split_value(json: &str) -> Option<(&str, &str)> {
    let json = json.trim_start_matches(BLANKS);
    let mut depth = 0_usize;
    let mut in_string = false;
    let mut is_escaped = false;
    let mut end = json.len();

    for (offset, c) in json.char_indices() {
        match c {
            _ if is_escaped => is_escaped = false,
            '"' => in_string = !in_string,
            _ if in_string => is_escaped = c == '\\',
            '{' | '[' => depth += 1,
            '}' | ']' | ',' | ':' if depth == 0 => {
                end = offset;
                break;
            }
            '}' | ']' => depth -= 1,
            _ => {}
        }
    }

    let is_complete = depth == 0 && !in_string;
    let (value, rest) = json.split_at_checked(end)?;
    let value = value.trim_end_matches(BLANKS);
    (is_complete && !value.is_empty()).then_some((value, rest))
}

/// Decodes a JSON string literal.
pub(super) fn decode_string(literal: &str) -> Option<Zeroizing<String>> {
    let mut rest = literal.strip_prefix('"')?.strip_suffix('"')?;
    // Decoding never makes the text longer, so this buffer is never reallocated.
    let mut text = Zeroizing::new(String::with_capacity(rest.len()));
    while let Some((before, escape)) = rest.split_once('\\') {
        text.push_str(before);
        let (c, after) = decode_escape(escape)?;
        text.push(c);
        rest = after;
    }
    text.push_str(rest);
    Some(text)
}

fn decode_escape(escape: &str) -> Option<(char, &str)> {
    let mut chars = escape.chars();
    let c = match chars.next()? {
        'b' => '\u{8}',
        'f' => '\u{c}',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        plain @ ('"' | '\\' | '/') => plain,
        'u' => return decode_unicode_escape(chars.as_str()),
        _ => return None,
    };
    Some((c, chars.as_str()))
}

/// Decodes a `\u` escape, which is four hex digits or a surrogate pair.
fn decode_unicode_escape(digits: &str) -> Option<(char, &str)> {
    let (first, rest) = parse_code_unit(digits)?;
    if let Some(c) = char::from_u32(first.into()) {
        return Some((c, rest));
    }
    let (second, rest) = parse_code_unit(rest.strip_prefix("\\u")?)?;
    let c = char::decode_utf16([first, second]).next()?.ok()?;
    Some((c, rest))
}

fn parse_code_unit(digits: &str) -> Option<(u16, &str)> {
    let (digits, rest) = digits.split_at_checked(4)?;
    let is_number = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    Some((u16::from_str_radix(digits, 16).ok().filter(|_| is_number)?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_returned_verbatim() {
        for (object, expected) in [
            ("{}", Some(vec![])),
            (" { } \n", Some(vec![])),
            (r#"{"a":1}"#, Some(vec![("\"a\"", "1")])),
            ("{ \"a\" : 1.50 ,\n \"b\":null}", Some(vec![("\"a\"", "1.50"), ("\"b\"", "null")])),
            (r#"{"a":"}\",:{"}"#, Some(vec![("\"a\"", r#""}\",:{""#)])),
            (r#"{"a":"\\","b":2}"#, Some(vec![("\"a\"", r#""\\""#), ("\"b\"", "2")])),
            (
                r#"{"a":{"b":[1,{"c":2}]},"d":[]}"#,
                Some(vec![("\"a\"", r#"{"b":[1,{"c":2}]}"#), ("\"d\"", "[]")]),
            ),
            ("", None),
            ("[]", None),
            ("{\"a\"}", None),
            ("{\"a\":}", None),
            ("{\"a\":1:2}", None),
            ("{\"a\":\"b}", None),
            ("{\"a\":{}", None),
            ("{\"a\":1}}", None),
        ] {
            assert_eq!(members(object), expected, "{object}");
        }
    }

    #[test]
    fn truncated_objects_are_rejected() {
        let object = r#"{"data":{"a":"b\"{","c":[1,2]},"d":"e"}"#;
        assert!(members(object).is_some());
        for length in 0..object.len() {
            assert_eq!(members(object.get(..length).unwrap()), None, "{length} bytes");
        }
    }

    #[test]
    fn decodes_json_strings() {
        for (literal, expected) in [
            (r#""""#, Some("")),
            (r#""a\"b\\c\/d""#, Some("a\"b\\c/d")),
            (r#""\b\f\n\r\t""#, Some("\u{8}\u{c}\n\r\t")),
            (r#""\u003c\u00e4\ud83d\ude00""#, Some("<\u{e4}\u{1f600}")),
            (r#""\ud83d""#, None),
            (r#""\ud83d\u0041""#, None),
            (r#""\u+123""#, None),
            (r#""\x41""#, None),
            ("1", None),
            ("\"", None),
        ] {
            assert_eq!(
                decode_string(literal).as_deref().map(String::as_str),
                expected,
                "{literal}"
            );
        }
    }

    #[test]
    fn finds_member_by_decoded_name() {
        let object = r#"{"a":1,"\u0062":{"c":2}}"#;
        assert_eq!(member(object, "b"), Some(r#"{"c":2}"#));
        assert_eq!(member(object, "c"), None);
    }
}
