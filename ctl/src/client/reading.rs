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

impl Client {
    /// Reads secrets from the start of `references`, where each entry is `NAME` or `NAME@VERSION`.
    /// Returns as many values as fit in one response, and always at least one.
    pub(crate) async fn read_batch(
        &self,
        references: &[String],
    ) -> Result<Vec<ReadSecret>, CallError> {
        let to_request = |text: &String| {
            let (reference, version) = grant::split_version(text).unwrap_or((text, ""));
            v1::ReadValue { reference: reference.to_owned(), version: version.to_owned() }
        };
        let values: Vec<_> = references.iter().take(READ_BATCH_MAX).map(to_request).collect();
        let requested = values.len();

        let response = self.call(api::secrets::READ, v1::ReadValuesRequest { values }).await?;

        let into_wiped = |wire: v1::PlainValue| {
            (
                wire.name,
                wire.number,
                wire.version_index,
                wire.is_object,
                Plaintext::from_response(wire.value),
            )
        };
        let received: Vec<_> = response.values.into_iter().map(into_wiped).collect();
        if !(1..=requested).contains(&received.len()) {
            return Err(invalid_response(format!(
                "got {} values for {requested} secrets",
                received.len()
            )));
        }

        let secrets =
            received.into_iter().map(|(name, number, version_index, is_object, value)| {
                let name =
                    SecretName::parse(&name).map_err(|_| invalid_response("a name is invalid"))?;
                Ok(ReadSecret { name, number, version_index, value, is_object })
            });
        secrets.collect()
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
