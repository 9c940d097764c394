//! Exports the policy as a file, and plans the changes that make the policy match a file. Planning
//! has no side effects. The resulting batch is authorized and applied like any other command.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use crate::access::{
    AccessRefusal, Batch, Binding, Declaration, FOREVER, Fact, Identity, IdentityChange,
    IdentityName, Issuer, IssuerFact, Kind, Login, Names, Permissions, Policy, PolicyChange,
    PolicyFile, RefusalKind, RequiredPermission, UserLine, Verb,
};
use crate::id::{NodeId, ObjectId};
use crate::limits::{PLAN_BYTES_MAX, PLAN_CHANGES_MAX, TASK_USERS_FIRST};
use crate::node::Role;
use crate::state::command::{Actor, Refusal};
use crate::state::{Effects, State};
use crate::time::Timestamp;

/// The maximum number of warnings about individual lines of the file that a plan includes.
const LINE_NOTES_MAX: usize = 20;
/// The maximum number of bindings listed in one warning.
const ROLES_NAMED: usize = 3;

/// The contents of a policy file.
#[derive(Debug)]
pub struct ExportedPolicy {
    /// The names that the file covers, or none if it covers the whole cluster.
    pub scope: Vec<Names>,
    /// The facts, in sorted order.
    pub lines: Vec<String>,
}

/// The changes that applying a file would make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The changes to display, one for each step of the batch.
    pub changes: Vec<FactChange>,
    pub batch: Batch,
    pub effects: Effects,
    /// Additional warnings for the user.
    pub notes: Vec<String>,
    /// The reason that the caller may not apply the plan, if any.
    pub refusal: Option<AccessRefusal>,
}

/// A change to one line of the policy: a fact is added, removed or given a different expiry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FactChange {
    /// The old fact, formatted as a line of the file. Either `before` or `after` may be `None`.
    pub before: Option<String>,
    pub after: Option<String>,
    /// The fact's line number in the file.
    pub line: Option<usize>,
    /// Whether the change removes the fact or makes it expire sooner.
    pub reduces_access: bool,
}

/// A fact that differs between the cluster and the file.
struct Difference {
    fact: Fact,
    /// Its expiry in the cluster, or `None` if the file adds it.
    before: Option<Timestamp>,
    /// Its declaration in the file, or `None` if the file removes it.
    declaration: Option<Declaration>,
}

impl State {
    /// Exports the policy within a scope. An empty scope selects everything that the caller can
    /// see.
    pub fn export_policy(
        &self,
        permissions: &Permissions,
        mut scope: Vec<Names>,
        now: Timestamp,
    ) -> Result<ExportedPolicy, AccessRefusal> {
        if scope.is_empty() && !permissions.may(Verb::See, Kind::Access, "*") {
            scope = permissions.visible_patterns(Kind::Access);
        }

        let mut facts = self.facts(permissions, &scope, now)?;
        // Someone who logs in through a provider needs a line only to carry settings or access.
        self.omit_oidc_identities(&mut facts, |identity| {
            let mut bindings = self.policy.bindings_of(identity.name.as_str()).iter();
            identity.until != FOREVER
                || !identity.groups.is_empty()
                || bindings.any(|binding| now < binding.until)
        });
        // Built-in issuers exist without being declared.
        facts.retain(|fact, _| !fact.issuer().is_some_and(is_preset));

        // The lines that list a group's members already declare the group.
        for group in self.policy.identities().flat_map(|identity| &identity.groups) {
            facts.remove(&Fact::Group(group.clone()));
        }

        let mut lines = Vec::new();
        for (fact, until) in &facts {
            lines.push(match fact.issuer() {
                Some(issuer) => issuer.to_line(),
                None => self.format_fact(fact, *until),
            });
        }
        lines.sort();
        Ok(ExportedPolicy { scope, lines })
    }

    /// Plans the changes that make the policy match a file. New identities get their IDs from
    /// `new_id`.
    pub fn plan_policy(
        &self,
        file: &PolicyFile,
        actor: Option<&Actor>,
        now: Timestamp,
        mut new_id: impl FnMut() -> ObjectId,
    ) -> Result<Plan, AccessRefusal> {
        let permissions = self.permissions(actor, now);
        let mut notes = Vec::new();
        let differences = self.differences(file, &permissions, now, &mut notes)?;

        // Try the steps on a copy. A missing permission does not end the plan, so that the caller
        // can still review it.
        let mut next = Policy::clone(&self.policy);
        let mut refusal = None;
        let mut changes = Vec::new();
        let mut steps = Vec::new();
        for difference in &differences {
            let change = self.to_fact_change(difference);
            let fact = difference.fact.clone();
            let step = match difference.declaration {
                Some(declaration) => step_to_declare(fact, declaration.until, new_id()),
                None => step_to_remove(fact, new_id()),
            };

            // The plan reports only the first missing permission.
            if refusal.is_none() {
                let needs = next.permissions_for_batch_step(&step, now);
                let denial = needs.iter().find_map(|need| permissions.require(need).err());
                refusal = denial.map(|denial| change.with_location(denial));
            }
            next.apply_in_batch(&step, now).map_err(|error| change.with_location(error))?;

            // Only someone who may apply the change learns whether an issuer's client secret
            // exists.
            if refusal.is_none() {
                self.require_client_secrets(&step).map_err(|error| change.with_location(error))?;
            }

            changes.push(change);
            steps.push(step);
        }

        // With the policy's index, the batch is refused if the policy changes before it is applied.
        let batch = Batch { index: self.policy.index(), steps };
        if batch.to_string().len() > PLAN_BYTES_MAX {
            return Err(too_large(changes.len()));
        }

        let names: BTreeSet<_> = holder_names(&self.policy).chain(holder_names(&next)).collect();
        let effects = self.effects(&next, &names, &permissions, now);

        for difference in &differences {
            notes.extend(self.login_warning(difference, &next, now));
        }

        // Warn callers who are about to lock themselves out.
        let after = Self { policy: Arc::new(next), ..self.clone() };
        if manages_access(&permissions) && !manages_access(&after.permissions(actor, now)) {
            let note = "After this you can no longer change access: only another admin, or root \
                on a manager, can undo it.";
            notes.push(note.to_owned());
        }

        Ok(Plan { changes, batch, effects, notes, refusal })
    }

    /// Builds the login for a local user on a manager. The host is resolved to its ID now, because
    /// a node chooses its own name but not its ID.
    pub fn user_login(&self, host: &str, uid: u32) -> Result<Login, Refusal> {
        let invalid = |text: String| Err(RefusalKind::Invalid.with_message(text).into());
        if uid == 0 || uid >= TASK_USERS_FIRST {
            return invalid(format!(
                "user {uid} is root or is reserved for tasks, so it cannot be an identity"
            ));
        }
        match self.find_node(host)? {
            node if node.role == Role::Manager => Ok(Login::User(node.id, uid)),
            _ => invalid(format!("{host} is a worker: only a manager's users can be identities")),
        }
    }

    /// Compares the file with the policy, and adds any warnings to `notes`. Removals come first, so
    /// that a name or key is freed before it is reused.
    fn differences(
        &self,
        file: &PolicyFile,
        permissions: &Permissions,
        now: Timestamp,
        notes: &mut Vec<String>,
    ) -> Result<Vec<Difference>, AccessRefusal> {
        let mut present = self.facts(permissions, &file.scope, now)?;
        let mut desired = file.facts.clone();
        if desired.is_empty() && file.scope.is_empty() && !present.is_empty() {
            let text = "the file has no facts, so it would remove every identity, group and \
                binding. Start from the output of: coffer access export";
            return Err(RefusalKind::Invalid.with_message(text));
        }

        // A file need not list the people who log in through a provider, so do not remove them.
        self.omit_oidc_identities(&mut present, |identity| {
            desired.contains_key(&Fact::Identity(identity.name.clone()))
        });
        for user in &file.users {
            let fact = self.resolve_user_line(user, &present)?;
            desired.insert(fact, Declaration { line: user.line, until: FOREVER });
        }

        omit_kept_issuers(&mut present, &desired);

        // Whatever remains in `present` after this loop is missing from the file.
        let mut additions = Vec::new();
        for (fact, declaration) in desired {
            // Times in a file have a resolution of one second.
            if present.get(&fact).is_some_and(|until| until.secs() == declaration.until.secs()) {
                present.remove(&fact);
            } else if declaration.until <= now && matches!(fact, Fact::Grant(..)) {
                let line = declaration.line;
                notes.push(format!("The grant on line {line} has expired and can be deleted."));
            } else {
                let before = present.remove(&fact);
                additions.push(Difference { fact, before, declaration: Some(declaration) });
            }
        }

        // Limit only the notes about expired grants. Every warning about revoked tokens is shown.
        notes.truncate(LINE_NOTES_MAX);
        notes.extend(present.keys().filter_map(|fact| self.token_warning(fact)));

        // Reverse the order, so that a fact is removed before those that it depends on.
        let removals = present.into_iter().rev().map(|(fact, until)| Difference {
            fact,
            before: Some(until),
            declaration: None,
        });
        let differences: Vec<_> = removals.chain(additions).collect();
        if differences.len() > PLAN_CHANGES_MAX {
            return Err(too_large(differences.len()));
        }
        Ok(differences)
    }

    /// Removes the identities that only log in through an OIDC provider from `facts`, so that the
    /// plan does not delete them. They are created automatically, so no file can list them all.
    fn omit_oidc_identities(
        &self,
        facts: &mut BTreeMap<Fact, Timestamp>,
        is_named: impl Fn(&Identity) -> bool,
    ) {
        let is_by_provider =
            |login: &Login| login.issuer().is_some_and(|issuer| self.policy.is_for_people(issuer));
        let people = self.policy.identities().filter(|identity| {
            identity.logins.iter().any(is_by_provider)
                && (identity.is_suspended || identity.logins.iter().all(is_by_provider))
        });
        for person in people.filter(|identity| !is_named(identity)) {
            facts.remove(&Fact::Identity(person.name.clone()));
            for login in &person.logins {
                facts.remove(&Fact::Login(person.name.clone(), login.clone()));
            }
        }
    }

    /// Returns a warning for a login that is added to an existing identity, or for an issuer that
    /// changes while it is in use. No permissions change, but others may gain all of them.
    fn login_warning(&self, diff: &Difference, next: &Policy, now: Timestamp) -> Option<String> {
        // A removal has no declaration, and lets no one new log in.
        let line = diff.declaration?.line;

        if let Some(Issuer { name, .. }) = diff.fact.issuer() {
            let users = self.policy.names_of_issuer(name).len();
            if users == 0 {
                return None;
            }
            return Some(format!(
                "Line {line} changes who can log in through {name}, which {users} identities or \
                 groups use."
            ));
        }

        let Fact::Login(name, _) = &diff.fact else { return None };
        // A new identity has no access yet that a login could take over.
        self.policy.identity(name.as_str())?;

        let permissions = next.permissions_of_name(name, now);
        let mut roles: Vec<_> = permissions
            .bindings()
            .map(|binding| format!("{} over {}", binding.role, binding.names))
            .collect();
        if roles.len() > ROLES_NAMED {
            let omitted = roles.split_off(ROLES_NAMED).len();
            roles.push(format!("and {omitted} more"));
        }
        let summary = if roles.is_empty() { "no role yet".to_owned() } else { roles.join(", ") };
        Some(format!("Anyone with the login on line {line} can act as {name}: {summary}."))
    }

    /// Warns that removing an identity also revokes its tokens, which do not appear in the file.
    fn token_warning(&self, removed: &Fact) -> Option<String> {
        let Fact::Identity(name) = removed else { return None };
        let tokens = self.policy.identity(name.as_str())?.tokens.iter();
        let ids = tokens.map(|token| token.digest.to_string()).collect::<Vec<_>>().join(", ");
        (!ids.is_empty()).then(|| format!("Removing {name} also permanently revokes its tokens: {ids}. To keep them, add: identity {name}"))
    }

    /// Resolves a `user` login line. An existing login is accepted even if its node is no longer a
    /// manager.
    fn resolve_user_line(
        &self,
        user: &UserLine,
        present: &BTreeMap<Fact, Timestamp>,
    ) -> Result<Fact, AccessRefusal> {
        let UserLine { line, name, host, uid } = user;
        let node = NodeId::parse(host).ok().or_else(|| Some(self.find_node(host).ok()?.id));
        let Some(node) = node else {
            return Err(error_at_line(
                *line,
                "the host does not match exactly one node in this cluster. See: coffer node ls",
            ));
        };
        let fact = Fact::Login(name.clone(), Login::User(node, *uid));
        if !present.contains_key(&fact) {
            self.user_login(host, *uid).map_err(|refusal| error_at_line(*line, refusal))?;
        }
        Ok(fact)
    }

    /// Returns the current policy within a scope as a set of facts, each with its expiry. An empty
    /// scope stands for the whole cluster.
    fn facts(
        &self,
        permissions: &Permissions,
        scope: &[Names],
        now: Timestamp,
    ) -> Result<BTreeMap<Fact, Timestamp>, AccessRefusal> {
        for names in scope {
            let need = RequiredPermission::new(Verb::See, Kind::Access, names.as_str());
            permissions.require(&need)?;
        }

        let mut facts = BTreeMap::new();
        for Binding { identity, role, names, until } in self.policy.bindings() {
            let is_in_scope =
                scope.is_empty() || scope.iter().any(|outer| outer.covers(names.as_str()));
            if is_in_scope && now < *until {
                facts.insert(Fact::Grant(identity.clone(), *role, names.clone()), *until);
            }
        }
        // A file with a scope has only bindings. Everything else belongs to the whole cluster.
        if !scope.is_empty() {
            return Ok(facts);
        }

        let purpose = "use a file without a scope, which covers the whole cluster. \
            Add a line such as: scope shop-*";
        let need = RequiredPermission::on_all(Verb::See, Kind::Access).with_action(purpose);
        permissions.require(&need)?;

        let issuers = self.policy.issuers().cloned().map(IssuerFact);
        facts.extend(issuers.map(|issuer| (Fact::Issuer(issuer), FOREVER)));
        facts.extend(self.policy.groups().map(|name| (Fact::Group(name.clone()), FOREVER)));

        for identity in self.policy.identities() {
            let name = &identity.name;
            facts.insert(Fact::Identity(name.clone()), identity.until);
            for group in &identity.groups {
                facts.insert(Fact::Member { group: group.clone(), member: name.clone() }, FOREVER);
            }
            for login in &identity.logins {
                facts.insert(Fact::Login(name.clone(), login.clone()), FOREVER);
            }
        }

        Ok(facts)
    }

    fn to_fact_change(&self, Difference { fact, before, declaration }: &Difference) -> FactChange {
        let replaced = fact.issuer().and_then(|issuer| self.policy.issuer(&issuer.name));
        FactChange {
            before: (replaced.map(ToString::to_string))
                .or_else(|| before.map(|until| self.format_fact(fact, until))),
            after: declaration.map(|declaration| self.format_fact(fact, declaration.until)),
            line: declaration.map(|declaration| declaration.line),
            reduces_access: declaration.map(|declaration| declaration.until) < *before,
        }
    }

    fn format_fact(&self, fact: &Fact, until: Timestamp) -> String {
        let line = match fact {
            Fact::Issuer(IssuerFact(issuer)) => issuer.to_string(),
            Fact::Identity(name) => format!("identity {name}"),
            Fact::Group(name) => format!("group {name}"),
            Fact::Member { group, member } => format!("group {group} {member}"),
            Fact::Login(name, Login::SshKey(key)) => format!("login {name} ssh {key}"),
            Fact::Login(name, Login::User(node, uid)) => {
                format!("login {name} user {}:{uid}", self.host_reference(*node))
            }
            Fact::Login(name, Login::Jwt(login)) => format!("login {name} {login}"),
            Fact::Grant(identity, role, names) => {
                format!("grant {identity} {role} {}", names.to_quoted_word())
            }
        };
        if until == FOREVER { line } else { format!("{line} until {}", until.to_second()) }
    }

    /// Returns the node's hostname if it is a single plain word that resolves back to the node, or
    /// else its ID.
    fn host_reference(&self, id: NodeId) -> String {
        let is_unambiguous = |host: &String| {
            host.bytes().all(|byte| byte.is_ascii_graphic())
                && NodeId::parse(host).is_err()
                && self.find_node(host).is_ok_and(|node| node.id == id)
        };
        self.node(id)
            .map(|node| node.hostname.clone())
            .filter(is_unambiguous)
            .unwrap_or_else(|| id.to_string())
    }
}

impl FactChange {
    fn with_location(&self, refusal: AccessRefusal) -> AccessRefusal {
        let text = refusal.text;
        let before = self.before.as_deref().unwrap_or_default();
        let location =
            self.line.map_or_else(|| format!("removing '{before}'"), |line| format!("line {line}"));
        refusal.kind.with_message(format!("{location}: {text}"))
    }
}

/// Leaves out of `present` the issuers that must not be planned as removals: a built-in one, and
/// one that the file declares with other settings. The latter may be in use, so it is replaced in
/// one step.
fn omit_kept_issuers(
    present: &mut BTreeMap<Fact, Timestamp>,
    desired: &BTreeMap<Fact, Declaration>,
) {
    let declared: BTreeSet<_> =
        desired.keys().filter_map(Fact::issuer).map(|issuer| &issuer.name).collect();
    present.retain(|fact, _| {
        let Some(issuer) = fact.issuer() else { return true };
        let is_kept = declared.contains(&issuer.name) || is_preset(issuer);
        !is_kept || desired.contains_key(fact)
    });
}

/// Returns the step that adds a fact or changes its expiry. `new_id` is used if the step creates an
/// identity.
fn step_to_declare(fact: Fact, until: Timestamp, new_id: ObjectId) -> PolicyChange {
    match fact {
        Fact::Issuer(IssuerFact(issuer)) => PolicyChange::SetIssuer(issuer),
        Fact::Grant(identity, role, names) => {
            PolicyChange::Grant(Binding { identity, role, names, until })
        }
        Fact::Group(name) => PolicyChange::Group { name, add: Vec::new(), remove: Vec::new() },
        Fact::Member { group, member } => {
            PolicyChange::Group { name: group, add: vec![member], remove: Vec::new() }
        }
        Fact::Identity(name) => {
            let change = IdentityChange { until: Some(until), ..IdentityChange::new(name, new_id) };
            PolicyChange::Identity(Box::new(change))
        }
        Fact::Login(name, login) => {
            let unchanged = IdentityChange::new(name, new_id);
            PolicyChange::Identity(Box::new(IdentityChange { add_login: Some(login), ..unchanged }))
        }
    }
}

fn step_to_remove(fact: Fact, new_id: ObjectId) -> PolicyChange {
    match fact {
        Fact::Issuer(IssuerFact(issuer)) => {
            PolicyChange::RemoveIssuer { name: issuer.name.clone(), force: false }
        }
        Fact::Grant(identity, role, names) => {
            PolicyChange::Revoke(Binding { identity, role, names, until: FOREVER })
        }
        Fact::Identity(name) | Fact::Group(name) => PolicyChange::Remove(name),
        Fact::Member { group, member } => {
            PolicyChange::Group { name: group, add: Vec::new(), remove: vec![member] }
        }
        Fact::Login(name, login) => {
            let mut change = IdentityChange::new(name, new_id);
            change.remove_login = Some(login);
            PolicyChange::Identity(Box::new(change))
        }
    }
}

/// Returns the identities, and the groups whose members the policy does not list.
fn holder_names(policy: &Policy) -> impl Iterator<Item = IdentityName> {
    let identities = policy.identities().map(|identity| &identity.name);
    identities.chain(policy.provider_groups()).cloned().chain(IdentityName::built_in())
}

fn manages_access(permissions: &Permissions) -> bool {
    permissions.binding_for_some(Verb::Write, Kind::Access).is_some()
}

/// Returns whether an issuer is built in and unchanged, so that no file needs to declare it.
fn is_preset(issuer: &Issuer) -> bool {
    Issuer::preset(&issuer.name).as_ref() == Some(issuer)
}

fn error_at_line(line: usize, text: impl Display) -> AccessRefusal {
    RefusalKind::Invalid.with_message(format!("line {line}: {text}"))
}

fn too_large(count: usize) -> AccessRefusal {
    RefusalKind::Invalid.with_message(format!(
        "this file makes {count} changes, but one apply is limited to {PLAN_CHANGES_MAX} changes and {PLAN_BYTES_MAX} bytes so that it fits in the audit log: apply the changes in several steps"
    ))
}
