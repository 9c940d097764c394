//! The sessions of pipelines and other programs. One identity can have thousands, so they are
//! stored separately from people's sessions and have their own limit. Reaching the limit never
//! causes a login to fail. Instead, the identity with the most sessions loses the one that was
//! least recently issued or renewed. Children of a revoked session cannot be renewed, so they age
//! out.

use std::sync::Arc;

use coffer_pki::public::KeyDigest;
use imbl::{OrdMap, OrdSet};

use super::identity::Session;
use super::names::IdentityName;
use crate::time::Timestamp;

/// The maximum number of expired sessions that are removed on each login. It is greater than one so
/// that sessions are cleaned up faster than they are created.
const DROPPED_WITH_EACH_LOGIN: usize = 4;

type ByTime = OrdSet<(Timestamp, KeyDigest)>;

/// All program sessions. Invariant: all indexes describe the same sessions, and no identity has
/// an empty entry.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ProgramSessions {
    by_key: OrdMap<KeyDigest, Arc<(IdentityName, Session)>>,
    by_end: ByTime,
    /// Each identity's sessions, in the order of eviction.
    by_identity: OrdMap<IdentityName, ByTime>,
    counts: OrdSet<(usize, IdentityName)>,
    /// Pairs of a parent, which may be gone, and its child.
    children: OrdSet<(KeyDigest, KeyDigest)>,
}

impl ProgramSessions {
    /// Returns the session for a key and the name of its identity, even if the session has expired.
    pub(super) fn find(&self, key: &KeyDigest) -> Option<&(IdentityName, Session)> {
        self.by_key.get(key).map(Arc::as_ref)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &(IdentityName, Session)> {
        self.by_key.values().map(Arc::as_ref)
    }

    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    pub(super) fn keys_of(&self, name: &IdentityName) -> impl Iterator<Item = &KeyDigest> {
        self.by_identity.get(name).into_iter().flatten().map(|(_, key)| key)
    }

    pub(super) fn has_children(&self, key: &KeyDigest) -> bool {
        let first = (*key, KeyDigest::from_bytes([0; 32]));
        self.children.range(first..).next().is_some_and(|(parent, _)| parent == key)
    }

    /// Evicts sessions so that fewer than `max` remain.
    pub(super) fn make_room(&mut self, max: usize, now: Timestamp) {
        let expired = self.by_end.iter().take_while(|(until, _)| *until <= now);
        for (_, key) in expired.take(DROPPED_WITH_EACH_LOGIN).copied().collect::<Vec<_>>() {
            self.remove(&key);
        }
        let busiest = self.counts.get_max().filter(|_| self.by_key.len() >= max);
        let oldest = busiest.and_then(|(_, name)| self.by_identity.get(name)?.get_min());
        if let Some((_, key)) = oldest.copied() {
            self.remove(&key);
        }
    }

    pub(super) fn insert(&mut self, name: IdentityName, session: Session) {
        self.remove(&session.key);
        let expiry_key = (session.until, session.key);
        self.by_end.insert(expiry_key);
        self.update_identity_index(&name, |sessions| sessions.insert(eviction_order(&session)));
        self.children.extend(parent_link(&session));
        self.by_key.insert(session.key, Arc::new((name, session)));
    }

    pub(super) fn remove(&mut self, key: &KeyDigest) {
        let Some(removed) = self.by_key.remove(key) else { return };
        let expiry_key = (removed.1.until, *key);
        self.by_end.remove(&expiry_key);
        self.update_identity_index(&removed.0, |sessions| {
            sessions.remove(&eviction_order(&removed.1))
        });
        if let Some(link) = parent_link(&removed.1) {
            self.children.remove(&link);
        }
    }

    /// Removes an identity's sessions that match the predicate.
    pub(super) fn remove_matching(
        &mut self,
        name: &IdentityName,
        predicate: impl Fn(&Session) -> bool,
    ) {
        for (_, key) in self.by_identity.get(name).cloned().unwrap_or_default() {
            if self.find(&key).is_some_and(|(_, session)| predicate(session)) {
                self.remove(&key);
            }
        }
    }

    fn update_identity_index<T>(
        &mut self,
        name: &IdentityName,
        change: impl FnOnce(&mut ByTime) -> T,
    ) {
        let mut sessions = self.by_identity.remove(name).unwrap_or_default();
        self.counts.remove(&(sessions.len(), name.clone()));
        change(&mut sessions);
        if !sessions.is_empty() {
            self.counts.insert((sessions.len(), name.clone()));
            self.by_identity.insert(name.clone(), sessions);
        }
    }
}

fn eviction_order(session: &Session) -> (Timestamp, KeyDigest) {
    (session.lease.map_or(session.until, |lease| lease.renewed_at), session.key)
}

fn parent_link(session: &Session) -> Option<(KeyDigest, KeyDigest)> {
    Some((session.lease?.parent?, session.key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{Lease, SessionOrigin, TokenDigest};

    #[test]
    fn full_table_evicts_oldest_session_of_busiest_identity() {
        let [quiet, busy] = ["quiet", "busy"].map(|name| IdentityName::parse(name).unwrap());
        let mut sessions = ProgramSessions::default();
        let key = |n| KeyDigest::from_bytes([n; 32]);
        let mut log_in = |name: &IdentityName, n: u8, now| {
            let until = Timestamp::from_nanos(100 + u64::from(n));
            sessions.make_room(4, Timestamp::from_nanos(now));
            let session = Session::new(key(n), SessionOrigin::Token(TokenDigest([0; 32])), until);
            sessions.insert(name.clone(), session);
            sessions.all().map(|(_, session)| session.key.bytes()[0]).collect::<Vec<_>>()
        };
        log_in(&quiet, 0, 0);
        assert_eq!((1..20).map(|n| log_in(&busy, n, 0)).last().unwrap(), [0, 17, 18, 19]);
        assert_eq!(log_in(&quiet, 20, 0), [0, 18, 19, 20]);
        assert_eq!(log_in(&busy, 21, 118), [19, 20, 21], "expired sessions are evicted first");
        for name in [quiet, busy] {
            sessions.remove_matching(&name, |_| true);
        }
        assert_eq!(sessions, ProgramSessions::default());
    }

    #[test]
    fn long_lived_orphan_is_evicted_before_fresh_and_renewed_logins() {
        let name = IdentityName::parse("ci").unwrap();
        let time = Timestamp::from_nanos;
        let mut sessions = ProgramSessions::default();
        let key = |n| KeyDigest::from_bytes([n; 32]);
        for (n, parent, renewed, until) in
            [(1, None, 4, 14), (2, Some(key(9)), 2, 122), (3, None, 3, 13)]
        {
            let lease = Lease {
                parent,
                renewed_at: time(renewed),
                ..Lease::for_login(crate::limits::PROGRAM_SESSION_NS, true, time(u64::from(n)))
            };
            let session =
                Session::new(key(n), SessionOrigin::Token(TokenDigest([0; 32])), time(until));
            sessions.insert(name.clone(), Session { lease: Some(lease), ..session });
        }
        sessions.make_room(3, time(5));
        assert!(sessions.keys_of(&name).eq(&[key(3), key(1)]) && !sessions.has_children(&key(9)));
    }
}
