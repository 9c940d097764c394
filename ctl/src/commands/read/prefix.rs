//! `coffer exec --prefix`: derives environment variables from the names of secrets and fields.

use std::collections::BTreeMap;

use coffer_core::access::Names;
use coffer_core::environment::variable_for;
use coffer_core::limits::READ_VALUES_MAX;
use coffer_core::name::VariableName;
use coffer_core::secret::{Class, fields};

use super::{Variable, current_versions};
use crate::client::{Client, ReadSecret};
use crate::exit::Failure;
use crate::plaintext::Plaintext;

/// An error from turning a prefix into variables.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum PrefixError {
    #[error(
        "no readable secret matches '{0}'; a prefix must end in '/', '-', '_' or '.', and 'coffer secret ls' lists the secrets you can see"
    )]
    Nothing(Names),
    #[error("'{0}' matches more than {READ_VALUES_MAX} secrets; use a longer prefix")]
    TooMany(Names),
    #[error(
        "{0} does not map to a valid variable name; rename it, or use a longer prefix and --secret"
    )]
    Invalid(String),
    #[error("both {1} and {2} would set the variable {0}; rename one, or use a longer prefix")]
    Collision(VariableName, String, String),
}

/// Reads the matching secrets, and returns one variable for each raw value and each field.
pub(super) async fn variables(client: &Client, names: &Names) -> Result<Vec<Variable>, Failure> {
    let mut variables = Vec::new();
    for secret in read_matching(client, names).await? {
        // The part of the name after the prefix, which is empty if `names` is one exact name.
        let suffix = secret.name.as_str().get(names.prefix().len()..).unwrap_or_default();
        if !secret.is_object {
            let stem = if suffix.is_empty() { secret.name.last_segment() } else { suffix };
            // A path keeps its case, because only paths are case-sensitive.
            let name =
                if secret.name.is_path() { stem.to_owned() } else { stem.to_ascii_uppercase() };
            variables.push(variable(&name, secret.name.to_string(), secret.value)?);
            continue;
        }

        for (field, value) in fields::split(secret.value.expose())? {
            let source = format!("{} (field {})", secret.name, field.escape_debug());
            let name = if suffix.is_empty() { field } else { format!("{suffix}_{field}") };
            variables.push(variable(&name.to_ascii_uppercase(), source, value.into())?);
        }
    }

    // Different names can map to one variable, and neither may silently win.
    let mut sources = BTreeMap::new();
    for Variable { name, source, .. } in &variables {
        if let Some(other) = sources.insert(name, source) {
            return Err(PrefixError::Collision(name.clone(), other.clone(), source.clone()).into());
        }
    }
    Ok(variables)
}

async fn read_matching(client: &Client, names: &Names) -> Result<Vec<ReadSecret>, Failure> {
    let filter = ("name".to_owned(), names.prefix().to_owned());
    let mut secrets = client.list_secrets(Class::Secret, vec![filter]).await?;
    secrets.retain(|secret| names.covers(&secret.spec().name));
    let references = current_versions(&secrets);
    match references.len() {
        0 => Err(PrefixError::Nothing(names.clone()).into()),
        1..=READ_VALUES_MAX => Ok(client.read_all(&references).await?),
        _ => Err(PrefixError::TooMany(names.clone()).into()),
    }
}

fn variable(text: &str, source: String, value: Plaintext) -> Result<Variable, PrefixError> {
    let Some(name) = variable_for(text) else { return Err(PrefixError::Invalid(source)) };
    Ok(Variable { name, source, value })
}
