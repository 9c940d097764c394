//! The service instances that programs outside Coffer have registered.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use imbl::OrdMap;

use super::Health;
use super::instance_spec::InstanceSpec;
use crate::access::{IdentityName, Permissions, Policy};
use crate::id::ObjectId;
use crate::name::Folded;
use crate::time::Timestamp;
use crate::token_bucket::Rate;

/// With the limit on an instance's size, this keeps all registrations below 50 MB.
pub const INSTANCES_MAX: usize = 5_000;
pub const INSTANCES_PER_IDENTITY_MAX: usize = 500;
pub const CHECKS_PER_IDENTITY_MAX: usize = 1_000;
/// The rate limit for one identity's registrations, each of which is audited and wakes the
/// watchers.
pub const REGISTRATIONS: Rate = Rate { burst: 2_000, every_secs: 1 };

/// A registered instance. Its ID and those of its checks are unique for its owner and `agent`, so
/// teams on one host cannot replace or block each other's instances.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    /// A random ID that changes when the instance is replaced, which voids older check results.
    pub serial: ObjectId,
    pub owner: Owner,
    /// The address that the request came from. It takes the place of Consul's agent.
    pub agent: IpAddr,
    pub spec: InstanceSpec,
}

/// The identity that registered an instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    pub id: ObjectId,
    pub name: IdentityName,
}

/// A change to the registrations, which are identified by their serials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistrationAction {
    /// Adds or replaces an instance.
    Register(Box<Registration>),
    Deregister(ObjectId),
    /// Records the leader's findings.
    Report(CheckReport),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckReport {
    /// The new status of each check of an instance, in order.
    pub changed: Vec<(ObjectId, Vec<Health>)>,
    /// The instances that were critical for too long, or whose owners may no longer register them.
    pub expired: Vec<ObjectId>,
}

type BySerial = OrdMap<ObjectId, Arc<Registration>>;

/// All registrations, indexed by serial, owner and service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registrations {
    all: BySerial,
    by_owner: OrdMap<ObjectId, BySerial>,
    by_name: OrdMap<Folded, BySerial>,
}

impl Registration {
    /// Returns the address that clients connect to.
    pub fn address(&self) -> IpAddr {
        self.spec.address.unwrap_or(self.agent)
    }

    fn folded(&self) -> Folded {
        Folded::of(self.spec.service.as_str())
    }
}

impl fmt::Display for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "instance of {} from {}: {}", self.spec.service, self.agent, self.spec.id)
    }
}

impl Owner {
    /// Returns the identity's current permissions. A later identity with the same name does not
    /// count.
    pub fn permissions(&self, policy: &Policy, now: Timestamp) -> Permissions {
        let identity =
            policy.identity(self.name.as_str()).filter(|identity| identity.id == self.id);
        identity.map_or_default(|_| policy.permissions_of_name(&self.name, now))
    }
}

impl Registrations {
    pub fn len(&self) -> usize {
        self.all.len()
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn get(&self, serial: ObjectId) -> Option<&Arc<Registration>> {
        self.all.get(&serial)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Registration>> {
        self.all.values()
    }

    /// Returns the names of the services that have instances.
    pub fn names(&self) -> impl Iterator<Item = &Folded> {
        self.by_name.keys()
    }

    pub fn named<'a>(
        &'a self,
        name: &Folded,
    ) -> impl Iterator<Item = &'a Arc<Registration>> + use<'a> {
        self.by_name.get(name).into_iter().flat_map(OrdMap::values)
    }

    pub fn owners(&self) -> impl Iterator<Item = &Owner> {
        self.by_owner.values().filter_map(|instances| Some(&instances.values().next()?.owner))
    }

    pub fn of_owner(&self, owner: ObjectId) -> impl Iterator<Item = &Arc<Registration>> {
        self.by_owner.get(&owner).into_iter().flat_map(OrdMap::values)
    }

    /// Returns the instances that an identity registered from an address.
    pub fn of_agent(
        &self,
        owner: ObjectId,
        agent: IpAddr,
    ) -> impl Iterator<Item = &Arc<Registration>> {
        self.of_owner(owner).filter(move |instance| instance.agent == agent)
    }

    /// Returns the instance that `new` would replace.
    pub fn replaced_by(&self, new: &Registration) -> Option<&Arc<Registration>> {
        self.of_agent(new.owner.id, new.agent).find(|old| old.spec.id == new.spec.id)
    }

    pub(crate) fn insert(&mut self, new: Registration) {
        let new = Arc::new(new);
        self.by_owner.entry(new.owner.id).or_default().insert(new.serial, Arc::clone(&new));
        self.by_name.entry(new.folded()).or_default().insert(new.serial, Arc::clone(&new));
        self.all.insert(new.serial, new);
    }

    pub(crate) fn remove(&mut self, serial: ObjectId) -> Option<Arc<Registration>> {
        let old = self.all.remove(&serial)?;
        remove_from_index(&mut self.by_owner, &old.owner.id, serial);
        remove_from_index(&mut self.by_name, &old.folded(), serial);
        Some(old)
    }
}

fn remove_from_index<K: Ord + Clone>(index: &mut OrdMap<K, BySerial>, key: &K, serial: ObjectId) {
    let Some(instances) = index.get_mut(key) else { return };
    instances.remove(&serial);
    if instances.is_empty() {
        index.remove(key);
    }
}
