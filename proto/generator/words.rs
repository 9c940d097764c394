//! Generates the words that users see for the values of the API's enums.
//!
//! A word is the value's name in lowercase, without the enum's prefix: `TOKEN_STATUS_USED_UP` is
//! "used up". The word for `UNSPECIFIED` is empty. Renaming a value therefore changes the output of
//! `--format json` and of the compatibility APIs.

use protox::prost_reflect::prost_types::{EnumDescriptorProto, FileDescriptorSet};

use crate::services::snake_case;

/// Generates a call of `words!`, from `proto/src/accessors.rs`, for each enum of `coffer.v1`.
pub(crate) fn generate(set: &FileDescriptorSet) -> String {
    let files = set.file.iter().filter(|file| file.package() == "coffer.v1");
    files.flat_map(|file| &file.enum_type).map(generate_enum).collect()
}

fn generate_enum(descriptor: &EnumDescriptorProto) -> String {
    let name = descriptor.name();
    let prefix = snake_case(name) + "_";

    let mut entries = Vec::new();
    for value in &descriptor.value {
        let value = value.name().to_lowercase();
        let value = value.strip_prefix(&prefix).expect("a value starts with its enum's name");
        let variant: String = value.split('_').map(capitalize).collect();
        let word = if value == "unspecified" { String::new() } else { value.replace('_', " ") };
        entries.push(format!("{variant}: {word:?}"));
    }
    format!("words!({name} {{ {} }});\n", entries.join(", "))
}

fn capitalize(word: &str) -> String {
    let (first, rest) = word.split_at(1);
    first.to_uppercase() + rest
}
