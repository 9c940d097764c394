//! Remembers when each party had access to what, as a graph whose edges have periods.
//!
//! Links that have ended are kept in one ledger per team. A full ledger merges its oldest links
//! into broader ones, so the history may include too much, but never too little.

use std::sync::Arc;

use imbl::OrdMap;

use super::Span;
use crate::access::{IdentityName, Names, Role};
use crate::id::{NodeId, ObjectId, ServiceId};
use crate::limits::{LEDGER_LINKS_MAX, LEDGER_MERGED_LINKS_MAX, LINK_SPANS_MAX};
use crate::secret::VersionRef;
use crate::time::Timestamp;

/// Someone or something that can obtain values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Party {
    /// The identities and nodes that a ledger no longer has room to name.
    Anyone,
    /// An identity or a group.
    Identity(IdentityName),
    /// An access token, by its ID.
    Token(Arc<str>),
    Node(NodeId),
    Workload(Arc<Workload>),
}

/// A service or a volume.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Workload {
    pub team: Names,
    /// `None` stands for all of the team's services and volumes.
    pub id: Option<ServiceId>,
    /// Its kind and name, as in `volume shop`.
    pub title: String,
}

/// The access that a link gives.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// Everything that a manager stores.
    Cluster,
    /// The secrets that match a pattern. The role is unknown if bindings were merged. A workload has
    /// such a link, without a role, to the secrets from which it takes variables.
    Names(Names, Option<Role>),
    /// A grant. The version is unknown if grants were merged.
    Secret(ObjectId, Option<VersionRef>),
    /// The access of a group, of a token's identity, or of a workload that is placed on a node.
    Through(Party),
    /// The access of a workload that the party changed, or of an identity that it gave a
    /// credential. This outlasts the access that was used to set it up.
    Created(Party),
    /// A binding, membership or reinstatement that the party gave to someone else. It counts only
    /// once it has ended, because until then a person can vouch for it by adopting it.
    Gift(IdentityName, Box<Self>),
}

pub type Link = (Party, Target);

/// The present and past links.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Links {
    /// The links that follow from the present state. Each ends when its access expires.
    pub open: OrdMap<Link, Span>,
    /// The pattern `*` has the links that belong to no team.
    pub ledgers: OrdMap<Names, Ledger>,
    /// Whether links have been merged since `drop_grants` last ran. Never set between log entries.
    pub(crate) needs_sweep: bool,
}

/// One team's past links, each with its periods in order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ledger {
    pub exact: OrdMap<Link, Vec<Span>>,
    pub merged: OrdMap<Link, Span>,
}

impl Party {
    /// Returns the party that stands for all of a team's services and volumes.
    pub(crate) fn pool(team: &Names) -> Self {
        Self::Workload(Arc::new(Workload { team: team.clone(), id: None, title: String::new() }))
    }

    pub(crate) fn workload(&self) -> Option<&Workload> {
        if let Self::Workload(workload) = self { Some(workload) } else { None }
    }

    fn widened(&self) -> Self {
        self.workload().map_or_else(|| self.clone(), |workload| Self::pool(&workload.team))
    }
}

impl Target {
    pub(crate) fn party(&self) -> Option<&Party> {
        if let Self::Through(party) | Self::Created(party) = self { Some(party) } else { None }
    }

    /// Returns the pattern of a binding.
    pub(crate) fn names(&self) -> Option<&Names> {
        match self {
            Self::Names(names, _) => Some(names),
            Self::Gift(_, target) => target.names(),
            Self::Cluster | Self::Secret(..) | Self::Through(_) | Self::Created(_) => None,
        }
    }

    fn widened(&self, team: &Names) -> Self {
        match self {
            Self::Names(names, _) if names.is_all() => self.clone(),
            Self::Names(names, _) if team.is_all() => Self::Names(names.top_level(), None),
            Self::Names(..) => Self::Names(team.clone(), None),
            // A pattern could include secrets of another team that this one was never granted.
            Self::Secret(id, _) => Self::Secret(*id, None),
            Self::Through(party) => Self::Through(party.widened()),
            Self::Created(party) => Self::Created(party.widened()),
            Self::Gift(holder, target) => {
                Self::Gift(holder.clone(), Box::new(target.widened(team)))
            }
            Self::Cluster => Self::Cluster,
        }
    }
}

impl Links {
    /// Returns the links of a party.
    pub(crate) fn of<'a>(&'a self, party: &'a Party) -> impl Iterator<Item = (&'a Link, Span)> {
        self.starting_at(party, move |other| other == party)
    }

    /// Returns the links of all services and volumes.
    pub(crate) fn of_workloads(&self) -> impl Iterator<Item = (&Link, Span)> {
        self.starting_at(&Party::Anyone, |_| true).filter(|(link, _)| link.0.workload().is_some())
    }

    /// Returns the links of `first` and of the parties that follow it, for as long as they match.
    pub(crate) fn starting_at<'a>(
        &'a self,
        first: &'a Party,
        matches: impl Fn(&Party) -> bool + Copy,
    ) -> impl Iterator<Item = (&'a Link, Span)> {
        let range = || (first.clone(), Target::Cluster)..;
        let single = move |links: &'a OrdMap<Link, Span>| {
            let links = links.range(range()).take_while(move |(link, _)| matches(&link.0));
            links.map(|(link, span)| (link, *span))
        };
        let exact = self.ledgers.values().flat_map(move |ledger| {
            let links = ledger.exact.range(range()).take_while(move |(link, _)| matches(&link.0));
            links.flat_map(|(link, spans)| spans.iter().rev().map(move |span| (link, *span)))
        });
        let merged = self.ledgers.values().flat_map(move |ledger| single(&ledger.merged));
        single(&self.open).chain(exact).chain(merged)
    }

    /// Begins a link, or changes when it will end.
    pub(crate) fn open(&mut self, link: Link, until: Timestamp, now: Timestamp) {
        let from = self.open.get(&link).map_or(now, |span| span.from);
        self.open.insert(link, Span::new(from, until));
    }

    /// Ends a link, and moves it to a team's ledger.
    pub(crate) fn close(&mut self, link: &Link, team: &Names, now: Timestamp) {
        let Some(span) = self.open.remove(link) else { return };
        let ledger = self.ledgers.entry(team.clone()).or_default();
        let spans = ledger.exact.entry(link.clone()).or_default();
        if spans.len() >= LINK_SPANS_MAX
            && let [oldest, next, ..] = spans.as_mut_slice()
        {
            *next = oldest.merge(*next);
            spans.remove(0);
        }
        spans.push(span.ended(now.max(span.from)));
        if ledger.exact.len() > LEDGER_LINKS_MAX {
            ledger.merge_oldest(team);
            self.needs_sweep = true;
        }
    }

    /// Drops the merged grants of secrets that have left no trace.
    pub(crate) fn drop_grants(&mut self, is_gone: impl Fn(ObjectId) -> bool) {
        for (team, ledger) in self.ledgers.clone() {
            let is_dead = |link: &&Link| matches!(link.1, Target::Secret(id, _) if is_gone(id));
            for link in ledger.merged.keys().filter(is_dead) {
                self.ledgers.entry(team.clone()).or_default().merged.remove(link);
            }
        }
        self.needs_sweep = false;
    }

    pub(crate) fn rewind(&mut self, now: Timestamp) {
        let rewind_all = |links: &OrdMap<Link, Span>| {
            links.iter().map(|(link, span)| (link.clone(), span.rewound(now))).collect()
        };
        self.open = rewind_all(&self.open);
        for (team, ledger) in self.ledgers.clone() {
            let exact = ledger.exact.into_iter().map(|(link, spans)| {
                (link, spans.iter().map(|span| span.rewound(now)).collect::<Vec<_>>())
            });
            let merged = rewind_all(&ledger.merged);
            self.ledgers.insert(team, Ledger { exact: exact.collect(), merged });
        }
    }
}

impl Ledger {
    /// Makes room in two stages. First, the oldest exact links are widened and merged. Then, if
    /// there are too many merged links, the oldest of those are attributed to `Party::Anyone`.
    fn merge_oldest(&mut self, team: &Names) {
        let exact = self.exact.iter().filter_map(|(link, spans)| Some((spans.last()?.until, link)));
        for link in oldest_quarter(exact, LEDGER_LINKS_MAX) {
            let (party, target) = &link;
            for span in self.exact.remove(&link).unwrap_or_default() {
                self.add_merged((party.widened(), target.widened(team)), span);
            }
        }

        // Skip the links of workloads. They are grants, which the number of secrets already bounds.
        let named = self.merged.iter().filter(|((party, _), _)| party.workload().is_none());
        let merged = named.map(|(link, span)| (span.until, link));
        for link in oldest_quarter(merged, LEDGER_MERGED_LINKS_MAX) {
            let Some(span) = self.merged.remove(&link) else { continue };
            let (party, target) = link;

            // A token's link can simply be dropped: a report on a forgotten token fails, rather
            // than showing too little.
            if matches!(party, Party::Token(_)) {
                continue;
            }

            let widened = match target.names() {
                _ if team.is_all() => Target::Cluster,
                Some(names) => Target::Names(names.clone(), None),
                None => target,
            };
            self.add_merged((Party::Anyone, widened), span);
        }
    }

    fn add_merged(&mut self, link: Link, span: Span) {
        let merged = self.merged.entry(link).or_insert(span);
        *merged = Span { is_merged: true, ..merged.merge(span) };
    }
}

/// Returns the links that ended first, if there are more than `max`.
fn oldest_quarter<'a>(ends: impl Iterator<Item = (Timestamp, &'a Link)>, max: usize) -> Vec<Link> {
    let mut ends: Vec<_> = ends.collect();
    if ends.len() <= max {
        return Vec::new();
    }
    ends.sort_by_key(|(until, _)| *until);
    ends.into_iter().take(max / 4).map(|(_, link)| link.clone()).collect()
}
