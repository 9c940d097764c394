//! Cuts a subject's access, freezes what it created, and lets someone else adopt that.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::history::{author_link, delegation_links};
use super::reach::Reach;
use crate::access::{
    Author, Binding, Credential, Delegation, FOREVER, IdentityChange, IdentityName, Kind, Policy,
    PolicyChange, RequiredPermission, Verb, add_authors,
};
use crate::acme::{ExternalKey, KeyBlock};
use crate::exposure::{Case, Freeze, Item, Subject, Target};
use crate::id::{NodeId, ObjectId, ServiceId};
use crate::node::Role;
use crate::secret::Secret;
use crate::secret::rotation::{RotationAction, RotationChange};
use crate::service::task::TaskState;
use crate::service::{Grant, Service, ServiceSpec};
use crate::state::access::leftovers::{Creation, Leftover};
use crate::state::command::{Action, Refusal, SecretAction, ServiceAction, UpdateService};
use crate::state::event::EventAction;
use crate::state::{Stamp, State, invalid};
use crate::time::Timestamp;

impl State {
    pub fn is_frozen(&self, service: ServiceId) -> bool {
        self.exposure.frozen.contains_key(&service)
    }

    /// Returns the version that a service's grant delivers, apart from a canary.
    pub(in crate::state) fn granted_version(
        &self,
        service: ServiceId,
        grant: &Grant,
    ) -> Option<u32> {
        let Some(freeze) = self.exposure.frozen.get(&service).filter(|_| grant.class.is_secret())
        else {
            return self.version_of(grant);
        };
        let number = *freeze.versions.get(&(grant.object, grant.version.clone()))?;
        Some(self.secrets().get(grant.object)?.version(number)?.number)
    }

    /// Returns whether a round goes on without a service, because a case has asked for the round
    /// and never waits for its subject's workloads.
    pub(in crate::state) fn is_left_behind(&self, secret: &Secret, service: ServiceId) -> bool {
        let is_requested = |item: &Item| item.rounds_left.is_some() && !item.state.is_closed();
        self.is_frozen(service) && self.case_items(secret.id).any(|(_, item)| is_requested(item))
    }

    /// Returns the items that cases have for a secret, the newest case first.
    pub(super) fn case_items(&self, id: ObjectId) -> impl Iterator<Item = (&Case, &Item)> {
        self.exposure.cases.values().rev().flat_map(move |case| {
            let items =
                Item::keys_of(id).into_iter().filter_map(|key| case.items.get(key.as_str()));
            items.map(move |item| (case, item.as_ref()))
        })
    }

    /// Rejects a spec that asks for a secret that a frozen service would not get.
    pub(in crate::state) fn require_frozen_grants(
        &self,
        id: ServiceId,
        spec: &ServiceSpec,
    ) -> Result<(), Refusal> {
        let Some(freeze) = self.exposure.frozen.get(&id) else { return Ok(()) };
        let mut secrets = spec.task.grants.iter().filter(|grant| grant.class.is_secret());
        if secrets.all(|grant| freeze.versions.contains_key(&(grant.object, grant.version.clone())))
        {
            return Ok(());
        }
        let kind = spec.kind();
        let name = &spec.name;
        let case = freeze.cases.first().copied().unwrap_or_default();
        Err(invalid(format!(
            "{kind} {name} is frozen, and gets no new secrets. Review it, and then run: coffer exposure adopt case:{case} {kind}:{name}"
        )))
    }

    /// Returns what a subject has created, or a node's join tokens. For a token, this is whatever
    /// its identity created, unless that is known to have happened without the token.
    pub(super) fn leftovers_of(
        &self,
        subject: &Subject,
        reach: &Reach,
        now: Timestamp,
    ) -> Vec<Leftover> {
        if let Subject::Node(id) = subject {
            let tokens = self.tokens_on_host(*id, now).into_iter();
            let reason = "the node joined with it";
            return tokens.map(|token| Leftover::of_join_token(token, reason.to_owned())).collect();
        }

        let mut leftovers = self.leftovers_under_any_name(subject, now);
        let Subject::Token(token, owner) = subject else { return leftovers };

        let workloads = reach.workloads();
        leftovers.retain(|leftover| match &leftover.creation {
            // A service counts only while the token's route to it is still open.
            Creation::Service(id) => {
                workloads.get(&Some(*id)).is_some_and(|route| route.span.until == FOREVER)
            }
            // An admin's token may have made another token for its own identity.
            Creation::Delegation(..) if reach.cluster.is_some() => true,
            Creation::Delegation(name, delegation) => {
                let author = self.policy.author_of(name, delegation);
                author.is_none_or(|author| !used_other_credential(author, owner, token))
            }
            Creation::Schedule(_) | Creation::JoinToken(_) | Creation::AcmeKey(_) => true,
        });
        leftovers
    }

    fn leftovers_under_any_name(&self, subject: &Subject, now: Timestamp) -> Vec<Leftover> {
        let names = self.names_of(subject);
        let mut leftovers: Vec<_> =
            names.iter().flat_map(|name| self.leftovers(name, now)).collect();

        let mut keys = BTreeSet::new();
        leftovers.retain(|leftover| keys.insert(leftover.key.clone()));
        leftovers
    }

    fn case_leftovers(&self, case: &Case) -> Vec<Leftover> {
        let reach = self.reach_without_grants(&case.subject, case.since);
        self.leftovers_of(&case.subject, &reach, self.clock)
    }

    /// Ends a subject's access, if it still has any.
    pub(super) fn cut_access(
        &mut self,
        stamp: &mut Stamp,
        subject: &Subject,
    ) -> Result<(), Refusal> {
        match subject {
            Subject::Identity(name) => self.suspend_aliases(stamp, name),
            Subject::Token(id, owner) => {
                let Some(digest) = self.token_digest(owner, id) else { return Ok(()) };
                let mut change = IdentityChange::new(owner.clone(), ObjectId::MIN);
                change.remove_token = Some(digest);
                self.change_access(stamp, &PolicyChange::Identity(Box::new(change))).map(drop)
            }
            Subject::Node(id) => self.cut_node(stamp, *id),
            // A version has no access to cut, but its secret must exist.
            Subject::Version(id, _) => self.secrets.get(*id).map(drop),
        }
    }

    /// Suspends an identity, and the others that have shared a login with it.
    fn suspend_aliases(&mut self, stamp: &Stamp, name: &IdentityName) -> Result<(), Refusal> {
        if self.policy.has_name(name) && self.policy.identity(name.as_str()).is_none() {
            return Err(invalid(format!(
                "{name} is a group, which cannot be suspended. Open a case for each member"
            )));
        }

        // Suspending a name also blocks the logins that it used to have.
        let mut aliases = self.policy.aliases(name);
        aliases.retain(|alias| {
            self.policy.identity(alias.as_str()).is_some()
                || self.policy.unblocked_logins(alias).next().is_some()
        });
        for alias in aliases {
            let mut change = IdentityChange::new(alias, ObjectId::MIN);
            change.is_suspended = Some(true);
            self.change_access(stamp, &PolicyChange::Identity(Box::new(change)))?;
        }
        Ok(())
    }

    fn cut_node(&mut self, stamp: &mut Stamp, id: NodeId) -> Result<(), Refusal> {
        if self.node(id).is_some_and(|node| node.role == Role::Manager) {
            return Err(invalid(format!(
                "this node is a manager. Demote it first: coffer node demote {id}"
            )));
        }

        if self.is_member(id) {
            self.remove_node(stamp, id, true)?;
        }
        if let Some(removed) = self.exposure.removed_nodes.get_mut(&id) {
            removed.is_suspect = false;
        }
        Ok(())
    }

    /// Stops the credentials that a case's subject created, and freezes its workloads. Bindings and
    /// logins keep working, because an admin has usually given them to the whole company.
    pub(super) fn freeze(&mut self, stamp: &mut Stamp, case: &Case) {
        let leftovers = self.case_leftovers(case);
        self.set_credentials_frozen(&leftovers, true);
        let mut acme_keys = BTreeSet::new();
        for Leftover { creation, .. } in leftovers {
            match creation {
                Creation::Service(id) => self.freeze_service(id, case.number),
                Creation::JoinToken(id) => drop(self.revoke_token(stamp, id)),
                Creation::AcmeKey(id) => acme_keys.extend([id]),
                Creation::Delegation(..) | Creation::Schedule(_) => {}
            }
        }
        self.block_acme_keys(KeyBlock::Revoked, |key| acme_keys.contains(&key.id));
    }

    /// Undoes the freezes of a case that has been removed.
    pub(super) fn thaw(&mut self, case: &Case) {
        let mut leftovers = self.case_leftovers(case);
        leftovers.retain(|leftover| !self.is_listed_elsewhere(case, &leftover.key));
        self.set_credentials_frozen(&leftovers, false);
        self.thaw_services(case.number);
    }

    pub(super) fn thaw_services(&mut self, case: u64) {
        for id in self.exposure.frozen.clone().keys() {
            self.thaw_service(*id, case);
        }
    }

    fn is_listed_elsewhere(&self, case: &Case, key: &str) -> bool {
        let others = self.exposure.open_cases().filter(|other| other.number != case.number);
        others.filter_map(|other| other.items.get(key)).any(|item| !item.state.is_closed())
    }

    fn set_credentials_frozen(&mut self, leftovers: &[Leftover], is_frozen: bool) {
        let mut next = Policy::clone(&self.policy);
        for leftover in leftovers {
            if let Creation::Delegation(name, delegation) = &leftover.creation
                && let Delegation::Credential(Credential::Token(_) | Credential::Invitation(_)) =
                    delegation
                && let Some(author) = self.policy.author_of(name, delegation)
            {
                let author = Author { is_frozen, ..author.clone() };
                next.put_author(name.clone(), delegation.clone(), author);
                next.set_index(self.index);
            }
        }
        self.set_policy(next);
    }

    fn freeze_service(&mut self, id: ServiceId, case: u64) {
        let Some(service) = self.services.get(id.object()) else { return };
        let grants = service.spec.task.grants.iter().filter(|grant| grant.class.is_secret());
        let versions = grants.filter_map(|grant| {
            Some(((grant.object, grant.version.clone()), self.version_of(grant)?))
        });
        let new = Arc::new(Freeze { cases: BTreeSet::new(), versions: versions.collect() });
        self.track_service(id, |state| {
            Arc::make_mut(state.exposure.frozen.entry(id).or_insert(new)).cases.insert(case)
        });
        self.workload_index = self.index;
    }

    fn thaw_service(&mut self, id: ServiceId, case: u64) {
        let Some(freeze) = self.exposure.frozen.get_mut(&id).map(Arc::make_mut) else { return };
        freeze.cases.remove(&case);
        if freeze.cases.is_empty() {
            self.track_service(id, |state| state.exposure.frozen.remove(&id));
            self.workload_index = self.index;
        }
    }

    pub(super) fn find_creation(&self, case: u64, key: &str) -> Option<Creation> {
        let subject = &self.exposure.cases.get(&case)?.subject;
        let mut leftovers = self.leftovers_under_any_name(subject, self.clock).into_iter();
        leftovers.find(|leftover| leftover.key == key).map(|leftover| leftover.creation)
    }

    /// Returns the action that would create the same thing as an adoption. The adopter needs its
    /// permissions, and takes the same place as its author.
    pub(in crate::state) fn recreation(&self, case: u64, key: &str) -> Option<Action> {
        Some(match self.find_creation(case, key)? {
            Creation::Service(id) => {
                let spec = self.services.get(id.object())?.spec.clone();
                Action::Service(ServiceAction::Create(id, Box::new(spec)))
            }
            Creation::Schedule(id) => {
                Action::Secret(SecretAction::Rotation(Box::new(self.rescheduling(id)?)))
            }
            Creation::Delegation(identity, delegation) => {
                let until = self.policy.delegation_expiry(&identity, &delegation)?;
                let Delegation::Binding(role, names) = delegation else { return None };
                Action::Access(PolicyChange::Grant(Binding { identity, role, names, until }))
            }
            Creation::JoinToken(_) | Creation::AcmeKey(_) => return None,
        })
    }

    pub(super) fn permissions_to_adopt(
        &self,
        case: u64,
        key: &str,
        now: Timestamp,
    ) -> Vec<RequiredPermission> {
        self.recreation(case, key).map_or_else(
            || vec![RequiredPermission::on_all(Verb::Write, Kind::Access)],
            |action| self.required_permissions(&action, now),
        )
    }

    /// Rejects the adoption of a service whose tasks run something other than what was reviewed.
    fn require_one_spec(&self, service: &Service) -> Result<(), Refusal> {
        let has_older_task = self.tasks.of_service(service.id).any(|task| {
            task.spec_index != service.spec_index
                && task.desired == TaskState::Running
                && !task.status.state.has_ended()
        });
        if !has_older_task || service.spec.is_volume() {
            return Ok(());
        }
        let name = &service.spec.name;
        Err(invalid(format!(
            "tasks of {name} still run an earlier version of the service. Replace them first: coffer service update --force --update-delay 0s {name}"
        )))
    }

    fn rescheduling(&self, id: ObjectId) -> Option<RotationAction> {
        let schedule = self.secrets().get(id)?.rotation()?.schedule.clone();
        Some(RotationAction::Change(id, RotationChange::Set(schedule)))
    }

    /// Replaces a case's subject with the caller among the authors of the creation that `key`
    /// identifies.
    pub(super) fn adopt(
        &mut self,
        stamp: &mut Stamp,
        case: &Case,
        key: &str,
    ) -> Result<(), Refusal> {
        let names = self.names_of(&case.subject);
        let Some(creation) = self.find_creation(case.number, key) else {
            let text =
                "only something that the subject created, and that still exists, can be adopted";
            return Err(invalid(text));
        };

        // The subject may once have given the caller some access. It must not become an author
        // again as the caller's sponsor.
        if let Some(caller) = &mut stamp.caller {
            caller.sponsors =
                caller.sponsors.iter().filter(|name| !names.contains(*name)).cloned().collect();
        }

        match creation {
            Creation::Service(id) => self.adopt_service(stamp, id, case)?,
            Creation::Schedule(id) => {
                let action = self.rescheduling(id).expect("it was just found");
                self.act_on_rotation(stamp, action)?;
            }
            Creation::Delegation(name, delegation) => {
                self.adopt_delegation(stamp, &name, &delegation);
            }
            Creation::AcmeKey(id) => {
                let stored = self.acme.key(id).expect("it was just found");
                if !stored.is_authorized(&self.policy, stamp.at) {
                    return Err(invalid(format!(
                        "ACME key {id} depends on its creator's permissions. Create another, and \
                         run: coffer cert acme rm {id}"
                    )));
                }

                let mut adopted = ExternalKey { block: None, ..ExternalKey::clone(stored) };
                let authors = &mut adopted.origin.authors;
                authors.retain(|name| !names.contains(name));
                add_authors(authors, stamp.caller.iter().flat_map(Author::names));
                Arc::make_mut(&mut self.acme).put_key(adopted);
            }
            Creation::JoinToken(id) => {
                return Err(invalid(format!(
                    "a join token cannot be adopted. Run: coffer cluster join-token revoke {id}"
                )));
            }
        }
        Ok(())
    }

    fn adopt_service(
        &mut self,
        stamp: &mut Stamp,
        id: ServiceId,
        case: &Case,
    ) -> Result<(), Refusal> {
        let mut service = self.service_at_version(id, None)?;
        self.require_one_spec(&service)?;

        // The reviewer has not seen the spec that a rollback would restore.
        service.previous = None;
        for name in self.names_of(&case.subject) {
            // End the link before the new versions arrive, which have the same timestamp.
            self.close_link(&author_link(&name, &service), stamp.at.minus(1));
            service.authors.retain(|author| *author != name);
        }
        let spec = Box::new(service.spec.clone());
        self.put_service(stamp, EventAction::Update, service);
        self.thaw_service(id, case.number);

        if !spec.live_folders().is_empty() {
            // Add the secrets that it missed while it was frozen. If that fails, `status` says why.
            self.update_service(stamp, UpdateService { id, expected: None, spec }).ok();
        }
        Ok(())
    }

    fn adopt_delegation(&mut self, stamp: &Stamp, holder: &IdentityName, delegation: &Delegation) {
        let mut next = Policy::clone(&self.policy);
        next.set_author(holder, delegation.clone(), stamp.caller.as_ref());
        next.set_index(self.index);
        let links_in = |policy: &Policy| {
            let author = policy.author_of(holder, delegation);
            author.map_or_else(Vec::new, |author| delegation_links(holder, delegation, author))
        };
        // The caller vouches for it, so a gift leaves no trace.
        let remaining = links_in(&next);
        for link in links_in(&self.policy) {
            if matches!(link.1, Target::Gift(..)) && !remaining.contains(&link) {
                self.exposure.links.open.remove(&link);
            }
        }
        self.set_policy(next);
    }
}

/// Returns whether an author is a token's owner, and is known to have logged in another way.
fn used_other_credential(author: &Author, owner: &IdentityName, token: &str) -> bool {
    let Some(credential) = &author.credential else { return false };
    author.name == *owner && credential.to_string() != format!("token {token}")
}
