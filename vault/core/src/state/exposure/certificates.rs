//! Finds the valid certificates whose keys a subject may have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Entry;
use super::reach::{Reach, Route};
use crate::access::IdentityName;
use crate::exposure::{Case, Item, ItemKind, Reason, Subject};
use crate::id::ServiceId;
use crate::state::State;
use crate::time::Timestamp;
use crate::workload::{Record, Requester};

/// How far a certificate's date, which comes from a manager's clock, may be from the cluster's
/// time.
const CLOCK_TOLERANCE_SECS: u64 = 60;

struct Search<'a> {
    state: &'a State,
    subject: &'a Subject,
    names: BTreeSet<IdentityName>,
    reach: &'a Reach,
    workloads: BTreeMap<Option<ServiceId>, &'a Route>,
    case: Option<&'a Case>,
    now: Timestamp,
}

impl State {
    /// Returns an entry for each requester of such certificates.
    pub(super) fn exposed_certificates(
        &self,
        subject: &Subject,
        reach: &Reach,
        case: Option<&Case>,
        now: Timestamp,
    ) -> impl Iterator<Item = Entry> {
        let search = Search {
            state: self,
            subject,
            names: self.names_of(subject),
            reach,
            workloads: reach.workloads(),
            case,
            now,
        };

        let mut entries = BTreeMap::new();
        for record in self.workload.records.after(None) {
            let request = &record.request;
            let (requester, scope) =
                match request.requester.service().and_then(|_| request.account()) {
                    Some(service) => (service, request.scope()),
                    None => (request.owner.clone(), "*"),
                };
            let is_valid = || self.certificate_status(record, now.secs()).is_accepted();
            let Some(reason) = search.reason(record, &requester).filter(|_| is_valid()) else {
                continue;
            };

            let entry = entries.entry(requester).or_insert_with_key(|requester| {
                let key = format!("certs:{}", requester.replace(' ', ":"));
                let item = Item::new(&key, ItemKind::Certificates, scope.into(), reason);
                Entry::new(item, format!("coffer cert revoke --requester '{requester}'"))
            });
            entry.serials.push(record.serial);
        }

        entries.into_values()
    }
}

impl Search<'_> {
    fn reason(&self, record: &Record, requester: &str) -> Option<Arc<Reason>> {
        match (&record.request.requester, self.subject) {
            (Requester::Task { node, .. }, Subject::Node(id)) => {
                (node == id).then(|| Reason::plain("its key was made on the node"))
            }
            (Requester::Task { service, .. } | Requester::Service { service, .. }, _) => {
                let existing = self.state.services.get(service.object());
                let key = existing
                    .map(|service| format!("{}:{}", service.spec.kind(), service.spec.name));
                let mut routes =
                    [Some(*service), None].into_iter().filter_map(|id| self.workloads.get(&id));
                let route = routes.find(|route| self.overlaps(record, route, key.as_deref()));
                let authors = self.state.workload.records.former_authors.get(requester);
                let was_author = existing.is_none()
                    && authors.into_iter().flatten().any(|name| self.names.contains(name));
                let removed = || was_author.then(|| Reason::plain("changed that service"));
                route.map(|route| Arc::clone(&route.reason)).or_else(removed)
            }
            (Requester::User | Requester::Acme { .. }, _) => {
                let name = IdentityName::parse(requester.strip_prefix("user ")?).ok()?;
                let is_exposed = self
                    .reach
                    .routes_to(&name)
                    .iter()
                    .any(|route| self.overlaps(record, route, None));
                let issued_secs = record.issued_secs.saturating_add(CLOCK_TOLERANCE_SECS);
                let gift = self.reach.gifts_to(&name).iter().find(|route| {
                    route.span.from.secs() <= issued_secs && self.overlaps(record, route, None)
                });
                let direct = is_exposed.then(|| Reason::plain(format!("issued to {name}")));
                direct.or_else(|| gift.map(|route| Arc::clone(&route.reason)))
            }
        }
    }

    /// Returns whether a certificate was issued before a route ended. A replacement follows within
    /// the same second, so the log index decides if the case has ended the route, either when it
    /// was opened or by the adoption of the item `key`.
    fn overlaps(&self, record: &Record, route: &Route, key: Option<&str>) -> bool {
        let end = route.span.until;
        let end_index = self.case.filter(|_| end <= self.now).and_then(|case| {
            let closed =
                key.and_then(|key| case.items.get(key)).filter(|item| item.state.is_closed());
            if end <= case.opened.at { Some(case.index) } else { closed.map(|item| item.index) }
        });
        record.issued_secs <= end.secs().saturating_add(CLOCK_TOLERANCE_SECS)
            && end_index.is_none_or(|index| record.index <= index)
    }
}
