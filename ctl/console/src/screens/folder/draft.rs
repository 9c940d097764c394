//! Parses what was typed into a folder's table, and the `.env` file that was pasted below it.
//!
//! The form's keys are `seen:NAME`, `set:NAME`, `add:NAME` and `remove:NAME`, and `paste`. No
//! message quotes a value, or a line that may be part of one.

use std::collections::BTreeMap;

use coffer_core::environment::{Folder, parse_value};
use coffer_core::name::SecretName;
use coffer_shared::dotenv::{self, Variable};

use super::{Pairs, SECRETS_MAX, parse_folder, values_of};
use crate::error::ConsoleError;
use crate::screens::secret::normalize_secret;

const PASTE_BYTES_MAX: usize = 1 << 20;

pub(super) struct Draft {
    pub(super) folder: Folder,
    /// The version index of each secret in the table. Empty if the user saw no table.
    pub(super) seen: BTreeMap<String, u64>,
    pub(super) edits: BTreeMap<String, Edit>,
    /// The reasons why this cannot be saved.
    pub(super) problems: Vec<String>,
    pub(super) warnings: Vec<String>,
}

pub(super) struct Edit {
    /// The new value, or `None` to delete the secret.
    pub(super) value: Option<String>,
    /// The line of the pasted file that it comes from.
    pub(super) line: Option<usize>,
}

impl Draft {
    /// Parses the form. Mistakes in single rows or lines are collected in `problems`.
    pub(super) fn parse(form: &Pairs) -> Result<Self, ConsoleError> {
        let mut draft = Self {
            folder: parse_folder(values_of(form, "folder").next().unwrap_or_default())?,
            seen: BTreeMap::new(),
            edits: BTreeMap::new(),
            problems: Vec::new(),
            warnings: Vec::new(),
        };

        // Each `seen:NAME` field holds the secret's version index from when the page was loaded.
        for (key, value) in form {
            if let Some(name) = key.strip_prefix("seen:") {
                // No secret has the index 0, so an invalid index shows up as a conflict.
                draft.seen.insert(name.to_owned(), value.parse().unwrap_or(0));
            }
        }

        draft.add_rows(form);
        draft.add_file(values_of(form, "paste").next().unwrap_or_default())?;
        if draft.edits.len() > SECRETS_MAX {
            let text = format!("One change can have at most {SECRETS_MAX} secrets. Split it up.");
            return Err(ConsoleError::invalid(text));
        }
        Ok(draft)
    }

    /// Adds the edits from the table, whose fields are named `set:NAME`, `add:NAME` and
    /// `remove:NAME`.
    fn add_rows(&mut self, form: &Pairs) {
        // Problems refer to a new row by its position, because its name may be missing or invalid.
        let mut new_row_number = 0;
        for (key, value) in form {
            let Some((action, name)) = key.split_once(':') else { continue };
            let name = name.trim();
            if action == "add" {
                new_row_number += 1;
            }

            let new_value = match action {
                "add" if self.seen.contains_key(name) => {
                    self.problems.push(format!("{name} already exists. Edit its row instead."));
                    continue;
                }
                "set" | "add" => Some(normalize_secret(value)),
                "remove" => None,
                _ => continue,
            };
            if let Err(reason) = self.insert(name, Edit { value: new_value, line: None }) {
                self.problems.push(match action {
                    "add" => format!("In new row {new_row_number}, {reason}."),
                    _ => format!("In an edited or removed row, {reason}."),
                });
            }
        }
    }

    fn add_file(&mut self, text: &str) -> Result<(), ConsoleError> {
        if text.len() > PASTE_BYTES_MAX {
            return Err(ConsoleError::invalid("The pasted file is over 1 MiB. Split it up."));
        }
        for statement in dotenv::statements(text) {
            let result = statement.map_err(|error| error.to_string()).and_then(|variable| {
                let line = variable.line;
                self.add_variable(variable).map_err(|reason| format!("line {line}: {reason}"))
            });
            self.problems.extend(result.err().map(|problem| format!("In the file, {problem}.")));
        }
        Ok(())
    }

    fn add_variable(&mut self, Variable { name, line, value }: Variable) -> Result<(), String> {
        let content = value.ok_or("expected NAME=value")?;
        parse_value(content.text.as_bytes()).map_err(|reason| reason.to_string())?;
        if content.has_variable {
            let text = format!("Line {line}: the '$' in {name} is stored as it is, not expanded.");
            self.warnings.push(text);
        }
        if let Some(earlier) = self.edits.get(&name).and_then(|edit| edit.line) {
            self.warnings
                .push(format!("Line {line} sets {name} again, and replaces line {earlier}."));
            self.edits.remove(&name);
        }
        self.insert(&name, Edit { value: Some(content.text.to_string()), line: Some(line) })
    }

    fn insert(&mut self, name: &str, edit: Edit) -> Result<(), String> {
        if name.is_empty() {
            return Err("the name is missing".to_owned());
        }
        // The text is not quoted, because a value may have been pasted in place of a name.
        if name.contains('/') || SecretName::parse(&format!("{}{name}", self.folder)).is_err() {
            return Err("the name is not valid here; use letters, digits, '_', '.' and '-'".into());
        }
        if self.edits.contains_key(name) {
            return Err(format!("{name} is also edited in another row of the table"));
        }
        self.edits.insert(name.to_owned(), edit);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_added_rows_are_called_new() {
        let form = [("folder", "prod"), ("add:", "x"), ("remove:A", ""), ("set:A", "x")];
        let form: Pairs = form.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let expected = [
            "In new row 1, the name is missing.",
            "In an edited or removed row, A is also edited in another row of the table.",
        ];
        assert_eq!(Draft::parse(&form).unwrap().problems, expected);
    }
}
