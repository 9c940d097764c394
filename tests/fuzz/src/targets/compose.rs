//! The fuzz targets for a Compose app's placeholders and env files.

use coffer_core::placeholder::{self, Tag};
use coffer_shared::dotenv::{self, Content, Variable};

/// A character that is not part of any placeholder.
const MARKER: &str = "\u{fffc}";

/// Checks that a placeholder is found in any text, and that a value is never read as one.
pub fn placeholder(data: &[u8]) {
    let text = String::from_utf8_lossy(data).replace(MARKER, "");
    let [tag, other_tag] = [[1; 16], [2; 16]].map(Tag::from_entropy);

    for reference in placeholder::references(&text) {
        let (code, path) = placeholder::split(reference);
        assert!(code.len() == 16 && path.chars().all(placeholder::is_path_char));
        assert_eq!(tag.path_in(reference).is_some(), reference == tag.reference(path));
    }

    // Exactly the placeholders that are listed are filled in.
    assert_eq!(placeholder::fill(&text, |_| None), text);
    let marked = placeholder::fill(&text, |_| Some(MARKER));
    assert_eq!(marked.matches(MARKER).count(), placeholder::references(&text).count());
    assert_eq!(placeholder::references(&marked).next(), None);

    // A value may be a placeholder, or complete one with the text around it.
    let path: String = text.chars().filter(|c| placeholder::is_path_char(*c)).take(64).collect();
    let reference = tag.reference(&path);
    let written = placeholder::for_reference(&reference);
    for value in [&*written, "{coffer:", &reference, ""] {
        assert_eq!(placeholder::fill(&text, |_| Some(value)), marked.replace(MARKER, value));
    }

    // No text before or after a placeholder can hide or extend it.
    assert_eq!((tag.path_in(&reference), other_tag.path_in(&reference)), (Some(&*path), None));
    if !text.contains(&reference) {
        let surrounded = [&*text, &written, &text].concat();
        let filled = placeholder::fill(&surrounded, |found| (found == reference).then_some(MARKER));
        assert_eq!(filled, [&*text, MARKER, &text].concat());
    }
}

/// Checks that any value can be written to an env file, and that a file's variables survive an
/// import and an export.
pub fn env_file(data: &[u8]) {
    let text = String::from_utf8_lossy(data);

    let mut written = String::new();
    dotenv::append(&mut written, "A", &text);
    let variables = dotenv::parse(&written).expect("a written value should parse");
    assert_eq!(definitions(&variables), [("A", Some(&*text))]);
    assert!(contents(&variables).all(|content| !content.has_variable));

    // Unlike `parse`, this continues after an error.
    assert!(dotenv::statements(&text).count() <= text.len());
    if let Ok(variables) = dotenv::parse(&text) {
        check_import_and_export(&text, &variables);
    }
}

fn check_import_and_export(text: &str, original: &[Variable]) {
    let placeholders = (0..contents(original).count())
        .map(|index| placeholder::for_reference(&format!("0123456789abcdef:{index}")));
    let placeholders: Vec<_> = placeholders.collect();
    let (imported_text, imported) = rewrite(text, original, &placeholders);
    assert!(contents(&imported).map(|content| &*content.text).eq(&placeholders));
    assert_eq!(layout(&imported_text, &imported), layout(text, original));

    let values: Vec<_> = contents(original).map(|content| content.text.to_string()).collect();
    let (_, exported) = rewrite(&imported_text, &imported, &values);
    assert_eq!(definitions(&exported), definitions(original));
}

/// Replaces each value in a file, and returns the new file with its variables.
fn rewrite(text: &str, variables: &[Variable], values: &[String]) -> (String, Vec<Variable>) {
    let edits = contents(variables).zip(values);
    let edits = edits.map(|(content, value)| dotenv::replace_value(content, value));

    let edited = dotenv::apply(text, edits.collect()).to_string();
    let variables = dotenv::parse(&edited).expect("an edited file should parse");
    (edited, variables)
}

/// Returns everything in a file except its values.
fn layout<'a>(text: &'a str, variables: &[Variable]) -> Vec<&'a str> {
    let mut parts = Vec::new();
    let mut start = 0;
    for content in contents(variables) {
        parts.push(&text[start..content.span.start]);
        start = content.span.end;
    }

    parts.push(&text[start..]);
    parts
}

fn contents(variables: &[Variable]) -> impl Iterator<Item = &Content> {
    variables.iter().filter_map(|variable| variable.value.as_ref())
}

fn definitions(variables: &[Variable]) -> Vec<(&str, Option<&str>)> {
    let pairs = variables.iter().map(|Variable { name, value, .. }| {
        (name.as_str(), value.as_ref().map(|content| content.text.as_str()))
    });
    pairs.collect()
}
