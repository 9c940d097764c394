//! Secrets as a key-value store of JSON objects, which is how Vault's clients see them.
//!
//! These are the same secrets with the same permissions. The differences are that a write creates
//! or rotates as needed, and that secrets are grouped into mounts and folders.

use std::fmt;
use std::sync::Arc;

use crate::access::{AccessRefusal, Kind, RefusalKind, RequiredPermission, Verb};
use crate::id::ObjectId;
use crate::keys::seal::{Plaintext, Sealed};
use crate::labels::Labels;
use crate::limits::SECRET_BYTES_END;
use crate::name::SecretName;
use crate::secret::fields::{self, Form};
use crate::secret::lifecycle::WriteRules;
use crate::secret::{Secret, Version, VersionLimit};
use crate::time::Timestamp;

/// The maximum number of mounts that have settings.
pub const MOUNTS_MAX: usize = 1_000;
/// The maximum size of a mount's description.
pub const DESCRIPTION_BYTES_MAX: usize = 1 << 10;
/// The maximum number of keys in one page of a folder.
pub const KEYS_MAX: usize = 2_000;
/// The longest lifetime that can be set for versions, which is 100 years.
pub const DELETE_AFTER_SECS_MAX: u64 = 100 * 365 * 86_400;
/// How often polling clients read a secret, unless its mount says otherwise.
pub const REFRESH_SECS_DEFAULT: u32 = 30;

/// The mount under which plain names appear.
const PLAIN_MOUNT: &str = "coffer";

/// Parses a path name, or `coffer/NAME` for a plain name. Every key-value call uses this, so a
/// secret is always authorized under its one real name.
pub fn parse_path(path: &str) -> Result<SecretName, AccessRefusal> {
    let parsed = match path.split_once('/') {
        Some((PLAIN_MOUNT, name)) => SecretName::parse_plain(name),
        Some(_) => SecretName::parse(path),
        None => return Err(invalid("expected a path with a mount, such as secret/shop/db")),
    };
    parsed.map_err(invalid)
}

/// Converts the error for an invalid name in a read. Vault accepts more names than Coffer, and its
/// clients expect a secret that does not exist to be reported as missing.
pub fn as_missing(invalid_name: AccessRefusal) -> AccessRefusal {
    AccessRefusal { kind: RefusalKind::NotFound, ..invalid_name }
}

/// Returns the path under which key-value calls find a secret with this name.
pub fn path_of(name: &str) -> String {
    if name.contains('/') { name.to_owned() } else { format!("{PLAIN_MOUNT}/{name}") }
}

/// Presents a version's value as a JSON object.
pub fn as_object(version: &Version, value: Plaintext) -> Plaintext {
    if version.form.is_object() { value } else { fields::wrap_raw(&value) }
}

/// An error for a write whose result would have this many bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the value is {0} bytes, but the limit is {max}", max = SECRET_BYTES_END - 1)]
pub struct ValueTooLarge(usize);

/// Returns the raw bytes that a write of `object` stores, or `None` if it stores the object itself.
/// Fails if the result is too large.
pub fn as_raw(
    name: &SecretName,
    secret: Option<&Secret>,
    object: &Plaintext,
) -> Result<Option<Plaintext>, ValueTooLarge> {
    let current = secret.and_then(Secret::current_version);
    let prefers_raw = current.map_or_else(|| !name.is_path(), |version| !version.form.is_object());
    let raw = prefers_raw.then(|| fields::unwrap_raw(object)).flatten();
    let bytes = raw.as_ref().unwrap_or(object).expose().len();
    if bytes >= SECRET_BYTES_END {
        return Err(ValueTooLarge(bytes));
    }
    Ok(raw)
}

pub(crate) fn invalid(reason: impl fmt::Display) -> AccessRefusal {
    RefusalKind::Invalid.with_message(reason.to_string())
}

/// The first segment of a path, or `coffer` for plain names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MountName(Arc<str>);

impl MountName {
    /// Parses the name of a mount, without a trailing slash.
    pub fn parse(text: &str) -> Result<Self, AccessRefusal> {
        if text.contains('/') {
            return Err(invalid("a mount's name is one path segment, so it cannot contain '/'"));
        }
        Folder::parse(text).map(|_| Self(text.into()))
    }

    /// Returns the mounts that exist even if they have neither a record nor secrets.
    pub(crate) fn built_in() -> [Self; 2] {
        [PLAIN_MOUNT, "secret"].map(|name| Self(name.into()))
    }

    pub(crate) fn of(secret: &SecretName) -> &str {
        secret.mount().unwrap_or(PLAIN_MOUNT)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the mount's top-level folder.
    pub fn folder(&self) -> Folder {
        Folder::of(&self.0)
    }

    /// Returns a permission over all of the mount's secrets.
    pub fn permission(&self, verb: Verb) -> RequiredPermission {
        self.folder().permission(verb)
    }
}

impl std::borrow::Borrow<str> for MountName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

/// A set of secrets that can be listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Folder {
    /// All secrets with plain names.
    Plain,
    /// The paths that start with this prefix, which ends with `/`.
    Paths(String),
}

impl Folder {
    /// Parses a mount or a path, without a trailing slash.
    pub fn parse(text: &str) -> Result<Self, AccessRefusal> {
        // A folder is valid if it can contain a secret.
        parse_path(&format!("{text}/a")).map(|_| Self::of(text))
    }

    fn of(text: &str) -> Self {
        if text == PLAIN_MOUNT { Self::Plain } else { Self::Paths(format!("{text}/")) }
    }

    pub(crate) fn permission(&self, verb: Verb) -> RequiredPermission {
        match self {
            Self::Plain => RequiredPermission::on_all(verb, Kind::Secret),
            Self::Paths(prefix) => {
                RequiredPermission::new(verb, Kind::Secret, format!("{prefix}*"))
            }
        }
    }
}

/// The settings of a mount, which apply to all of its secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mount {
    pub description: Arc<str>,
    pub limit: VersionLimit,
    pub rules: WriteRules,
    /// How often polling clients read a secret, or 0 for the default.
    pub refresh_secs: u32,
}

/// A change to the settings of a secret or a mount. `None` leaves a setting unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RulesChange {
    pub limit: Option<VersionLimit>,
    pub cas_required: Option<bool>,
    pub delete_after_secs: Option<u64>,
}

impl RulesChange {
    pub(crate) fn apply_to(self, rules: WriteRules) -> Result<WriteRules, AccessRefusal> {
        let delete_after_secs = self.delete_after_secs.unwrap_or(rules.delete_after_secs);
        if delete_after_secs > DELETE_AFTER_SECS_MAX {
            return Err(invalid("delete_version_after can be at most 100 years; use 0 for never"));
        }
        let cas_required = self.cas_required.unwrap_or(rules.cas_required);
        Ok(WriteRules { cas_required, delete_after_secs })
    }
}

/// A change made through the key-value calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KvAction {
    Put(Box<Put>),
    /// Marks the versions with these numbers.
    Mark(Key, Mark, Vec<u32>),
    /// Changes a secret's settings, and its labels if they are given. Creates it if necessary.
    Configure(Key, RulesChange, Option<Labels>),
    Remove(Key),
    ConfigureMount(MountChange),
    /// Removes a mount and its secrets, which are listed in name order for the audit log.
    Unmount(MountName, Vec<ObjectId>),
}

/// The secret that an action was prepared for. If the secret has since been created, changed,
/// moved or removed, the action is rejected and the manager prepares it again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    pub name: SecretName,
    /// The secret's ID, or a new ID if it does not exist.
    pub id: ObjectId,
    /// The secret's version index, or `None` if it does not exist.
    pub seen: Option<u64>,
}

/// A write that creates a secret or adds its next version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    pub key: Key,
    /// The version number that the value was sealed with.
    pub number: u32,
    pub sealed: Sealed,
    pub form: Form,
    /// The number that the current version must have, where 0 means that there is none.
    pub cas: Option<i64>,
    /// Set for an imported version, whose number may skip ahead.
    pub origin: Option<Origin>,
}

/// The times and state of an imported version in its source store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    pub created_at: Timestamp,
    pub deleted_at: Option<Timestamp>,
    pub is_destroyed: bool,
}

/// A change to the status of versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    Delete,
    Undelete,
    Destroy,
}

/// A change to a mount's record. `None` leaves a setting unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountChange {
    pub name: MountName,
    /// Whether to reject the change if the mount already has a record or secrets.
    pub is_new: bool,
    pub description: Option<String>,
    pub rules: RulesChange,
    pub refresh_secs: Option<u32>,
}

impl KvAction {
    pub(crate) fn objects(&self) -> Vec<ObjectId> {
        match self {
            Self::Put(put) => vec![put.key.id],
            Self::Mark(key, ..) | Self::Configure(key, ..) | Self::Remove(key) => vec![key.id],
            Self::ConfigureMount(_) => Vec::new(),
            Self::Unmount(_, ids) => ids.clone(),
        }
    }
}
