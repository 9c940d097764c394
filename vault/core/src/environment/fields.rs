//! Makes the fields of a granted object into variables, by the rules for a folder's names.
//!
//! The state does not know the names of fields, so this runs where the value is: on a volume's
//! nodes, and on a manager that checks a write or explains what is left out.

use std::collections::BTreeMap;

use super::{STAGE, ValueError, has_dangerous_value, is_dangerous, parse_value, variable_for};
use crate::keys::seal::Plaintext;
use crate::name::VariableName;
use crate::secret::fields::{self, FieldDigest};
use crate::secret::{VersionLabel, VersionRef};
use crate::service::{Grant, TaskSpec};

/// A variable's file has a path of at most 255 bytes, which includes its directory.
const NAME_BYTES_MAX: usize = 240;

/// The variables from one object.
#[derive(Default)]
pub struct FieldVariables {
    pub values: BTreeMap<VariableName, Plaintext>,
    pub omissions: Vec<FieldOmission>,
}

/// The reason that a field is left out. It never quotes a name that is not a variable's, because
/// that could be anything.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FieldOmission {
    #[error("its name does not make a valid variable; rename it")]
    Name,
    #[error("another field also sets {0}; rename one of them")]
    Ambiguous(VariableName),
    #[error("{0} can run code in the app; to accept that, pass --allow {0}")]
    Dangerous(VariableName),
}

/// The reason that an object cannot be delivered. Leaving the field out would start the app
/// without a setting that it had.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FieldValueError {
    #[error("the field for {0} cannot be a variable: {1}")]
    Unfit(VariableName, ValueError),
    #[error(
        "a shell would run {STAGE}, unless it is one plain word; to accept that, pass --allow {STAGE}"
    )]
    Stage,
}

impl Grant {
    /// Returns whether it delivers a whole secret as a plain file, which is all that a volume for
    /// variables may split into fields. A standby version would override the current one.
    pub(crate) fn may_give_fields(&self) -> bool {
        let is_whole = self.class.is_secret() && self.field.is_none() && self.variable.is_none();
        let is_standby = self.version == VersionRef::Label(VersionLabel::standby());
        is_whole && self.is_public() && !self.is_followed() && !is_standby
    }
}

impl TaskSpec {
    /// Returns whether a grant's fields become variables.
    pub fn takes_fields_of(&self, grant: &Grant) -> bool {
        self.environment.field_sources.contains_key(&grant.object) && grant.may_give_fields()
    }

    /// Returns the variables that come from the fields of a grant's JSON `object`, along with the
    /// fields that had to be left out. An unusable name only leaves its field out, whereas an
    /// unusable value is an error.
    pub fn field_variables(
        &self,
        grant: &Grant,
        object: &[u8],
    ) -> Result<FieldVariables, FieldValueError> {
        let environment = &self.environment;
        // A value that is not a JSON object has no fields.
        let mut fields = fields::split(object).unwrap_or_default();

        // If the set of variables is fixed, a field that was added later must not extend it.
        if !environment.fixed_names.is_empty() {
            let accepted = environment.field_sources.get(&grant.object);
            fields.retain(|(name, _)| {
                accepted.is_some_and(|set| set.contains(&FieldDigest::of(grant.object, name)))
            });
        }

        // `API_KEY` and `api-key` give the same variable, and the first one wins. Sort the names
        // that need no conversion to the front.
        fields.sort_by_key(|(name, _)| VariableName::parse(name).is_err());

        let mut result = FieldVariables::default();
        for (name, value) in fields {
            let variable = if name.len() <= NAME_BYTES_MAX { variable_for(&name) } else { None };
            let Some(variable) = variable else {
                result.omissions.push(FieldOmission::Name);
                continue;
            };

            // A grant with `env=` takes precedence, so nothing is missing.
            if self.grants_variable_by_name(&variable) {
                continue;
            }
            if result.values.contains_key(&variable) {
                result.omissions.push(FieldOmission::Ambiguous(variable));
                continue;
            }

            // Only the spec can permit a dangerous variable, never the author of the value.
            let is_allowed = environment.allowed.contains(&variable);
            if !is_allowed && is_dangerous(&variable) {
                result.omissions.push(FieldOmission::Dangerous(variable));
                continue;
            }

            if let Err(error) = parse_value(value.expose()) {
                return Err(FieldValueError::Unfit(variable, error));
            }
            if !is_allowed && has_dangerous_value(&variable, value.expose()) {
                return Err(FieldValueError::Stage);
            }
            result.values.insert(variable, value);
        }

        Ok(result)
    }

    fn grants_variable_by_name(&self, variable: &VariableName) -> bool {
        let mut named = self.grants.iter().filter(|grant| !grant.is_followed());
        named.any(|grant| grant.variable.as_ref() == Some(variable))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ObjectId;
    use crate::name::Folded;
    use crate::secret::Class;
    use crate::service::RawFileOptions;

    fn spec() -> TaskSpec {
        let file = RawFileOptions { target: "env", uid: "", gid: "", mode: 0o444, version: "" };
        let id = ObjectId::from_entropy([1; 17]);
        let grant = Grant::parse(Class::Secret, (id.as_str(), "blog/env"), file).unwrap();

        let mut spec = TaskSpec { grants: vec![grant], ..TaskSpec::default() };
        spec.environment.field_sources.insert(id, [FieldDigest::of(id, "old")].into());
        spec
    }

    fn variable(name: &str) -> VariableName {
        VariableName::parse(name).unwrap()
    }

    fn convert(
        spec: &TaskSpec,
        json: &str,
    ) -> Result<(String, Vec<FieldOmission>), FieldValueError> {
        let FieldVariables { values, omissions } =
            spec.field_variables(&spec.grants[0], json.as_bytes())?;
        let lines =
            values.iter().map(|(name, value)| format!("{name}={}", value.expose().escape_ascii()));
        Ok((Vec::from_iter(lines).join(" "), omissions))
    }

    #[test]
    fn fields_follow_the_rules_for_a_folders_names() {
        use FieldOmission::{Ambiguous, Dangerous, Name};

        for (json, variables, omissions) in [
            (r#"{"db-url":"a","port":5432,"tls":true}"#, "DB_URL=a port=5432 tls=true", vec![]),
            (r#"{"A-B":"1","A_B":"2"}"#, "A_B=2", vec![Ambiguous(variable("A_B"))]),
            (r#"{"2fa":"1","":"2"}"#, "", vec![Name, Name]),
            (
                r#"{"ld-preload":"x","ENV":"prod"}"#,
                "ENV=prod",
                vec![Dangerous(variable("LD_PRELOAD"))],
            ),
        ] {
            assert_eq!(convert(&spec(), json), Ok((variables.to_owned(), omissions)), "{json}");
        }
    }

    #[test]
    fn unfit_value_fails_the_whole_object() {
        let unfit = FieldValueError::Unfit(variable("A"), ValueError::Nul);

        assert_eq!(convert(&spec(), r#"{"A":"\u0000"}"#), Err(unfit));
        assert_eq!(convert(&spec(), r#"{"ENV":"$(id)"}"#), Err(FieldValueError::Stage));
    }

    #[test]
    fn allowed_names_may_run_code() {
        let mut spec = spec();
        spec.environment.allowed = [variable("PATH"), variable("ENV")].into();

        let (variables, _) = convert(&spec, r#"{"PATH":"/bin","ENV":"/rc"}"#).unwrap();
        assert_eq!(variables, "ENV=/rc PATH=/bin");
    }

    #[test]
    fn fixed_names_leave_out_later_fields() {
        let mut spec = spec();
        spec.environment.fixed_names.insert(Folded::of("blog/env"));

        assert_eq!(convert(&spec, r#"{"new":"1","old":"2"}"#), Ok(("old=2".to_owned(), vec![])));
    }

    #[test]
    fn variable_granted_by_name_overrides_a_field() {
        let mut spec = spec();
        spec.grants.push(Grant { variable: Some(variable("A")), ..spec.grants[0].clone() });

        assert_eq!(convert(&spec, r#"{"A":"1","B":"2"}"#), Ok(("B=2".to_owned(), vec![])));
    }
}
