//! Gives a volume a file for each variable that comes from a field, so that the rest of the node,
//! and `coffer-init`, can treat it like any other variable.

use std::collections::BTreeMap;
use std::sync::Arc;

use coffer_core::environment::FIELDS_DIR;
use coffer_core::limits::GRANTS_MAX;
use coffer_core::service::{Grant, TaskSpec};
use coffer_fusefs::{File, FileName};
use coffer_memory::Guarded;

use super::Source;

/// Returns the variable that a file is for, if it comes from a field.
pub(super) fn variable_of(file: &File) -> Option<&str> {
    file.name.as_str().strip_prefix(FIELDS_DIR)?.strip_prefix('/')
}

/// Returns whether a file is the one that a grant delivers, or holds one of its fields.
pub(super) fn is_from(file: &File, grant: &Grant) -> bool {
    let is_named = grant.name_in_directory() == Some(file.name.as_str());
    grant.object.as_str() == file.object && (is_named || variable_of(file).is_some())
}

/// Builds one file for each field of the secrets among `files` whose fields become variables. If
/// two grants set the same variable, the later one wins. `previous` is the source being replaced.
pub(crate) fn field_files(
    spec: &TaskSpec,
    files: &[File],
    previous: Option<&Source>,
) -> Result<Vec<File>, String> {
    let previous_files = previous.map_or_default(Source::files_by_path);

    let mut built = BTreeMap::new();
    for grant in spec.grants.iter().filter(|grant| spec.takes_fields_of(grant)) {
        let Some(object) = files.iter().find(|file| is_from(file, grant)) else { continue };
        let variables = spec
            .field_variables(grant, object.content.expose())
            .map_err(|error| format!("secret {}: {error}", grant.name))?;

        for (variable, value) in variables.values {
            let name = FileName::parse(&format!("{FIELDS_DIR}/{variable}"))
                .map_err(|error| format!("cannot set {variable}: {error}"))?;

            // The node recognizes an unchanged file by its buffer, so keep that if possible.
            let value = value.expose();
            let unchanged = previous_files.get(name.as_str()).filter(|old| {
                old.modified_ns == object.modified_ns && old.content.expose() == value
            });
            let content = match unchanged {
                Some(old) => Arc::clone(&old.content),
                None => Arc::new(Guarded::copy_of(value).map_err(|error| error.to_string())?),
            };
            built.insert(variable, File { name, content, ..object.clone() });
        }

        if built.len() > GRANTS_MAX {
            return Err(format!("its secrets have more than {GRANTS_MAX} fields in all"));
        }
    }
    Ok(built.into_values().collect())
}
