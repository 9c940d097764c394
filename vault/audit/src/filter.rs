//! Filters and pagination for audit queries. Records are matched by their search terms.

use std::net::IpAddr;

use coffer_core::id::ObjectId;
use coffer_core::time::Timestamp;
use coffer_core::workload::Owner;

use super::Record;

/// The pseudo call number that represents opening a file.
pub const OPEN_CALL: u16 = u16::MAX;

/// A query filter. A record must match at least one value in every non-empty field.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    pub since: Timestamp,
    pub until: Option<Timestamp>,
    /// The callers to match: identities, certificate names, `root`, user IDs, IP addresses, or
    /// service or task IDs.
    pub who: Vec<String>,
    pub objects: Vec<ObjectId>,
    /// The numbers of calls, and of actions that the cluster took on its own.
    pub calls: Vec<u16>,
    pub is_refused: bool,
    /// Matches the record of an object's removal, given the object's name or ID.
    pub removed: Option<String>,
}

/// The start, direction and size of a page.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    /// The first record number to examine.
    pub from: u64,
    pub is_backwards: bool,
    pub limit: usize,
}

/// A page of matching records, in the order they were read. The work per page is bounded, so a page
/// can be empty even if more matches follow.
#[derive(Debug)]
pub struct Page<T> {
    pub records: Vec<T>,
    /// The record number to continue from. At the end, it is after `last` or before `first`.
    pub next: u64,
    pub first: u64,
    pub first_at: Timestamp,
    pub last: u64,
}

impl<T> Page<T> {
    /// Returns a page for an empty log.
    pub fn empty(span: Span) -> Self {
        Self::begin(span, 1, Timestamp::default(), 0)
    }

    /// Starts an empty page for a log that holds records `first` to `last`.
    pub(super) fn begin(span: Span, first: u64, first_at: Timestamp, last: u64) -> Self {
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

    /// Advances the cursor past this record number.
    pub(super) fn advance_past(&mut self, span: Span, number: u64) {
        self.next =
            if span.is_backwards { number.saturating_sub(1) } else { number.saturating_add(1) };
    }
}

/// A search term of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Term<'a> {
    Who(&'a str),
    User(u32),
    Address(IpAddr),
    Object(ObjectId),
    Call(u16),
    Refused,
    /// The ID or name of a removed object. This term is queried for every ID whose name is unknown,
    /// so false positives must be very rare. It is therefore added to the Bloom filter twice, once
    /// with each value of the flag.
    Removed(&'a str, bool),
}

/// A filter compiled for matching against many records.
pub(super) struct Matcher<'a> {
    filter: &'a Filter,
    /// A record must have at least one term from each clause.
    pub clauses: Vec<Vec<Term<'a>>>,
}

impl<'a> Matcher<'a> {
    pub(super) fn of(filter: &'a Filter) -> Self {
        let callers = filter.who.iter().flat_map(|caller| {
            let user = if caller == "root" { Some(0) } else { caller.parse().ok() };
            [Some(Term::Who(caller)), user.map(Term::User), caller.parse().ok().map(Term::Address)]
        });
        let mut clauses: Vec<Vec<Term<'_>>> = vec![
            filter.objects.iter().copied().map(Term::Object).collect(),
            filter.removed.iter().map(|text| Term::Removed(text, false)).collect(),
            filter.removed.iter().map(|text| Term::Removed(text, true)).collect(),
            callers.flatten().collect(),
            filter.calls.iter().copied().map(Term::Call).collect(),
            filter.is_refused.then_some(Term::Refused).into_iter().collect(),
        ];
        clauses.retain(|clause| !clause.is_empty());
        Self { filter, clauses }
    }

    /// Returns whether the given time range overlaps the filter's.
    pub(super) fn overlaps(&self, earliest: Timestamp, latest: Timestamp) -> bool {
        latest >= self.filter.since && self.filter.until.is_none_or(|until| earliest <= until)
    }

    pub(super) fn matches<'b>(
        &self,
        timestamp: Timestamp,
        terms: impl Iterator<Item = Term<'b>> + Clone,
    ) -> bool {
        let is_met = |clause: &Vec<Term<'_>>| terms.clone().any(|term| clause.contains(&term));
        self.overlaps(timestamp, timestamp) && self.clauses.iter().all(is_met)
    }
}

impl Record {
    /// Returns the search terms by which a filter can find this record.
    pub(super) fn terms(&self) -> impl Iterator<Item = Term<'_>> + Clone {
        let actor = &self.actor;
        // The records of ACME clients name the owner of their quota, as in `user alice`.
        let identity = match Owner::parse(&self.attribution.identity) {
            Some(Owner::User(name)) => name,
            Some(Owner::Team(_)) | None => self.attribution.identity.as_str(),
        };

        // An action that the cluster took on its own has no user. Call number 0 is searchable only
        // for such an action.
        let call_terms = [
            (!identity.is_empty()).then_some(Term::Who(identity)),
            actor.client.as_deref().map(|client| Term::Who(client.name())),
            (!self.has_no_caller()).then_some(Term::User(actor.uid)),
            actor.login_user.as_deref().map(Term::Who),
            actor.address.map(Term::Address),
            (actor.call != 0 || self.has_no_caller()).then_some(Term::Call(actor.call)),
            (self.outcome != 0).then_some(Term::Refused),
        ];

        let removed =
            self.removed.iter().flat_map(|object| [object.id.as_str(), object.name.as_str()]);
        // `Term::Removed` explains why each ID or name yields two terms.
        let removals = removed.flat_map(|key| [false, true].map(|flag| Term::Removed(key, flag)));

        let object_terms = self.touched.iter().copied().map(Term::Object);
        object_terms.chain(call_terms.into_iter().flatten()).chain(removals)
    }
}
