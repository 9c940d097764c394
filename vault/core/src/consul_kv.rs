//! Configs as a key-value store, which is how Consul's clients see them. The key `K` is the config
//! `consul/K`.

use crate::access::{AccessRefusal, Kind, Permissions, RequiredPermission, Verb};
use crate::id::ObjectId;
use crate::keys::seal::Sealed;
use crate::kv::invalid;
use crate::limits::SECRET_BYTES_END;
use crate::name::{CONSUL_FOLDER, Folded, SecretName};
use crate::secret::{Class, Secret};

/// The maximum size of a value.
pub const VALUE_BYTES_MAX: usize = SECRET_BYTES_END - 1;
/// The maximum size of one listing, in which each key also counts as `ENTRY_BYTES`.
pub const LISTING_BYTES_MAX: usize = 4 << 20;
pub const ENTRY_BYTES: usize = 64;
/// The maximum number of keys that one listing visits, including those that a separator hides.
pub const SCANNED_KEYS_MAX: usize = 100_000;

/// Returns the name of the config that holds a key.
pub fn parse_key(key: &str) -> Result<SecretName, AccessRefusal> {
    SecretName::parse_stored(&format!("{CONSUL_FOLDER}{key}")).map_err(invalid)
}

/// Returns the key that a config holds.
pub fn key_of(config: &Secret) -> &str {
    config.name.as_str().strip_prefix(CONSUL_FOLDER).unwrap_or_default()
}

pub(crate) fn is_key(class: Class, name: &SecretName) -> bool {
    class == Class::Config && name.as_str().starts_with(CONSUL_FOLDER)
}

/// Rejects a secret among the keys, where every token for those keys could read it.
pub(crate) fn refuse_secret(class: Class, name: &SecretName) -> Result<(), AccessRefusal> {
    if class == Class::Secret && name.as_str().starts_with(CONSUL_FOLDER) {
        return Err(invalid(format!(
            "{CONSUL_FOLDER} is reserved for Consul's keys, whose tokens could read this secret: choose another folder"
        )));
    }
    Ok(())
}

/// A key prefix. It may be empty or end within a segment, so `a` matches `ab`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPrefix(String);

impl KeyPrefix {
    /// Accepts any text that a valid key can start with.
    pub fn parse(text: &str) -> Result<Self, AccessRefusal> {
        parse_key(text).or_else(|_| parse_key(&format!("{text}a"))).map(|_| Self(text.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the name prefix of the matching configs.
    pub fn path(&self) -> Folded {
        Folded::of(&format!("{CONSUL_FOLDER}{}", self.0))
    }
}

impl Permissions {
    /// Checks that the caller has a permission on some key under `path`, whether or not it exists.
    /// Otherwise a client that has lost its permission would conclude that its keys were deleted.
    pub fn require_some_key(&self, verb: Verb, path: &Folded) -> Result<(), AccessRefusal> {
        let mut bindings =
            self.bindings().filter(|binding| binding.names.as_str().starts_with(path.as_str()));
        if bindings.any(|binding| binding.role.allows(verb, Kind::Config)) {
            return Ok(());
        }
        self.require(&RequiredPermission::new(verb, Kind::Config, format!("{path}*")))
    }
}

/// The attributes that a key has in addition to those of a config.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyAttributes {
    pub created_index: u64,
    pub flags: u64,
}

/// A change to keys. If its check-and-set index does not match, it is refused as out of sequence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyAction {
    Put(Box<KeyPut>),
    /// Deletes a key, provided that it has the given modification index, if any.
    Delete(SecretName, Option<u64>),
    /// Deletes all matching keys, or none if one of them is granted.
    DeleteTree(KeyPrefix),
}

/// A write that creates a key or replaces its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPut {
    pub name: SecretName,
    /// The ID and version number that the value was sealed with. The number is 1 for a new key.
    /// Otherwise it may skip ahead, so that the write stays valid if others are applied first.
    pub id: ObjectId,
    pub number: u32,
    pub sealed: Sealed,
    pub flags: u64,
    /// The modification index that the key must have, where 0 means that it must not exist.
    pub cas: Option<u64>,
    /// The version that already has this value, if any. Sealed values cannot be compared.
    pub same_as: Option<u32>,
}

impl KeyAction {
    /// Returns the required permission, which does not depend on which keys exist.
    pub(crate) fn permission(&self) -> RequiredPermission {
        let (verb, name) = match self {
            Self::Put(put) => (Verb::Write, put.name.shared()),
            Self::Delete(name, _) => (Verb::Remove, name.shared()),
            Self::DeleteTree(prefix) => (Verb::Remove, format!("{}*", prefix.path()).into()),
        };
        RequiredPermission::new(verb, Kind::Config, name)
    }

    /// Returns the written config. The deleted ones are only known once the action is applied.
    pub(crate) fn objects(&self) -> Vec<ObjectId> {
        if let Self::Put(put) = self { vec![put.id] } else { Vec::new() }
    }
}
