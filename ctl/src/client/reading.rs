//! Calls that read secret values. As soon as a response is decoded, its values move into buffers
//! that are wiped on drop.

use coffer_core::name::SecretName;
use coffer_proto::{api, v1};

use super::{CallError, Client, RejectionKind, invalid_response};
use crate::grant;
use crate::limits::READ_BATCH_MAX;
use crate::plaintext::Plaintext;

/// The plaintext of one secret version.
pub(crate) struct ReadSecret {
    /// The secret's name. It has been validated, because it may be used as a file name.
    pub(crate) name: SecretName,
    pub(crate) number: u32,
    pub(crate) version_index: u64,
    pub(crate) value: Plaintext,
    pub(crate) is_object: bool,
}

impl ReadSecret {
    fn from_response(plain: v1::PlainValue) -> Result<Self, CallError> {
        let v1::PlainValue { name, number, version_index, is_object, value } = plain;
        // Wrap the value first, so that it is wiped even if the name is invalid.
        let value = Plaintext::from_response(value);
        let name = SecretName::parse(&name).map_err(|_| invalid_response("a name is invalid"))?;
        Ok(Self { name, number, version_index, value, is_object })
    }
}

impl Client {
    /// Reads secrets from the start of `references`, where each entry is `NAME` or `NAME@VERSION`.
    /// Returns as many values as fit in one response, and always at least one.
    pub(crate) async fn read_batch(
        &self,
        references: &[String],
    ) -> Result<Vec<ReadSecret>, CallError> {
        let mut values = Vec::new();
        for text in references.iter().take(READ_BATCH_MAX) {
            let (reference, version) = grant::split_version(text).unwrap_or((text, ""));
            values.push(v1::ReadValue { reference: reference.into(), version: version.into() });
        }
        let requested = values.len();
        let response = self.call(api::secrets::READ, v1::ReadValuesRequest { values }).await?;

        // Convert every value before returning any error, so that all of them are wiped.
        let secrets: Vec<_> = response.values.into_iter().map(ReadSecret::from_response).collect();
        let count = secrets.len();
        if count == 0 || count > requested {
            return Err(invalid_response(format!("got {count} values for {requested} secrets")));
        }
        secrets.into_iter().collect()
    }

    /// Reads all of `references`, in as many calls as necessary.
    pub(crate) async fn read_all(
        &self,
        references: &[String],
    ) -> Result<Vec<ReadSecret>, CallError> {
        let mut values = Vec::new();
        while let Some(rest) = references.get(values.len()..).filter(|rest| !rest.is_empty()) {
            values.extend(self.read_batch(rest).await?);
        }
        Ok(values)
    }

    /// Reads one secret, given as `NAME` or `NAME@VERSION`.
    pub(crate) async fn read_secret(&self, reference: &str) -> Result<ReadSecret, CallError> {
        let mut result = self.read_batch(&[reference.to_owned()]).await;
        if let Err(CallError::Refused { message, refusal: RejectionKind::NotFound, .. }) =
            &mut result
            && grant::split_version(reference)
                .is_some_and(|(name, version)| name.contains('/') && version != "current")
        {
            message.push_str("; if the '@' is part of the path, append @current");
        }
        Ok(result?.pop().expect("a response has at least one value"))
    }
}
