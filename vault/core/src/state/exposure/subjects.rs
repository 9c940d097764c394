//! Finds the subject or case that a person names, even if it has been removed.

use std::collections::BTreeSet;

use super::Report;
use crate::access::{IdentityName, Kind, Permissions, RefusalKind, TokenDigest, Verb};
use crate::exposure::{Party, Subject};
use crate::id::NodeId;
use crate::secret::{Class, VersionRef};
use crate::state::command::Refusal;
use crate::state::{State, invalid, no_version};
use crate::time::Timestamp;
use crate::workload::Owner;

/// The number of subjects that the error for an ambiguous name lists.
const CHOICES_NAMED: usize = 5;

impl Permissions {
    /// Returns the report on `case:NUMBER`, or on a subject. It is not filtered for the caller yet.
    pub fn find_report(
        &self,
        state: &State,
        reference: &str,
        since: Option<Timestamp>,
        now: Timestamp,
    ) -> Result<Report, Refusal> {
        let Some(number) = reference.strip_prefix("case:") else {
            return Ok(state.exposure_report(&self.find_subject(state, reference)?, since, now));
        };
        if since.is_some() {
            return Err(invalid(
                "a case has its own start: leave out --since, or name its subject",
            ));
        }
        let case = number.parse::<u64>().ok().and_then(|number| state.exposure.cases.get(&number));
        let missing =
            || RefusalKind::NotFound.with_message("there is no such case. See: coffer exposure ls");
        Ok(state.case_report(case.filter(|case| self.may_see_case(case)).ok_or_else(missing)?, now))
    }

    /// Finds `SECRET@VERSION`, or an identity, token or node. A prefix such as `node:` says which.
    pub fn find_subject(&self, state: &State, reference: &str) -> Result<Subject, Refusal> {
        if let Some((name, version)) = reference.rsplit_once('@') {
            return self.find_version(state, name, version);
        }

        let mut found = self.matching_subjects(state, reference);
        if found.len() > 1 {
            let named = found.iter().take(CHOICES_NAMED);
            let choices: Vec<_> = named.map(|subject| state.describe_choice(subject)).collect();
            let text = format!("this name is ambiguous. Use one of: {}", choices.join(", "));
            return Err(invalid(text));
        }
        if let Some(subject) = found.pop_first() {
            return Ok(subject);
        }

        // Without this permission, identities and tokens were not searched. Report the missing
        // permission, because "not found" could be untrue.
        self.require_some(Verb::See, Kind::Access)?;

        let hint = state.exposure.gap.as_ref().map_or_default(|gap| {
            let gap = gap.describe();
            format!(". Note that {gap}. For an identity from that time, write identity:NAME")
        });
        let text = format!(
            "no identity, token or node with this name exists or is known to have had access. For \
             a leaked value, write SECRET@current or SECRET@VERSION{hint}"
        );
        Err(RefusalKind::NotFound.with_message(text).into())
    }

    /// Returns the visible identities, tokens and nodes that a reference could mean.
    fn matching_subjects(&self, state: &State, reference: &str) -> BTreeSet<Subject> {
        let (kind, name) = match reference.split_once(':') {
            Some((kind @ ("identity" | "token" | "node"), name)) => (Some(kind), name),
            Some(_) | None => (None, reference),
        };
        let may_see_identities = self.require_some(Verb::See, Kind::Access).is_ok();
        let mut found = BTreeSet::new();

        if may_see_identities && matches!(kind, None | Some("identity")) {
            // An identity that existed only between a backup and its restore has left no trace, so
            // after a restore, `identity:NAME` is accepted for any name.
            let accepts_unknown = kind.is_some() && state.exposure.gap.is_some();
            let parsed = IdentityName::parse(name).ok();
            let identity = parsed.filter(|identity| accepts_unknown || state.remembers(identity));
            found.extend(identity.map(Subject::Identity));
        }

        if may_see_identities && matches!(kind, None | Some("token")) {
            let owner = state.token_identity(name);
            found.extend(owner.map(|owner| Subject::Token(name.into(), owner)));
        }

        if self.may(Verb::See, Kind::Node, "") && matches!(kind, None | Some("node")) {
            // A node chooses its hostname, so `node:ID` must not match one that imitates the ID.
            let exact_id = kind.and_then(|_| NodeId::parse(name).ok());
            let ids =
                state.nodes_matching(name).filter(|id| exact_id.is_none_or(|exact| exact == *id));
            found.extend(ids.map(Subject::Node));
        }
        found
    }

    fn find_version(&self, state: &State, name: &str, version: &str) -> Result<Subject, Refusal> {
        let secret = self.find_secret(state, Class::Secret, name)?;
        let number = version.trim_start_matches('v').parse().map(VersionRef::Number);
        let version = number.or_else(|_| VersionRef::parse(version));
        let version = version.map_err(|error| invalid(error.to_string()))?;
        if let VersionRef::Number(number) = version
            && state.exposure.case_of(&Subject::Version(secret.id, number)).is_some()
        {
            return Ok(Subject::Version(secret.id, number));
        }
        let found =
            secret.resolve(&version).ok_or_else(|| no_version(Class::Secret, secret, &version))?;
        Ok(Subject::Version(secret.id, found.number))
    }
}

impl State {
    pub(super) fn subject_title(&self, subject: &Subject) -> String {
        match subject {
            Subject::Identity(name) => name.to_string(),
            Subject::Token(id, _) => format!("token:{id}"),
            Subject::Node(id) => match self.exposure.removed_nodes.get(id) {
                Some(removed) => format!("node:{}", removed.hostname),
                None => format!("node:{}", self.node_name(*id)),
            },
            Subject::Version(id, number) => {
                let name =
                    self.secrets().get(*id).map_or(id.as_str(), |secret| secret.name.as_str());
                format!("{name}@{number}")
            }
        }
    }

    /// Returns the identities that a subject has acted as.
    pub fn names_of(&self, subject: &Subject) -> BTreeSet<IdentityName> {
        match subject {
            Subject::Identity(name) => self.policy.aliases(name),
            Subject::Token(_, owner) => BTreeSet::from([owner.clone()]),
            Subject::Node(_) | Subject::Version(..) => BTreeSet::new(),
        }
    }

    /// Returns whether one of a subject's credentials still works.
    pub fn has_access(&self, subject: &Subject, now: Timestamp) -> bool {
        !self.cuts(subject, now).is_empty()
    }

    fn identity_cuts(&self, title: &IdentityName, now: Timestamp) -> Vec<String> {
        let mut cuts = Vec::new();
        for name in self.policy.aliases(title) {
            let identity = self.policy.identity(name.as_str());
            let remark = if name == *title { "" } else { " (who has shared a login)" };
            if identity.is_some_and(|identity| identity.is_active(now)) {
                cuts.push(format!("suspends {name}{remark}"));
            }
            if self.policy.unblocked_logins(&name).next().is_some() {
                cuts.push(format!("blocks the logins that {name} used to have"));
            }
        }
        cuts
    }

    /// Says what a case would do to each of a subject's working credentials, as in "suspends bob".
    pub fn cuts(&self, subject: &Subject, now: Timestamp) -> Vec<String> {
        let mut cuts = Vec::new();
        match subject {
            Subject::Identity(title) => cuts = self.identity_cuts(title, now),
            Subject::Token(id, owner) if self.token_digest(owner, id).is_some() => {
                cuts.push(format!("removes token {id}"));
            }
            Subject::Node(id) if self.is_member(*id) => {
                cuts.push(format!("removes {} from the cluster", self.subject_title(subject)));
            }
            Subject::Token(..) | Subject::Node(_) | Subject::Version(..) => {}
        }
        cuts
    }

    /// Returns whether a node can connect, now or after it has claimed its record.
    pub(in crate::state) fn is_member(&self, id: NodeId) -> bool {
        self.nodes.contains(&id) || self.restore.is_dormant(id)
    }

    pub(super) fn token_digest(&self, owner: &IdentityName, id: &str) -> Option<TokenDigest> {
        let tokens = &self.policy.identity(owner.as_str())?.tokens;
        tokens.iter().map(|token| token.digest).find(|digest| digest.to_string() == id)
    }

    /// Returns the current and removed nodes that have this name, or an ID that starts with it.
    fn nodes_matching(&self, name: &str) -> impl Iterator<Item = NodeId> {
        let current = self.nodes().map(move |node| (node.id, node.has_name(name)));
        let removed =
            self.exposure.removed_nodes.iter().map(move |(id, node)| (*id, node.hostname == name));
        current.chain(removed).filter_map(move |(id, has_name)| {
            let has_prefix = name.len() >= 8 && id.as_str().starts_with(name);
            (has_name || has_prefix).then_some(id)
        })
    }

    fn describe_choice(&self, subject: &Subject) -> String {
        match subject {
            Subject::Identity(name) => format!("identity:{name}"),
            Subject::Node(id) if self.nodes.contains(id) => format!("node:{id} (in the cluster)"),
            Subject::Node(id) => {
                let removed = self.exposure.removed_nodes.get(id).map(|node| node.at);
                format!("node:{id} (removed at {})", removed.unwrap_or_default().to_second())
            }
            Subject::Token(..) | Subject::Version(..) => self.subject_title(subject),
        }
    }

    fn remembers(&self, name: &IdentityName) -> bool {
        let owner = Owner::User(name.as_str()).to_string();
        self.policy.has_name(name)
            || self.policy.former_logins().any(|(_, former)| former.owners.contains(name))
            || self.exposure.links.of(&Party::Identity(name.clone())).next().is_some()
            || self.exposure.case_of(&Subject::Identity(name.clone())).is_some()
            || self.workload.records.after(None).any(|record| record.request.owner == owner)
            || !self.leftovers(name, self.clock).is_empty()
    }

    fn token_identity(&self, id: &str) -> Option<IdentityName> {
        let party = Party::Token(id.into());
        let ((_, target), _) = self.exposure.links.of(&party).next()?;
        if let Party::Identity(name) = target.party()? { Some(name.clone()) } else { None }
    }
}
