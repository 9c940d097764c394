//! Go's built-in template functions that depend only on their arguments, plus Swarm's `join`.

use std::cmp::Ordering;

use data_encoding::HEXLOWER;
use serde_json::Value as Json;

use super::value::{Value, json_entries};
use super::{Fault, TemplateLookup};
use crate::limits::TEMPLATE_WORK_MAX;
use crate::number::saturate;
use crate::secret::Class;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Function {
    And,
    Or,
    Not,
    Len,
    Index,
    Slice,
    Print,
    Printf,
    Println,
    Html,
    Js,
    UrlQuery,
    Eq,
    Ne,
    Lt,
    Le,
    Gt,
    Ge,
    Join,
    Json,
    Secret,
    Config,
    Env,
}

impl Function {
    /// Looks up a function by name. It does not know `json`, which only `--format` has.
    pub(super) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "and" => Self::And,
            "or" => Self::Or,
            "not" => Self::Not,
            "len" => Self::Len,
            "index" => Self::Index,
            "slice" => Self::Slice,
            "print" => Self::Print,
            "printf" => Self::Printf,
            "println" => Self::Println,
            "html" => Self::Html,
            "js" => Self::Js,
            "urlquery" => Self::UrlQuery,
            "eq" => Self::Eq,
            "ne" => Self::Ne,
            "lt" => Self::Lt,
            "le" => Self::Le,
            "gt" => Self::Gt,
            "ge" => Self::Ge,
            "join" => Self::Join,
            "secret" => Self::Secret,
            "config" => Self::Config,
            "env" => Self::Env,
            _ => return None,
        })
    }

    /// Returns the external lookup that the function performs, if any.
    pub(super) fn lookup(self) -> Option<TemplateLookup> {
        let lookups = [
            (Self::Secret, TemplateLookup::Value(Class::Secret)),
            (Self::Config, TemplateLookup::Value(Class::Config)),
            (Self::Env, TemplateLookup::Variable),
        ];
        lookups.into_iter().find(|(function, _)| *function == self).map(|(_, lookup)| lookup)
    }
}

/// Calls a function that depends only on its arguments.
pub(super) fn call(function: Function, values: &[Value]) -> Result<Value, Fault> {
    match function {
        Function::Not => single_argument(values).map(|value| Value::Bool(!value.is_true())),
        Function::Len => length(single_argument(values)?),
        Function::Index => index(values),
        Function::Slice => slice(values),
        Function::Print => Ok(Value::text(print(values))),
        Function::Println => Ok(Value::text([join(values, b" "), vec![b'\n']].concat())),
        Function::Printf => match values {
            [Value::Text(format), values @ ..] => printf(format, values).map(Value::text),
            _ => Err(Fault::Arguments),
        },
        Function::Html => Ok(Value::text(escape_bytes(&print(values), escape_html))),
        Function::Js => Ok(Value::text(escape_bytes(&print(values), escape_js))),
        Function::UrlQuery => Ok(Value::text(escape_bytes(&print(values), escape_url_query))),
        Function::Eq => match values {
            [first, others @ ..] if !others.is_empty() => {
                // Compare with all of them, so that a wrong type is an error even after a match.
                let orderings: Result<Vec<_>, _> =
                    others.iter().map(|other| compare(first, other)).collect();
                Ok(Value::Bool(orderings?.contains(&Ordering::Equal)))
            }
            _ => Err(Fault::Arguments),
        },
        Function::Ne => compare_with(values, Ordering::is_ne),
        Function::Lt => compare_with(values, Ordering::is_lt),
        Function::Le => compare_with(values, Ordering::is_le),
        Function::Gt => compare_with(values, Ordering::is_gt),
        Function::Ge => compare_with(values, Ordering::is_ge),
        Function::Json => to_json(single_argument(values)?),
        Function::Join => match values {
            // Docker's CLI takes the list first, unlike Swarm.
            [Value::Json(list), Value::Text(separator)] => {
                let words: Vec<_> = json_entries(list).into_iter().map(|(_, word)| word).collect();
                Ok(Value::text(join(&words, separator)))
            }
            [Value::Text(separator), words @ ..] => Ok(Value::text(join(words, separator))),
            _ => Err(Fault::Arguments),
        },
        // These functions need short-circuiting or external lookups, so the evaluator handles them
        // itself.
        Function::And | Function::Or | Function::Secret | Function::Config | Function::Env => {
            Err(Fault::Arguments)
        }
    }
}

fn single_argument(values: &[Value]) -> Result<&Value, Fault> {
    if let [value] = values { Ok(value) } else { Err(Fault::Arguments) }
}

fn to_json(value: &Value) -> Result<Value, Fault> {
    Ok(Value::text(match value {
        Value::Json(json) => json.to_string().into_bytes(),
        Value::Text(text) => Json::from(String::from_utf8_lossy(text)).to_string().into_bytes(),
        Value::Bool(_) | Value::Number(_) => print_to_bytes(value),
        Value::Nil | Value::Map(_) | Value::Record(_) => return Err(Fault::Kind),
    }))
}

fn print_to_bytes(value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    value.print(&mut out);
    out
}

fn join(values: &[Value], separator: &[u8]) -> Vec<u8> {
    values.iter().map(print_to_bytes).collect::<Vec<_>>().join(separator)
}

/// Concatenates values as Go does, adding a space between two values if neither is a string.
fn print(values: &[Value]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut was_text = true;
    for value in values {
        let is_text = matches!(value, Value::Text(_));
        if !is_text && !was_text {
            out.push(b' ');
        }
        value.print(&mut out);
        was_text = is_text;
    }
    out
}

fn length(value: &Value) -> Result<Value, Fault> {
    let length = match value {
        Value::Text(text) => text.len(),
        Value::Map(map) => map.len(),
        Value::Json(json) => json_entries(json).len(),
        Value::Nil | Value::Bool(_) | Value::Number(_) | Value::Record(_) => {
            return Err(Fault::Kind);
        }
    };
    Ok(Value::Number(saturate::<i64>(length)))
}

/// Implements `index COLLECTION KEY...`. A missing key gives an empty string, but a position that
/// is out of range is an error.
fn index(values: &[Value]) -> Result<Value, Fault> {
    let (collection, keys) = values.split_first().ok_or(Fault::Arguments)?;
    keys.iter().try_fold(collection.clone(), |value, key| match (value, key) {
        (Value::Map(map), Value::Text(key)) => {
            let element = std::str::from_utf8(key).ok().and_then(|key| map.get(key));
            Ok(element.cloned().unwrap_or_else(|| Value::text("")))
        }
        (Value::Json(json), Value::Text(key)) => {
            let element = std::str::from_utf8(key).ok().and_then(|key| json.get(key));
            Ok(element.map_or_else(|| Value::text(""), Value::from_json))
        }
        (Value::Json(json), Value::Number(index)) => {
            let element = usize::try_from(*index).ok().and_then(|index| json.get(index));
            element.map(Value::from_json).ok_or(Fault::Range)
        }
        (Value::Text(text), Value::Number(index)) => {
            let byte = usize::try_from(*index).ok().and_then(|index| text.get(index).copied());
            byte.map(|byte| Value::Number(byte.into())).ok_or(Fault::Range)
        }
        _ => Err(Fault::Kind),
    })
}

fn slice(values: &[Value]) -> Result<Value, Fault> {
    let (Some(Value::Text(text)), Some(bounds)) = (values.first(), values.get(1..)) else {
        return Err(Fault::Kind);
    };
    let number = |value: &Value| {
        let Value::Number(index) = value else { return Err(Fault::Kind) };
        usize::try_from(*index).map_err(|_| Fault::Range)
    };
    let (from, to) = match bounds {
        [] => (0, text.len()),
        [from] => (number(from)?, text.len()),
        [from, to] => (number(from)?, number(to)?),
        _ => return Err(Fault::Arguments),
    };
    text.get(from..to).map(Value::text).ok_or(Fault::Range)
}

fn compare(left: &Value, right: &Value) -> Result<Ordering, Fault> {
    match (left, right) {
        (Value::Text(left), Value::Text(right)) => Ok(left.cmp(right)),
        (Value::Number(left), Value::Number(right)) => Ok(left.cmp(right)),
        (Value::Bool(left), Value::Bool(right)) => Ok(left.cmp(right)),
        (Value::Nil, Value::Nil) => Ok(Ordering::Equal),
        _ => Err(Fault::Kind),
    }
}

fn compare_with(values: &[Value], predicate: fn(Ordering) -> bool) -> Result<Value, Fault> {
    match values {
        [left, right] => compare(left, right).map(|order| Value::Bool(predicate(order))),
        _ => Err(Fault::Arguments),
    }
}

/// The flags, width and precision between `%` and the verb.
#[derive(Default)]
struct FormatSpec {
    is_left: bool,
    is_zeroed: bool,
    width: usize,
    precision: Option<usize>,
}

/// The maximum field width. Anything wider is assumed to be a mistake.
const WIDTH_MAX: usize = 1_000;

/// Implements the part of Go's `printf` that [`Fault::Format`] lists. Unlike in Go, a missing or
/// unused argument is an error.
fn printf(format: &[u8], values: &[Value]) -> Result<Vec<u8>, Fault> {
    let mut out = Vec::new();
    let mut rest = format;
    let mut values = values.iter();

    while let Some(offset) = rest.iter().position(|byte| *byte == b'%') {
        let (plain, directive) = rest.split_at(offset);
        out.extend(plain);
        rest = directive.strip_prefix(b"%").unwrap_or_default();

        let (spec, verb) = take_format_spec(&mut rest)?;
        if verb == b'%' {
            out.push(b'%');
            continue;
        }

        let value = values.next().ok_or(Fault::Format)?;
        let text = format_value(value, verb, &spec)?;
        // `%c` prints a number as a character, so a `-` in its output is not a sign.
        let is_number = matches!(value, Value::Number(_)) && verb != b'c';
        pad(&mut out, &spec, text, is_number);

        // The work budget covers only the arguments, and padding can make the output far larger.
        if out.len() > TEMPLATE_WORK_MAX {
            return Err(Fault::Work);
        }
    }

    out.extend(rest);
    if values.next().is_some() { Err(Fault::Format) } else { Ok(out) }
}

/// Consumes what follows a `%`, and returns it along with the verb that ends it.
fn take_format_spec(text: &mut &[u8]) -> Result<(FormatSpec, u8), Fault> {
    let mut spec = FormatSpec::default();
    loop {
        match *text.split_off_first().ok_or(Fault::Format)? {
            b'-' => spec.is_left = true,
            b'0' if spec.width == 0 && spec.precision.is_none() => spec.is_zeroed = true,
            b'.' if spec.precision.is_none() => spec.precision = Some(0),
            byte @ b'0'..=b'9' => {
                // Digits belong to the width until there has been a point.
                let number = spec.precision.as_mut().unwrap_or(&mut spec.width);
                let digit = usize::from(byte.saturating_sub(b'0'));
                *number = number.saturating_mul(10).saturating_add(digit);
                if spec.width > WIDTH_MAX {
                    return Err(Fault::Format);
                }
            }
            verb => return Ok((spec, verb)),
        }
    }
}

/// Formats a value for one verb, without padding. Only strings can have a precision.
fn format_value(value: &Value, verb: u8, spec: &FormatSpec) -> Result<Vec<u8>, Fault> {
    if spec.precision.is_some() && !matches!((verb, value), (b's' | b'v', Value::Text(_))) {
        return Err(Fault::Format);
    }

    Ok(match (verb, value) {
        (b's' | b'v', Value::Text(text)) => truncate_chars(text, spec.precision).to_vec(),
        (b'v', _)
        | (b's', Value::Map(_) | Value::Record(_) | Value::Json(_))
        | (b'd', Value::Number(_))
        | (b't', Value::Bool(_)) => print_to_bytes(value),
        (b'x', Value::Number(number)) => {
            // Go prints a sign, where Rust would print the two's complement.
            let sign = if *number < 0 { "-" } else { "" };
            format!("{sign}{:x}", number.unsigned_abs()).into_bytes()
        }
        (b'x', Value::Text(text)) => HEXLOWER.encode(text).into_bytes(),
        (b'X', _) => format_value(value, b'x', spec)?.to_ascii_uppercase(),
        (b'c', Value::Number(code_point)) => {
            let c = u32::try_from(*code_point).ok().and_then(char::from_u32);
            c.ok_or(Fault::Format)?.to_string().into_bytes()
        }
        (b'q', Value::Text(text)) => {
            [b"\"", &escape_bytes(text, escape_quoted)[..], b"\""].concat()
        }
        _ => return Err(Fault::Format),
    })
}

/// Truncates UTF-8 text to a number of characters.
fn truncate_chars(text: &[u8], max_chars: Option<usize>) -> &[u8] {
    let is_char_start = |byte: u8| byte & 0xc0 != 0x80;
    let mut starts = text.iter().enumerate().filter(|(_, byte)| is_char_start(**byte));
    let end = max_chars.and_then(|max_chars| starts.nth(max_chars)).map(|(offset, _)| offset);
    end.and_then(|end| text.get(..end)).unwrap_or(text)
}

fn pad(out: &mut Vec<u8>, spec: &FormatSpec, text: Vec<u8>, is_number: bool) {
    let length = String::from_utf8_lossy(&text).chars().count();
    let missing = spec.width.saturating_sub(length);
    let (sign, digits) = match text.split_first() {
        Some((b'-', digits)) if spec.is_zeroed && is_number => (&b"-"[..], digits),
        _ => (&b""[..], &text[..]),
    };
    let fill = if spec.is_zeroed && !spec.is_left { b'0' } else { b' ' };
    out.extend(sign);
    if !spec.is_left {
        out.extend(std::iter::repeat_n(fill, missing));
    }
    out.extend(digits);
    if spec.is_left {
        out.extend(std::iter::repeat_n(b' ', missing));
    }
}

fn escape_bytes(text: &[u8], escape: fn(u8) -> Option<String>) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    for byte in text {
        match escape(*byte) {
            Some(escaped) => out.extend(escaped.into_bytes()),
            None => out.push(*byte),
        }
    }
    out
}

fn escape_html(byte: u8) -> Option<String> {
    let name = match byte {
        0 => "\u{FFFD}",
        b'"' => "&#34;",
        b'\'' => "&#39;",
        b'&' => "&amp;",
        b'<' => "&lt;",
        b'>' => "&gt;",
        _ => return None,
    };
    Some(name.to_owned())
}

fn escape_js(byte: u8) -> Option<String> {
    match byte {
        b'\\' | b'\'' | b'"' => Some(format!("\\{}", char::from(byte))),
        b'<' | b'>' | b'&' | b'=' | 0..=0x1f => Some(format!("\\u{byte:04X}")),
        _ => None,
    }
}

fn escape_url_query(byte: u8) -> Option<String> {
    match byte {
        b' ' => Some("+".to_owned()),
        _ if byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) => None,
        _ => Some(format!("%{byte:02X}")),
    }
}

fn escape_quoted(byte: u8) -> Option<String> {
    match byte {
        b'\n' => Some("\\n".to_owned()),
        b'\t' => Some("\\t".to_owned()),
        b'\r' => Some("\\r".to_owned()),
        b'"' | b'\\' => Some(format!("\\{}", char::from(byte))),
        0..=0x1f | 0x7f => Some(format!("\\x{byte:02x}")),
        _ => None,
    }
}
