//! Values that are JSON objects: parsing, selecting a field and merging.
//!
//! Field values are handled as slices of the original text, so numbers keep their exact digits.
//! Errors never quote a value. The parser's own buffers are wiped by the programs' allocator.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use data_encoding::BASE64;
use serde_json::value::RawValue;
use zeroize::Zeroizing;

use crate::keys::seal::{Plaintext, ValueSizeError};

mod form;
#[cfg(test)]
mod tests;

pub use form::{FieldDigest, Form};

/// The maximum number of fields in an object. The state holds a digest of each name.
pub const FIELDS_MAX: usize = 1_000;
/// The maximum nesting of objects and arrays. A merge parses the text once for each level.
pub const DEPTH_MAX: usize = 32;
/// The maximum number of strings at all levels, including names. It bounds the parser's memory.
pub const STRINGS_MAX: usize = 10_000;
/// The maximum length of a name that selects a field. It is also the limit for a file name.
pub const FIELD_NAME_BYTES_MAX: usize = 255;

/// The fields under which a raw value appears, if it is UTF-8 and if it is not.
const RAW_TEXT: &str = "value";
const RAW_BINARY: &str = "value_base64";

/// The name of a top-level field. It is case-sensitive.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FieldName(Arc<str>);

/// An error from parsing or using a JSON object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FieldsError {
    #[error(
        "invalid field name: expected 1 to {FIELD_NAME_BYTES_MAX} bytes without control characters"
    )]
    Name,
    #[error("the value is not a valid JSON object: check line {line}, column {column}")]
    Syntax { line: usize, column: usize },
    #[error("a field contains a \\u escape that is not valid Unicode")]
    Escape,
    #[error("the JSON object is nested more than {DEPTH_MAX} levels deep")]
    TooDeep,
    #[error("the JSON object has more than {STRINGS_MAX} strings: split it up")]
    TooManyStrings,
    #[error("the JSON object has more than {FIELDS_MAX} fields: split it up")]
    TooManyFields,
    #[error("the value has no field \"{0}\"")]
    Missing(FieldName),
    #[error("the value is raw bytes and has no fields: store a JSON object with --json first")]
    Raw,
    #[error(transparent)]
    Size(#[from] ValueSizeError),
}

/// The JSON text of each field. If a name is repeated, the last value wins, as in Vault.
type Members<'a> = BTreeMap<String, &'a RawValue>;

impl FieldName {
    pub fn parse(text: &str) -> Result<Self, FieldsError> {
        let has_valid_length = (1..=FIELD_NAME_BYTES_MAX).contains(&text.len());
        let is_valid = has_valid_length && !text.contains(char::is_control);
        if is_valid { Ok(Self(text.into())) } else { Err(FieldsError::Name) }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for FieldName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Checks a JSON object and returns it without whitespace and with its fields sorted by name. The
/// caller limits the size in bytes.
pub fn parse_object(json: &[u8]) -> Result<Plaintext, FieldsError> {
    let compacted = compact(json)?;
    // Removing whitespace can make invalid text valid, so the original must parse too.
    if compacted.len() != json.len() {
        parse_members(json)?;
    }
    let fields = parse_members(&compacted)?;
    if fields.len() > FIELDS_MAX {
        return Err(FieldsError::TooManyFields);
    }
    // A field that cannot be decoded would break the file of a task that is granted it.
    for value in fields.values().filter(|value| value.get().contains("\\u")) {
        decode_value(value)?;
    }
    Ok(build_object(fields.iter().map(|(name, value)| (name.as_str(), value.get().as_bytes()))))
}

/// Returns a field's value: the contents of a string, or the JSON text of any other type.
pub fn select(object: &Plaintext, field: &FieldName) -> Result<Plaintext, FieldsError> {
    select_in(object.expose(), field)
}

/// Like `select`, for an object that is held in another kind of buffer.
pub fn select_in(object: &[u8], field: &FieldName) -> Result<Plaintext, FieldsError> {
    let value = parse_members(object)?.remove(field.as_str());
    decode_value(value.ok_or_else(|| FieldsError::Missing(field.clone()))?)
}

/// Returns the name and value of every field, with values as `select` returns them.
pub fn split(object: &[u8]) -> Result<Vec<(String, Plaintext)>, FieldsError> {
    parse_members(object)?
        .into_iter()
        .map(|(name, value)| Ok((name, decode_value(value)?)))
        .collect()
}

/// Applies a JSON merge patch (RFC 7386), in which `null` removes a field.
pub fn merge(object: &Plaintext, patch: &Plaintext) -> Result<Plaintext, FieldsError> {
    // Parsing the patch first bounds the recursion.
    let patch = parse_object(patch.expose())?;
    parse_object(merge_level(object.expose(), patch.expose())?.expose())
}

/// Builds a merge patch that sets one field to a string, if given, and removes others.
pub fn build_patch(set: Option<(&FieldName, &str)>, removed: &[FieldName]) -> Plaintext {
    let set = set.map(|(name, text)| (name.as_str(), quote(text)));
    let removed = removed.iter().map(|name| (name.as_str(), b"null".as_slice()));
    build_object(removed.chain(set.iter().map(|(name, json)| (*name, json.as_slice()))))
}

/// Formats an object for editing, with one field per line.
pub fn pretty(object: &[u8]) -> Result<Plaintext, FieldsError> {
    let text = serde_json::to_vec_pretty(&parse_members(object)?);
    Ok(Plaintext::new(text.expect("names and JSON text can be written as JSON")))
}

/// Presents raw bytes as `{"value": ...}`, or as `{"value_base64": ...}` if they are not UTF-8.
pub fn wrap_raw(raw: &Plaintext) -> Plaintext {
    let (name, value) = match str::from_utf8(raw.expose()) {
        Ok(text) => (RAW_TEXT, quote(text)),
        Err(_) => (RAW_BINARY, quote(&Zeroizing::new(BASE64.encode(raw.expose())))),
    };
    build_object([(name, value.as_slice())].into_iter())
}

/// Reverses `wrap_raw`. Returns `None` for any other shape, and for an empty value.
pub fn unwrap_raw(object: &Plaintext) -> Option<Plaintext> {
    let mut fields = parse_members(object.expose()).ok().filter(|fields| fields.len() == 1)?;
    let (name, value) = fields.pop_first().filter(|(_, value)| value.get().starts_with('"'))?;
    let raw = match name.as_str() {
        RAW_TEXT => decode_value(value).ok()?,
        RAW_BINARY => Plaintext::new(BASE64.decode(decode_value(value).ok()?.expose()).ok()?),
        _ => return None,
    };
    Some(raw).filter(|raw| !raw.expose().is_empty())
}

fn merge_level(object: &[u8], patch: &[u8]) -> Result<Plaintext, FieldsError> {
    let mut unchanged =
        if object.starts_with(b"{") { parse_members(object)? } else { Members::new() };
    let mut changed = Vec::new();
    for (name, value) in parse_members(patch)? {
        let before = unchanged.remove(&name).map_or("", RawValue::get).as_bytes();
        match value.get().as_bytes() {
            b"null" => {}
            inner @ [b'{', ..] => changed.push((name, merge_level(before, inner)?)),
            other => changed.push((name, Plaintext::new(other.to_vec()))),
        }
    }
    let unchanged = unchanged.iter().map(|(name, value)| (name.as_str(), value.get().as_bytes()));
    Ok(build_object(
        unchanged.chain(changed.iter().map(|(name, value)| (name.as_str(), value.expose()))),
    ))
}

/// Removes the whitespace between tokens, and enforces the limits before any parser runs.
fn compact(json: &[u8]) -> Result<Zeroizing<Vec<u8>>, FieldsError> {
    // Allocate the full size up front, because reallocating would leave copies behind.
    let mut out = Zeroizing::new(Vec::with_capacity(json.len()));
    let mut depth = 0_usize;
    let mut strings = 0_usize;
    let mut is_in_string = false;
    let mut is_escaped = false;

    for &byte in json {
        match byte {
            // Inside a string, every byte is kept, and only an unescaped quote ends it.
            _ if is_escaped => is_escaped = false,
            b'\\' if is_in_string => is_escaped = true,
            b'"' if is_in_string => is_in_string = false,
            _ if is_in_string => {}

            // Outside strings, drop whitespace, and count the strings and the nesting.
            b' ' | b'\t' | b'\n' | b'\r' => continue,
            b'"' if strings == STRINGS_MAX => return Err(FieldsError::TooManyStrings),
            b'"' => {
                is_in_string = true;
                strings = strings.saturating_add(1);
            }
            b'{' | b'[' if depth == DEPTH_MAX => return Err(FieldsError::TooDeep),
            b'{' | b'[' => depth = depth.saturating_add(1),
            b'}' | b']' => depth = depth.saturating_sub(1),
            _ => {}
        }
        out.push(byte);
    }

    Ok(out)
}

fn parse_members(object: &[u8]) -> Result<Members<'_>, FieldsError> {
    // The parser's own message may quote the input.
    serde_json::from_slice(object)
        .map_err(|error| FieldsError::Syntax { line: error.line(), column: error.column().max(1) })
}

fn decode_value(value: &RawValue) -> Result<Plaintext, FieldsError> {
    let text = value.get();
    if !text.starts_with('"') {
        return Ok(Plaintext::new(text.into()));
    }
    let decoded: String = serde_json::from_str(text).map_err(|_| FieldsError::Escape)?;
    Ok(Plaintext::new(decoded.into()))
}

fn quote(text: &str) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(serde_json::to_vec(text).expect("every string can be written as JSON"))
}

/// Builds an object, sorted by name, from the JSON text of its fields.
fn build_object<'a>(fields: impl Iterator<Item = (&'a str, &'a [u8])>) -> Plaintext {
    let fields: BTreeMap<_, _> = fields.map(|(name, value)| (name, (quote(name), value))).collect();
    let parts = fields.values().flat_map(|(name, value)| [b",".as_slice(), name, b":", value]);
    let parts = [b"{".as_slice()].into_iter().chain(parts.skip(1)).chain([b"}".as_slice()]);
    Plaintext::new(parts.collect::<Vec<_>>().concat())
}
