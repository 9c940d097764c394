//! Lists the protobuf fields and enum values that a backup can contain.

use std::collections::{BTreeMap, BTreeSet};

use super::Lines;

/// The messages that a backup consists of. If a `bytes` field ever holds a message, add that here.
const ROOTS: &[&str] = &["SnapshotRecord"];

const SCALARS: &[&str] = &[
    "bool", "bytes", "string", "double", "float", "int32", "int64", "uint32", "uint64", "sint32",
    "sint64", "fixed32", "fixed64", "sfixed32", "sfixed64",
];

/// A field of a message, or a value of an enum.
struct Field<'a> {
    number: &'a str,
    /// The text before the `=`, such as `repeated Span spans`.
    declaration: &'a str,
    oneof: Option<&'a str>,
}

impl<'a> Field<'a> {
    /// Returns the message or enum that the field holds, without its package.
    fn nested_type(&self) -> Option<&'a str> {
        let name = self.declaration.rsplit(' ').nth(1)?.trim_end_matches('>').rsplit('.').next()?;
        (!SCALARS.contains(&name)).then_some(name)
    }
}

/// Returns a line for each field that can be reached from a backup's records.
pub(super) fn describe(schema: &str) -> Lines {
    let types = parse(schema);
    let mut lines = Lines::new();
    let mut visited = BTreeSet::new();
    let mut pending = ROOTS.to_vec();

    while let Some(name) = pending.pop() {
        if !visited.insert(name) {
            continue;
        }

        let fields = types.get(name).unwrap_or_else(|| panic!("add the file of {name} to SCHEMA"));
        for field in fields {
            let oneof = field.oneof.map_or_default(|name| format!(" in {name}"));
            lines.insert(format!("field {name} {} = {}{oneof}", field.number, field.declaration));
            pending.extend(field.nested_type());
        }
    }
    lines
}

/// Returns the fields of each message and enum. Panics at a line that it does not understand, so
/// that no field is overlooked.
fn parse(schema: &str) -> BTreeMap<&str, Vec<Field<'_>>> {
    let mut types = BTreeMap::new();
    let mut parent = None;
    let mut oneof = None;

    for line in schema.lines() {
        let line = line.split("//").next().unwrap().trim();
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["" | "syntax" | "package" | "import" | "reserved", ..] => {}
            ["message" | "enum", name, brace @ ("{" | "{}")] if parent.is_none() => {
                assert!(types.insert(name, Vec::new()).is_none(), "{name} is declared twice");
                parent = (brace == "{").then_some(name);
            }
            ["oneof", name, "{"] => oneof = Some(name),
            ["}"] if oneof.is_some() => oneof = None,
            ["}"] => parent = None,
            [.., "=", _] => {
                let (declaration, number) = line.trim_end_matches(';').split_once(" = ").unwrap();
                types.get_mut(parent.unwrap()).unwrap().push(Field { number, declaration, oneof });
            }
            _ => panic!("cannot parse: {line}"),
        }
    }
    types
}
