//! Computes which identities gain or lose which permissions between the current policy and a
//! proposed one. The result is only displayed and is never used for authorization.

use std::collections::{BTreeMap, BTreeSet};

use crate::access::{Binding, FOREVER, IdentityName, Kind, Names, Permissions, Policy, Verb};
use crate::name::{Folded, Named};
use crate::state::State;
use crate::state::table::Table;
use crate::time::Timestamp;

/// The maximum number of gained or lost permissions listed in a response. Users are unlikely to
/// read a longer list.
const EFFECTS_MAX: usize = 200;
/// The maximum number of binding pairs compared per response. It keeps the work well under a
/// second.
const PAIRS_MAX: usize = 1_000_000;
/// The maximum number of affected objects that are counted for each change in permissions.
const COUNTED_MAX: usize = 1_000;
/// The maximum number of identities, and of objects, that each effect lists by name.
const IDENTITIES_NAMED: usize = 20;
const OBJECTS_NAMED: usize = 5;

/// A set of permissions that is gained or lost on the objects that match a name pattern.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PermissionChange {
    pub is_gain: bool,
    pub names: Names,
    pub kind: Kind,
    pub verbs: Vec<Verb>,
    /// Narrower patterns that the change does not affect.
    pub except: Vec<Names>,
    /// The time at which the change takes effect, if another binding grants the same permissions
    /// until then. If that other binding has a broader pattern, the user viewing the result may not
    /// be allowed to see it, so its expiry is replaced with `FOREVER`.
    pub from: Option<Timestamp>,
    pub until: Timestamp,
}

/// The first few items of a list, and the total count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    pub first: Vec<String>,
    pub count: usize,
    /// Whether counting stopped early, in which case the real total may be higher.
    pub is_truncated: bool,
}

/// A change in permissions, with the identities and objects that it affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effect {
    pub change: PermissionChange,
    /// The affected identities and built-in groups.
    pub identities: Sample,
    /// The affected objects. `None` if this kind of permission does not apply to named objects, or
    /// if the user who views the result may not see all of them.
    pub objects: Option<Sample>,
}

/// All effects of a policy change, with lost permissions listed first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    pub listed: Vec<Effect>,
    /// Set if the list was truncated.
    pub is_truncated: bool,
}

impl State {
    /// Returns the permissions that these identities would gain and lose under the policy `next`.
    /// Suspended identities are treated as active. Objects are named only if `reader` may see them.
    pub fn effects<'a>(
        &self,
        next: &Policy,
        identities: impl IntoIterator<Item = &'a IdentityName>,
        reader: &Permissions,
        now: Timestamp,
    ) -> Effects {
        let mut by_change = BTreeMap::<PermissionChange, BTreeSet<&IdentityName>>::new();
        // Count the comparisons, and truncate the result if the policy needs too many.
        let mut pairs = 0_usize;

        for identity in identities {
            let before = active_bindings(&self.policy, identity, now);
            let after = active_bindings(next, identity, now);

            // Unless the lists are equal, every old binding is compared with every new one. An
            // empty list counts as one binding, because the other list is still visited.
            let per_binding = if before == after { 1 } else { after.len().max(1) };
            pairs = pairs.saturating_add(before.len().max(1).saturating_mul(per_binding));
            if pairs > PAIRS_MAX {
                break;
            }

            if before == after {
                continue;
            }
            // A loss is what the opposite change would gain.
            let losses =
                gains(&after, &before).map(|gain| PermissionChange { is_gain: false, ..gain });
            for change in gains(&before, &after).chain(losses) {
                by_change.entry(change).or_default().insert(identity);
            }
        }

        let is_truncated = pairs > PAIRS_MAX || by_change.len() > EFFECTS_MAX;
        let listed = by_change.into_iter().take(EFFECTS_MAX).map(|(change, identities)| {
            let first = identities.iter().take(IDENTITIES_NAMED).map(ToString::to_string).collect();
            let identities = Sample { first, count: identities.len(), is_truncated: false };
            Effect { objects: self.affected_objects(&change, reader), identities, change }
        });
        Effects { listed: listed.collect(), is_truncated }
    }

    fn affected_objects(&self, change: &PermissionChange, reader: &Permissions) -> Option<Sample> {
        match change.kind {
            kind if !reader.may(Verb::See, kind, change.names.as_str()) => None,
            Kind::Secret => Some(sample(self.secrets(), change)),
            Kind::Config => Some(sample(self.configs(), change)),
            Kind::Service => Some(sample(self.services(), change)),
            Kind::Node | Kind::Cluster | Kind::Access | Kind::Audit | Kind::Cert => None,
        }
    }
}

fn sample<T: Named>(table: &Table<T>, change: &PermissionChange) -> Sample {
    let entries = table.named_from(&Folded::of(change.names.prefix()), None);
    let mut covered =
        entries.map(|(name, _)| name.as_str()).take_while(|name| change.names.covers(name));
    let is_changed = |name: &&str| !change.except.iter().any(|names| names.covers(name));
    let counted: Vec<_> = covered.by_ref().take(COUNTED_MAX).filter(is_changed).collect();
    let first = counted.iter().take(OBJECTS_NAMED).map(ToString::to_string).collect();
    Sample { first, count: counted.len(), is_truncated: covered.next().is_some() }
}

/// Returns the bindings of an identity and its groups. Each binding's expiry is capped at the time
/// when the identity itself expires.
fn active_bindings(policy: &Policy, identity_name: &IdentityName, now: Timestamp) -> Vec<Binding> {
    let identity = policy.identity(identity_name.as_str());
    let end = identity.map_or(FOREVER, |identity| identity.until);
    let identities = [identity_name]
        .into_iter()
        .chain(identity.into_iter().flat_map(|identity| &identity.groups));
    let bindings = identities.flat_map(|name| policy.bindings_of(name.as_str()));
    let capped =
        bindings.map(|binding| Binding { until: binding.until.min(end), ..binding.clone() });
    capped.filter(|binding| now < binding.until).collect()
}

/// Returns the permissions that `after` grants and `before` does not.
fn gains<'a>(
    before: &'a [Binding],
    after: &'a [Binding],
) -> impl Iterator<Item = PermissionChange> + 'a {
    let added = after.iter().filter(|binding| !before.contains(binding));
    added.flat_map(move |binding| {
        Kind::ALL.iter().flat_map(move |kind| gains_for_kind(binding, *kind, before))
    })
}

/// Returns what `binding` adds to `others` for one kind of object. Verbs that take effect at the
/// same time share an entry.
fn gains_for_kind(binding: &Binding, kind: Kind, others: &[Binding]) -> Vec<PermissionChange> {
    let mut verbs_by_start = BTreeMap::<Option<Timestamp>, Vec<Verb>>::new();
    for &verb in Verb::ALL {
        // Leave out the permission to see nodes and the cluster. Almost every role has it, so it
        // would clutter every plan.
        let is_clutter = verb == Verb::See && !kind.has_names();
        if is_clutter || !binding.allows(verb, kind, binding.names.as_str()) {
            continue;
        }

        let covering =
            others.iter().filter(|other| other.allows(verb, kind, binding.names.as_str()));
        // The gain starts when the last binding that already allows the verb expires, or at once
        // (`None`) if there is no such binding.
        let from = match covering.max_by_key(|other| other.until) {
            Some(other) if other.until >= binding.until => continue,
            Some(other) if other.names == binding.names => Some(other.until),
            // The reader may not be allowed to see when a broader binding expires.
            Some(_) => Some(FOREVER),
            None => None,
        };
        verbs_by_start.entry(from).or_default().push(verb);
    }

    let changes = verbs_by_start.into_iter().map(|(from, verbs)| {
        let except = covered_patterns(binding, kind, &verbs, others);
        let names = binding.names.clone();
        PermissionChange { is_gain: true, names, kind, verbs, except, from, until: binding.until }
    });
    changes.collect()
}

/// Returns the patterns within `binding` on which `others` allow all of `verbs` for as long.
fn covered_patterns(
    binding: &Binding,
    kind: Kind,
    verbs: &[Verb],
    others: &[Binding],
) -> Vec<Names> {
    let covering = others.iter().filter(|other| {
        other.until >= binding.until
            && binding.names.covers(other.names.as_str())
            && verbs.iter().all(|verb| other.allows(*verb, kind, other.names.as_str()))
    });
    covering.map(|other| other.names.clone()).collect::<BTreeSet<_>>().into_iter().collect()
}
