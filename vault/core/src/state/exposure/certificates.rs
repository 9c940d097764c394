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
use crate::workload::{Owner, Record, Requester};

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
    /// Finds the valid certificates whose keys the subject may have, and returns an entry for each
    /// of their requesters.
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
            // A certificate is listed under its service, or else under the caller who owns it.
            // An ACME key is an account too, but its certificates go under its owner.
            let (requester, scope) = match request.account() {
                Some(service) if request.requester.service().is_some() => {
                    (service, request.scope())
                }
                Some(_) | None => (request.owner.clone(), "*"),
            };
            let Some(reason) = search.reason(record, &requester) else { continue };
            if !self.certificate_status(record, now.secs()).is_accepted() {
                continue;
            }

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
    /// Returns why the subject may have a certificate's key, if it may.
    fn reason(&self, record: &Record, requester: &str) -> Option<Arc<Reason>> {
        match (&record.request.requester, self.subject) {
            (Requester::Task { node, .. }, Subject::Node(id)) => {
                (node == id).then(|| Reason::plain("its key was made on the node"))
            }
            (Requester::Task { service, .. } | Requester::Service { service, .. }, _) => {
                self.reason_for_service(record, *service, requester)
            }
            (Requester::User | Requester::Acme { .. }, _) => {
                self.reason_for_user(record, requester)
            }
        }
    }

    fn reason_for_service(
        &self,
        record: &Record,
        id: ServiceId,
        requester: &str,
    ) -> Option<Arc<Reason>> {
        let service = self.state.services.get(id.object());
        let key = service.map(|service| format!("{}:{}", service.spec.kind(), service.spec.name));
        // A route to an unknown workload may have led to this one.
        let mut routes = [Some(id), None].into_iter().filter_map(|id| self.workloads.get(&id));
        if let Some(route) = routes.find(|route| self.overlaps(record, route, key.as_deref())) {
            return Some(Arc::clone(&route.reason));
        }

        // The authors of a removed service are kept with its certificates.
        let authors = self.state.workload.records.former_authors.get(requester)?;
        let was_author = service.is_none() && authors.iter().any(|name| self.names.contains(name));
        was_author.then(|| Reason::plain("changed that service"))
    }

    fn reason_for_user(&self, record: &Record, requester: &str) -> Option<Arc<Reason>> {
        let Owner::User(name) = Owner::parse(requester)? else { return None };
        let name = IdentityName::parse(name).ok()?;
        if self.reach.routes_to(&name).iter().any(|route| self.overlaps(record, route, None)) {
            return Some(Reason::plain(format!("issued to {name}")));
        }

        // The user may have requested it with access that the subject gave.
        let issued_secs = record.issued_secs.saturating_add(CLOCK_TOLERANCE_SECS);
        let gift = self.reach.gifts_to(&name).iter().find(|route| {
            route.span.from.secs() <= issued_secs && self.overlaps(record, route, None)
        })?;
        Some(Arc::clone(&gift.reason))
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
