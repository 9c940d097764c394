//! The parameters of a body or query string, with Vault's loose typing: numbers and booleans may be
//! text, and lists may be comma-separated.
//!
//! Requests do not derive `Deserialize`, because serde's errors quote the input.

use std::collections::BTreeMap;
use std::time::Duration;

use percent_encoding::percent_decode;
use serde_json::value::{RawValue, to_raw_value};

use crate::failure::Failure;
use crate::times;

/// The maximum number of items in a list or form. Parsed items are much larger than their text.
const ITEMS_MAX: usize = 1_000;

/// The JSON text of each parameter that has not been taken yet. It may contain secrets.
#[derive(Default)]
pub(crate) struct Params(BTreeMap<String, Box<RawValue>>);

/// A type that a parameter can be converted to.
pub(crate) trait Param: Sized {
    /// The description of the type in error messages.
    const EXPECTED: &'static str;

    fn parse(json: &RawValue) -> Option<Self>;
}

impl Params {
    /// Parses a body. Some clients send JSON with a form content type, so a body that starts with
    /// `{` or `[` is always parsed as JSON.
    pub(crate) fn parse_body(body: &[u8], is_form: bool) -> Result<Self, Failure> {
        match body.trim_ascii() {
            b"" | b"null" => Ok(Self::default()),
            form @ [first, ..] if is_form && !b"{[".contains(first) => Self::parse_form(form),
            _ => serde_json::from_slice(body).map(Self).map_err(|error| {
                Failure::invalid(format!(
                    "failed to parse JSON input: expected an object; check line {}, column {}",
                    error.line(),
                    error.column().max(1)
                ))
            }),
        }
    }

    /// Parses a form or query string. The values of a repeated name become a list.
    pub(crate) fn parse_form(form: &[u8]) -> Result<Self, Failure> {
        let invalid = || {
            Failure::invalid(format!("expected at most {ITEMS_MAX} URL-encoded UTF-8 parameters"))
        };
        let mut values = BTreeMap::<String, Vec<String>>::new();
        let mut pairs = form.split(|byte| *byte == b'&').filter(|pair| !pair.is_empty());
        for pair in pairs.by_ref().take(ITEMS_MAX) {
            let mut parts = pair.splitn(2, |byte| *byte == b'=');
            let mut next_part = || unescape(parts.next().unwrap_or_default()).ok_or_else(invalid);
            values.entry(next_part()?).or_default().push(next_part()?);
        }
        let join_values =
            |(name, texts): (_, Vec<_>)| Some((name, to_raw_value(&texts.join(",")).ok()?));
        let params: Option<_> = values.into_iter().map(join_values).collect();
        params.filter(|_| pairs.next().is_none()).map(Self).ok_or_else(invalid)
    }

    /// Removes a parameter and converts it. `null` counts as absent, unless `T` is an `Option`.
    pub(crate) fn take<T: Param>(&mut self, name: &'static str) -> Result<Option<T>, Failure> {
        let Some(json) = self.0.remove(name) else { return Ok(None) };
        match T::parse(&json) {
            None if json.get() != "null" => Err(Failure::invalid(format!(
                "error converting input for field \"{name}\": expected {}",
                T::EXPECTED
            ))),
            value => Ok(value),
        }
    }

    /// Like `take`, but returns the type's default if the parameter is absent.
    pub(crate) fn take_or_default<T: Param + Default>(
        &mut self,
        name: &'static str,
    ) -> Result<T, Failure> {
        self.take(name).map(Option::unwrap_or_default)
    }

    /// Removes a parameter and returns its JSON text, unless it is `null`.
    pub(crate) fn take_json(&mut self, name: &str) -> Option<Box<RawValue>> {
        self.0.remove(name).filter(|json| json.get() != "null")
    }

    /// Refuses the request if any of these parameters is set to something other than a zero value.
    pub(crate) fn refuse(&mut self, names: &[&'static str], hint: &str) -> Result<(), Failure> {
        let is_zero = |json: &RawValue| {
            matches!(json.get().trim_matches('"'), "" | "0" | "0s" | "false" | "[]" | "{}")
        };
        match names.iter().find(|name| self.take_json(name).is_some_and(|json| !is_zero(&json))) {
            Some(name) => Err(Failure::unsupported(&format!("the parameter \"{name}\""), hint)),
            None => Ok(()),
        }
    }

    /// Returns a warning if any parameters were not taken. It omits their names, because clients
    /// log warnings and a misplaced secret can end up as a name.
    pub(crate) fn warning(&self) -> Option<String> {
        let count = self.0.len();
        (count > 0).then(|| format!("Endpoint ignored {count} unrecognized parameter(s)"))
    }
}

impl Param for String {
    const EXPECTED: &'static str = "a string";

    fn parse(json: &RawValue) -> Option<Self> {
        match json.get().as_bytes() {
            [b'"', ..] => serde_json::from_str(json.get()).ok(),
            [b'{' | b'[' | b'n', ..] => None,
            _ => Some(json.get().to_owned()),
        }
    }
}

impl Param for bool {
    const EXPECTED: &'static str = "true or false";

    fn parse(json: &RawValue) -> Option<Self> {
        match String::parse(json)?.as_str() {
            "1" | "t" | "T" | "TRUE" | "true" | "True" => Some(true),
            "" | "0" | "f" | "F" | "FALSE" | "false" | "False" => Some(false),
            _ => None,
        }
    }
}

impl Param for i64 {
    const EXPECTED: &'static str = "an integer";

    fn parse(json: &RawValue) -> Option<Self> {
        let text = String::parse(json)?;
        if text.is_empty() { Some(0) } else { text.parse().ok() }
    }
}

impl Param for u32 {
    const EXPECTED: &'static str = "an integer from 0 to 4294967295";

    fn parse(json: &RawValue) -> Option<Self> {
        i64::parse(json)?.try_into().ok()
    }
}

impl Param for Duration {
    const EXPECTED: &'static str = "a duration such as 3600 or \"1h30m\"";

    fn parse(json: &RawValue) -> Option<Self> {
        times::parse_secs(&String::parse(json)?).map(Self::from_secs)
    }
}

impl Param for Params {
    const EXPECTED: &'static str = "a map";

    fn parse(json: &RawValue) -> Option<Self> {
        // PHP and Lua write an empty map as an empty list.
        let text = if json.get() == "[]" { "{}" } else { json.get() };
        serde_json::from_str(text).ok().map(Self)
    }
}

impl<T: Param> Param for Option<T> {
    const EXPECTED: &'static str = T::EXPECTED;

    fn parse(json: &RawValue) -> Option<Self> {
        if json.get() == "null" { Some(None) } else { T::parse(json).map(Some) }
    }
}

impl<T: Param> Param for BTreeMap<String, T> {
    const EXPECTED: &'static str = "a map of strings";

    fn parse(json: &RawValue) -> Option<Self> {
        let pairs = Params::parse(json)?.0.into_iter();
        pairs.map(|(name, value)| Some((name, T::parse(&value)?))).collect()
    }
}

impl<T: Param> Param for Vec<T> {
    const EXPECTED: &'static str = "a list of at most 1000 valid items";

    fn parse(json: &RawValue) -> Option<Self> {
        let is_within_limit = |text: &str| text.matches(',').count() < ITEMS_MAX;
        if json.get().starts_with('[') && is_within_limit(json.get()) {
            let items: Vec<&RawValue> = serde_json::from_str(json.get()).ok()?;
            return items.into_iter().map(T::parse).collect();
        }
        let text = String::parse(json).filter(|text| is_within_limit(text))?;
        let items = text.split(',').map(str::trim).filter(|text| !text.is_empty());
        items.map(|text| T::parse(&to_raw_value(text).ok()?)).collect()
    }
}

fn unescape(part: &[u8]) -> Option<String> {
    let with_spaces: Vec<_> =
        part.iter().map(|&byte| if byte == b'+' { b' ' } else { byte }).collect();
    String::from_utf8(percent_decode(&with_spaces).collect()).ok()
}
