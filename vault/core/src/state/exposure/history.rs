//! Derives links from the policy, the services and the nodes, whenever one of them changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::variables::variable_sources;
use crate::access::{
    self, Author, Delegation, FOREVER, Identity, IdentityName, Kind, Login, Names, Policy, Verb,
};
use crate::exposure::{Link, Party, RemovedNode, RestoreGap, Span, Target, Workload};
use crate::id::{NodeId, ServiceId};
use crate::limits::NODES_MAX;
use crate::node::{Node, Role};
use crate::secret::{Class, Secret, VersionRef};
use crate::service::Service;
use crate::service::task::Task;
use crate::state::State;
use crate::time::Timestamp;

/// Links, each with the time at which it expires.
type LinkSet = BTreeMap<Link, Timestamp>;

impl State {
    /// Stores a secret or config whose name or versions may have changed.
    pub(in crate::state) fn put_object(&mut self, class: Class, mut object: Secret) {
        if class.is_secret() {
            let before = self.secrets.table().get(object.id).map(AsRef::as_ref);
            self.exposure.sightings.update(before, &mut object, self.clock);
            self.reopen_cases(&object);
        }
        self.values_mut(class).insert(object);
    }

    pub(in crate::state) fn set_policy(&mut self, next: Policy) {
        let before = std::mem::replace(&mut self.policy, Arc::new(next));
        let mut old = LinkSet::new();
        let mut new = LinkSet::new();
        for name in self.policy.changed_names(&before) {
            old.extend(identity_links(&before, &name));
            new.extend(identity_links(&self.policy, &name));
        }
        self.replace_links(&old, new);
    }

    /// Runs a change to a service, and updates its links.
    pub(in crate::state) fn track_service<T>(
        &mut self,
        id: ServiceId,
        change: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let before = self.services.get(id.object()).cloned();
        let mut old = before.as_ref().map_or_default(|old| self.service_links(old));
        let result = change(self);
        let after = self.services.get(id.object());
        let mut new = after.map_or_default(|new| self.service_links(new));
        if before.as_ref().map(|old| &old.team) != after.map(|new| &new.team) {
            old.extend(before.iter().flat_map(|old| self.placements(old)));
            new.extend(after.iter().flat_map(|new| self.placements(new)));
        }
        self.replace_links(&old, new);
        result
    }

    /// Stores a task, and updates the link between its node and its service.
    pub(in crate::state) fn track_task(&mut self, task: Task) {
        let Task { node, service, .. } = task;
        let is_receiving = self.is_receiving(&task);
        let was_receiving = self.tasks.get(task.id).is_some_and(|old| self.is_receiving(old));
        self.tasks.insert(task);
        let changed = self.services.get(service.object()).filter(|_| is_receiving != was_receiving);
        let Some(changed) = changed else { return };
        let link = (Party::Node(node), Target::Through(party_of(changed)));
        if is_receiving {
            self.exposure.links.open(link, FOREVER, self.clock);
        } else if !self.tasks.any_receiving(service, node) {
            self.close_link(&link, self.clock);
        }
    }

    /// Updates the link that a node has while it is a manager.
    pub(in crate::state) fn track_role(&mut self, id: NodeId) {
        let link = (Party::Node(id), Target::Cluster);
        if self.node(id).is_some_and(|node| stores_everything(node)) {
            self.exposure.links.open(link, FOREVER, self.clock);
        } else {
            self.close_link(&link, self.clock);
        }
    }

    /// Ends the links of a node that has been removed, and remembers its name.
    pub(in crate::state) fn track_removal(&mut self, node: &Node, is_forced: bool) {
        let party = Party::Node(node.id);
        let links = self.exposure.links.clone();
        let mut is_suspect = false;
        for (link, _) in links.of(&party) {
            is_suspect |=
                is_forced && link.1.party().is_some_and(|to| links.of(to).next().is_some());
            self.close_link(link, self.clock);
        }
        let removed = &mut self.exposure.removed_nodes;
        if removed.len() >= NODES_MAX
            && let Some((&oldest, _)) = removed.iter().min_by_key(|(_, node)| node.at)
        {
            removed.remove(&oldest);
            self.exposure.join_tokens.remove(&oldest);
        }
        let hostname = node.hostname.clone();
        removed.insert(node.id, RemovedNode { hostname, at: self.clock, is_suspect });
    }

    /// Derives every link again, after a change that affects the whole cluster.
    pub(in crate::state) fn track_everything(&mut self) {
        let identities = self.policy.identities().map(|identity| &identity.name);
        let bound = self.policy.bindings().map(|binding| &binding.identity);
        let names: BTreeSet<_> = identities.chain(bound).collect();
        let mut new: LinkSet =
            names.into_iter().flat_map(|name| identity_links(&self.policy, name)).collect();
        for service in self.services.iter() {
            new.extend(self.service_links(service).into_iter().chain(self.placements(service)));
        }
        let managers = self.nodes().filter(|node| stores_everything(node));
        new.extend(managers.map(|node| ((Party::Node(node.id), Target::Cluster), FOREVER)));
        let open = self.exposure.links.open.iter();
        self.replace_links(&open.map(|(link, span)| (link.clone(), span.until)).collect(), new);
    }

    /// Begins the period that a restored cluster cannot know about.
    pub(in crate::state) fn track_restore(&mut self) {
        let earlier = self.exposure.gap.as_ref().filter(|gap| gap.acceptance.is_none());
        let span = Span::since(earlier.map_or(self.clock, |gap| gap.span.from));
        self.exposure.gap = Some(Arc::new(RestoreGap { span, acceptance: None }));
        self.track_everything();
    }

    /// Ends that period, if it is still open or lies in the future.
    pub(in crate::state) fn end_restore_gap(&mut self) {
        if let Some(gap) = self.exposure.gap.as_mut().filter(|gap| gap.span.until > self.clock) {
            Arc::make_mut(gap).span = Span::new(gap.span.from.min(self.clock), self.clock);
        }
    }

    /// Moves the history back with the cluster's time.
    pub(in crate::state) fn rewind_history(&mut self) {
        self.exposure.links.rewind(self.clock);
        self.exposure.sightings.rewind(self.clock);
        let replaced = self.exposure.replaced_keys.iter();
        self.exposure.replaced_keys =
            replaced.map(|(key, at)| (*key, self.clock.min(*at))).collect();
        self.end_restore_gap();
        self.track_everything();
    }

    /// Drops the merged links that no longer cover any value.
    pub(in crate::state) fn sweep_links(&mut self) {
        if !self.exposure.links.needs_sweep {
            return;
        }
        let sightings = self.exposure.sightings.past.values().flatten();
        let remembered: BTreeSet<_> = sightings.filter_map(|sighting| sighting.secret).collect();
        let secrets = self.secrets.table();
        self.exposure
            .links
            .drop_grants(|id| secrets.get(id).is_none() && !remembered.contains(&id));
    }

    fn replace_links(&mut self, old: &LinkSet, new: LinkSet) {
        let now = self.clock;
        for link in old.keys().filter(|link| !new.contains_key(link)) {
            self.close_link(link, now);
        }
        for (link, until) in new.into_iter().filter(|(link, until)| old.get(link) != Some(until)) {
            let has_lapsed =
                self.exposure.links.open.get(&link).is_some_and(|span| span.until < now);
            if has_lapsed || until <= now {
                self.close_link(&link, now);
            }
            if until > now {
                self.exposure.links.open(link, until, now);
            }
        }
    }

    /// Ends a link, in the ledger of the team that could have made any number of such links.
    pub(super) fn close_link(&mut self, link: &Link, at: Timestamp) {
        let team = if let Some(names) = link.1.names() {
            self.policy.pinned_team_of(names)
        } else {
            link.1.party().unwrap_or(&link.0).workload().map(|workload| &workload.team)
        };
        self.exposure.links.close(link, &team.cloned().unwrap_or_else(Names::all), at);
    }

    /// Returns the links from a service's authors, and to its secrets and the sources of its
    /// variables.
    fn service_links(&self, service: &Service) -> LinkSet {
        let party = party_of(service);
        let freeze = self.exposure.frozen.get(&service.id);
        let granted: BTreeSet<_> =
            service.spec.task.grants.iter().map(|grant| grant.object).collect();
        // A task with an earlier spec follows its own label while the secret is still granted.
        let grants = service.task_specs().flat_map(|spec| &spec.grants).filter(|grant| {
            grant.class.is_secret() && (granted.contains(&grant.object) || !grant.is_file())
        });
        let secrets = grants.filter_map(|grant| {
            let mut version = grant.version.clone();
            if let Some(freeze) = freeze {
                version = VersionRef::Number(*freeze.versions.get(&(grant.object, version))?);
            }
            Some((party.clone(), Target::Secret(grant.object, Some(version))))
        });
        let authors = service.authors.iter().map(|name| author_link(name, service));
        let sources = service.task_specs().flat_map(|spec| variable_sources(spec));
        let variables = sources.map(|names| (party.clone(), Target::Names(names, None)));
        secrets.chain(authors).chain(variables).map(|link| (link, FOREVER)).collect()
    }

    fn placements(&self, service: &Service) -> LinkSet {
        let target = Target::Through(party_of(service));
        let tasks = self.tasks.of_service(service.id).filter(|task| self.is_receiving(task));
        tasks.map(|task| ((Party::Node(task.node), target.clone()), FOREVER)).collect()
    }

    /// Returns whether the managers may send new values for a task.
    fn is_receiving(&self, task: &Task) -> bool {
        task.is_receiving() && self.nodes.contains(&task.node)
    }
}

pub(super) fn author_link(author: &IdentityName, service: &Service) -> Link {
    (Party::Identity(author.clone()), Target::Created(party_of(service)))
}

/// Returns the links from a delegation's author, and from those who gave the author its access.
pub(super) fn delegation_links(
    holder: &IdentityName,
    delegation: &Delegation,
    author: &Author,
) -> Vec<Link> {
    let gift = |target| Target::Gift(holder.clone(), Box::new(target));
    let target = match delegation {
        Delegation::Credential(_) => Target::Created(Party::Identity(holder.clone())),
        Delegation::Binding(role, names)
            if is_tracked(*role) || role.allows(Verb::Use, Kind::Cert) =>
        {
            gift(Target::Names(names.clone(), Some(*role)))
        }
        Delegation::Binding(..) => return Vec::new(),
        Delegation::Group(group) => gift(Target::Through(Party::Identity(group.clone()))),
        Delegation::Reinstatement => gift(Target::Through(Party::Identity(holder.clone()))),
    };
    author.names().map(|name| (Party::Identity(name.clone()), target.clone())).collect()
}

/// Returns whether a role leads to secrets, directly or by adding workers.
pub(super) fn is_tracked(role: access::Role) -> bool {
    role.obtains_secrets() || role.allows(Verb::Write, Kind::Node)
}

fn party_of(service: &Service) -> Party {
    Party::Workload(Arc::new(Workload {
        team: service.team.clone().unwrap_or_else(Names::all),
        id: Some(service.id),
        title: format!("{} {}", service.spec.kind(), service.spec.name),
    }))
}

fn stores_everything(node: &Node) -> bool {
    node.role == Role::Manager || node.raft_id.is_some()
}

/// Returns the links of an identity or group, and those of whoever can log in as it. A suspended
/// identity has none.
fn identity_links(policy: &Policy, name: &IdentityName) -> LinkSet {
    let identity = policy.identity(name.as_str());
    let mut links = LinkSet::new();
    if identity.is_some_and(|identity| identity.is_suspended) {
        return links;
    }

    // No link outlasts the identity. If a link has several sources, the longest one counts.
    let expiry = identity.map_or(FOREVER, |identity| identity.until);
    let mut add = |from: &Party, target, until: Timestamp| {
        let latest = links.entry((from.clone(), target)).or_default();
        *latest = until.min(expiry).max(*latest);
    };

    let party = Party::Identity(name.clone());
    // Every role that writes secrets also reads them, so this covers the values that it wrote.
    // Managing nodes counts too, because it is part of the permission to add workers.
    for binding in policy.bindings_of(name.as_str()) {
        if binding.role.obtains_secrets() || binding.allows(Verb::Write, Kind::Node, "") {
            add(&party, Target::Names(binding.names.clone(), Some(binding.role)), binding.until);
        }
    }

    for (delegation, author) in policy.authors_of(name).filter(|(_, author)| !author.is_frozen) {
        let Some(until) = policy.delegation_expiry(name, delegation) else { continue };
        for (from, target) in delegation_links(name, delegation, author) {
            add(&from, target, until);
        }
    }

    // A group has no groups or tokens of its own.
    let Some(identity) = identity else { return links };
    for (group, until) in memberships(identity) {
        add(&party, Target::Through(Party::Identity(group)), until);
    }
    for token in &identity.tokens {
        let id = token.digest.to_string().into();
        add(&Party::Token(id), Target::Through(party.clone()), token.until);
    }

    links
}

/// Returns the groups that an identity is in, each with the time at which it leaves.
fn memberships(identity: &Identity) -> Vec<(IdentityName, Timestamp)> {
    let mut groups: Vec<_> = identity.groups.iter().map(|group| (group.clone(), FOREVER)).collect();
    if identity.logins.iter().any(|login| matches!(login, Login::User(..))) {
        let [socket_group, _] = IdentityName::built_in();
        groups.push((socket_group, FOREVER));
    }

    // A provider's groups last only as long as the session that they came with.
    for session in &identity.sessions {
        groups.extend(session.groups.iter().map(|group| (group.clone(), session.until)));
    }
    groups
}
