//! The form that supplies a value, for a new object or for a new version.

use std::num::NonZeroU8;

use coffer_core::secret::expiry::ExpiryTime;
use coffer_core::secret::fields::{self, FieldName};
use coffer_core::secret::password;
use coffer_core::secret::rotation::{PASSWORD_CHARACTERS, Schedule};
use coffer_core::time::Timestamp;
use data_encoding::HEXLOWER;
use ring::hmac;
use serde::{Deserialize, Serialize};

use super::target::{Kind, Target};
use crate::cluster::Cluster;
use crate::error::ConsoleError;

const REQUEST_ID_BYTES: usize = 16;

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Source {
    #[default]
    Typed,
    Generate,
    Json,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Delivery {
    #[default]
    Now,
    Canary,
    Pending,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct ValueForm {
    #[serde(skip_serializing)]
    pub(super) kind: Kind,
    pub(super) name: String,
    /// The typed text. It is private, so that no template can show it again.
    value: String,
    pub(super) source: Source,
    length: Option<usize>,
    pub(super) field: String,
    pub(super) expires: String,
    pub(super) labels: String,
    pub(super) template_driver: String,
    pub(super) delivery: Delivery,
    canaries: Option<NonZeroU8>,
    /// The object's version index when the form was shown.
    pub(super) expected: Option<u64>,
    nonce: String,
}

impl ValueForm {
    pub(super) fn blank(Target { kind, name }: Target) -> Self {
        Self { kind, name, ..Self::default() }
    }

    pub(super) fn target(&self) -> Target {
        Target { kind: self.kind, name: self.name.trim().to_owned() }
    }

    pub(super) fn length(&self) -> usize {
        self.length.unwrap_or_else(|| Schedule::every(0).length)
    }

    pub(super) fn canaries(&self) -> u32 {
        self.canaries.map_or(1, |tasks| tasks.get().into())
    }

    pub(super) fn is_object(&self) -> bool {
        self.source == Source::Json || !self.field.is_empty()
    }

    /// Derives an ID that repeats after a double click, but not if the user goes back and edits the
    /// form. The cluster never sees the nonce, so the ID reveals nothing about the value.
    pub(super) fn request_id(&self) -> Vec<u8> {
        if self.nonce.is_empty() {
            return Vec::new();
        }
        let text = serde_json::to_vec(self).expect("strings and numbers can be written as JSON");
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, self.nonce.as_bytes()), &text);
        tag.as_ref().iter().copied().take(REQUEST_ID_BYTES).collect()
    }

    /// Returns the bytes to send.
    pub(super) fn bytes(&self, cluster: &Cluster) -> Result<Vec<u8>, ConsoleError> {
        let text = match self.source {
            Source::Generate if !self.value.is_empty() => {
                let text = "The typed value would be ignored. Choose Text, or leave it empty.";
                return Err(ConsoleError::invalid(text));
            }
            Source::Generate => self.generate(cluster)?,
            Source::Typed | Source::Json => normalize(self.kind, &self.value),
        };
        if text.is_empty() {
            return Err(ConsoleError::invalid("The value is empty. Type or paste a value."));
        }
        if self.field.is_empty() || self.source == Source::Json {
            return Ok(text.into_bytes());
        }
        let field = FieldName::parse(&self.field)
            .map_err(|error| ConsoleError::invalid(error.to_string()))?;
        Ok(fields::build_patch(Some((&field, &text)), &[]).expose().to_vec())
    }

    fn generate(&self, cluster: &Cluster) -> Result<String, ConsoleError> {
        if !self.kind.is_secret() {
            return Err(ConsoleError::invalid("Only a secret can hold a generated password."));
        }
        if !PASSWORD_CHARACTERS.contains(&self.length()) {
            let (min, max) = PASSWORD_CHARACTERS.into_inner();
            return Err(ConsoleError::invalid(format!("Choose a length from {min} to {max}.")));
        }
        let password = password::generate(self.length(), |buffer| {
            buffer.as_chunks_mut().0.fill_with(|| cluster.environment.random());
        });
        Ok(password.iter().copied().map(char::from).collect())
    }

    /// Returns the expiry date in Unix nanoseconds, if the form has one.
    pub(super) fn expiry(&self, cluster: &Cluster) -> Result<Option<u64>, ConsoleError> {
        let now = Timestamp::from_nanos(cluster.now().try_into().unwrap_or(0));
        let invalid = || {
            ConsoleError::invalid("Enter an expiry such as 2030-01-31 or 90d, or leave it empty.")
        };
        Ok(match self.expires.trim() {
            "" => None,
            "never" => Some(0),
            text => Some(ExpiryTime::parse(text).ok_or_else(invalid)?.resolve(now).nanos()),
        })
    }
}

pub(super) fn nonce(cluster: &Cluster) -> String {
    HEXLOWER.encode(&cluster.environment.random())
}

/// Restores the line breaks that browsers send as CRLF. A one-line secret loses its trailing line
/// break, which is invisible in the form and would become part of a password.
pub(super) fn normalize(kind: Kind, input: &str) -> String {
    let text = input.replace("\r\n", "\n");
    match text.split_once('\n') {
        Some((line, "")) if kind.is_secret() => line.to_owned(),
        Some(_) | None => text,
    }
}
