//! Which records somebody wants, and a bounded piece of the answer. A record is found by its terms.

use std::net::IpAddr;

use coffer_core::id::ObjectId;
use coffer_core::time::Timestamp;

use super::Record;

/// Stands for the opening of a file among the numbers of calls.
pub const OPEN_CALL: u16 = u16::MAX;

/// A record has to match all fields that are not empty, and any one value of each.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    pub since: Timestamp,
    pub until: Option<Timestamp>,
    /// Identities, names in certificates, `root`, user IDs, IP addresses, and IDs of services and tasks.
    pub who: Vec<String>,
    pub objects: Vec<ObjectId>,
    /// 0 stands for what the cluster did by itself.
    pub calls: Vec<u16>,
    pub is_refused: bool,
    /// The name or ID of an object whose removal is wanted.
    pub removed: Option<String>,
}

/// Where a page begins.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    /// The first number to look at.
    pub from: u64,
    pub is_backwards: bool,
    pub limit: usize,
}

/// Records that match, in the order of reading. It may be empty before the end: the work for one page is bounded.
#[derive(Debug)]
pub struct Page<T> {
    pub records: Vec<T>,
    /// The number to go on from. At the end it is past `last`, or before `first`.
    pub next: u64,
    pub first: u64,
    pub first_at: Timestamp,
    pub last: u64,
}

impl<T> Page<T> {
    /// Returns the page of a log without records.
    pub fn empty(span: Span) -> Self {
        Self::begin(span, (1, Timestamp::default()), 0)
    }

    /// One that has looked at nothing yet, of a log that holds these numbers.
    pub(super) fn begin(span: Span, (first, first_at): (u64, Timestamp), last: u64) -> Self {
        let next = if span.is_backwards {
            span.from.min(last)
        } else {
            span.from.clamp(first, first.max(last + 1))
        };
        Self { records: Vec::new(), next, first, first_at, last }
    }

    pub(super) fn is_at_end(&self) -> bool {
        !(self.first.max(1)..=self.last).contains(&self.next)
    }

    /// Has looked at this number.
    pub(super) fn pass(&mut self, span: Span, number: u64) {
        self.next =
            if span.is_backwards { number.saturating_sub(1) } else { number.saturating_add(1) };
    }
}

/// Something that a record can be found by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Term<'a> {
    Who(&'a str),
    User(u32),
    Address(IpAddr),
    Object(ObjectId),
    Call(u16),
    Refused,
    /// Each ID without a name is looked for, so this stands twice in a summary: next to no run is read in vain.
    Removed(&'a str, bool),
}

/// A filter, ready to be put to many records.
pub(super) struct Matcher<'a> {
    filter: &'a Filter,
    /// A record needs one term of each.
    pub clauses: Vec<Vec<Term<'a>>>,
}

impl<'a> Matcher<'a> {
    pub(super) fn of(filter: &'a Filter) -> Self {
        let who = filter.who.iter().flat_map(|who| {
            let user = if who == "root" { Some(0) } else { who.parse().ok() };
            [Some(Term::Who(who)), user.map(Term::User), who.parse().ok().map(Term::Address)]
        });
        let mut clauses: Vec<Vec<Term<'_>>> = vec![
            filter.objects.iter().copied().map(Term::Object).collect(),
            filter.removed.iter().map(|text| Term::Removed(text, false)).collect(),
            filter.removed.iter().map(|text| Term::Removed(text, true)).collect(),
            who.flatten().collect(),
            filter.calls.iter().copied().map(Term::Call).collect(),
            filter.is_refused.then_some(Term::Refused).into_iter().collect(),
        ];
        clauses.retain(|clause| !clause.is_empty());
        Self { filter, clauses }
    }

    /// Whether any time from one to another is wanted.
    pub(super) fn overlaps(&self, earliest: Timestamp, latest: Timestamp) -> bool {
        latest >= self.filter.since && self.filter.until.is_none_or(|until| earliest <= until)
    }

    pub(super) fn matches<'b>(
        &self,
        at: Timestamp,
        terms: impl Iterator<Item = Term<'b>> + Clone,
    ) -> bool {
        let is_met = |clause: &Vec<Term<'_>>| terms.clone().any(|term| clause.contains(&term));
        self.overlaps(at, at) && self.clauses.iter().all(is_met)
    }
}

impl Record {
    pub(super) fn terms(&self) -> impl Iterator<Item = Term<'_>> + Clone {
        let (actor, identity) = (&self.actor, self.attribution.identity.as_str());
        let own = [
            (!identity.is_empty()).then_some(Term::Who(identity)),
            actor.client.as_deref().map(|client| Term::Who(client.name())),
            (!self.has_no_caller()).then_some(Term::User(actor.uid)),
            actor.login_user.as_deref().map(Term::Who),
            actor.address.map(Term::Address),
            (actor.call != 0 || self.has_no_caller()).then_some(Term::Call(actor.call)),
            (self.outcome != 0).then_some(Term::Refused),
        ];
        let removed = self.removed.iter().flat_map(|one| [one.id.as_str(), one.name.as_str()]);
        let removed = removed.flat_map(|text| [false, true].map(|half| Term::Removed(text, half)));
        let objects = self.touched.iter().copied().map(Term::Object);
        objects.chain(own.into_iter().flatten()).chain(removed)
    }
}
