//! Drops the oversized parts of the engine's JSON while it arrives.
//!
//! An image's author chooses its labels, command and environment, and the engine repeats them in
//! every listing. Without this, one image could make the list of all containers too large to read.

/// The size from which one of a container's properties is emptied.
const PROPERTY_BYTES_MAX: usize = 256 << 10;
/// The only label of a container whose own labels were dropped. `status` shows it.
pub(super) const OVERSIZED_LABEL: &str = "coffer.labels";

/// A filter for one JSON document.
#[derive(Default)]
pub struct Pruner {
    pub output: Vec<u8>,
    /// The depth of the properties: 1 in the description of a container, and 2 in a list.
    property_depth: usize,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
    /// Where the value of the present property starts in `output`.
    value_start: Option<usize>,
    is_dropping: bool,
}

impl Pruner {
    /// Appends the next part of the document to `output`, without the values that are too large.
    pub fn push(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            // At the properties' depth, a colon begins a value, and a comma or brace ends it.
            let is_at_property_depth = !self.is_in_string && self.depth == self.property_depth;
            if is_at_property_depth && matches!(byte, b',' | b'}') {
                self.value_start = None;
                self.is_dropping = false;
            }

            // Track dropped bytes too, in order to find where their value ends.
            self.track(byte);
            if self.is_dropping {
                continue;
            }

            self.output.push(byte);
            if is_at_property_depth && byte == b':' {
                self.value_start = Some(self.output.len());
            }
            if let Some(start) = self.value_start
                && self.output.len() - start > PROPERTY_BYTES_MAX
            {
                self.drop_value(start);
            }
        }
    }

    /// Follows the strings and the nesting.
    fn track(&mut self, byte: u8) {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'\\' => self.is_escaped = true,
            b'"' => self.is_in_string = !self.is_in_string,
            _ if self.is_in_string => {}
            b'{' | b'[' => {
                self.depth += 1;
                if byte == b'{' && self.property_depth == 0 {
                    self.property_depth = self.depth;
                }
            }
            b'}' | b']' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
    }

    fn drop_value(&mut self, start: usize) {
        self.value_start = None;
        let (head, value) = self.output.split_at(start);

        // Without its mounts, a container would not be known as a holder.
        if head.ends_with(br#""Mounts":"#) {
            return;
        }

        let replacement = match value.trim_ascii_start().first() {
            _ if head.ends_with(br#""Labels":"#) => {
                format!(r#"{{"{OVERSIZED_LABEL}":"larger than {} KiB"}}"#, PROPERTY_BYTES_MAX >> 10)
            }
            Some(b'{') => "{}".to_owned(),
            Some(b'[') => "[]".to_owned(),
            _ => r#""""#.to_owned(),
        };
        self.output.truncate(start);
        self.output.extend(replacement.bytes());
        self.is_dropping = true;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pruned(value: &Value) -> Value {
        let mut pruner = Pruner::default();
        value.to_string().as_bytes().chunks(1_000).for_each(|chunk| pruner.push(chunk));
        serde_json::from_slice(&pruner.output).unwrap()
    }

    #[test]
    fn only_oversized_properties_are_dropped() {
        let long = r#"\",}]:{"#.repeat(PROPERTY_BYTES_MAX / 4);
        let ordinary = json!({"Id": "a\\", "Labels": {"x": "},\""}, "Ports": [{"IP": ":"}]});
        let large = json!({"Command": long, "Labels": {"x": long}, "Id": "b", "Mounts": [long], "Z": [long]});

        let labels = json!({OVERSIZED_LABEL: "larger than 256 KiB"});
        let expected =
            json!({"Command": "", "Labels": labels, "Id": "b", "Mounts": [long], "Z": []});
        assert_eq!(pruned(&large), expected);
        assert_eq!(
            pruned(&json!([ordinary, large, ordinary])),
            json!([ordinary, expected, ordinary])
        );
    }
}
