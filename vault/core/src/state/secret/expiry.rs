//! The index of secrets that expire, which lets a health check skip those that are not due.

use std::cmp::Reverse;
use std::sync::Arc;

use imbl::OrdMap;

use crate::access::{Kind, Permissions, Verb};
use crate::id::ObjectId;
use crate::secret::Secret;
use crate::secret::expiry::ExpiryChange;
use crate::state::{Stamp, State};
use crate::time::Timestamp;

/// A secret whose current version has an expiry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiringSecret {
    pub name: Arc<str>,
    pub expires_at: Timestamp,
}

/// The secrets that need a new value, starting with those whose expiry is closest to now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExpiryProblems {
    pub expired: Vec<ExpiringSecret>,
    pub expiring: Vec<ExpiringSecret>,
}

/// The secrets that expire, by the time at which their warnings start.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct ExpiryIndex(OrdMap<(Timestamp, ObjectId), ExpiringSecret>);

impl ExpiryIndex {
    pub(in crate::state) fn insert(&mut self, secret: &Secret) {
        let Some(deadline) = secret.deadline() else { return };
        let entry = ExpiringSecret { name: secret.name.shared(), expires_at: deadline.expires_at };
        self.0.insert((deadline.warn_at, secret.id), entry);
    }

    pub(in crate::state) fn remove(&mut self, secret: &Secret) {
        let Some(deadline) = secret.deadline() else { return };
        self.0.remove(&(deadline.warn_at, secret.id));
    }
}

impl State {
    /// Returns the next `limit` secrets to expire among those that the caller may see.
    pub fn next_expiries(
        &self,
        permissions: &Permissions,
        now: Timestamp,
        limit: usize,
    ) -> Vec<&ExpiringSecret> {
        let mut upcoming: Vec<&ExpiringSecret> = Vec::new();
        for ((warn_at, _), secret) in &self.secrets.expiring.0 {
            // A warning starts before the expiry, so all remaining secrets expire later.
            if upcoming.len() == limit
                && upcoming.last().is_none_or(|last| last.expires_at <= *warn_at)
            {
                break;
            }
            let rank = upcoming.partition_point(|other| other.expires_at <= secret.expires_at);
            if rank < limit
                && secret.expires_at > now
                && permissions.may(Verb::See, Kind::Secret, &secret.name)
            {
                upcoming.insert(rank, secret);
                upcoming.truncate(limit);
            }
        }
        upcoming
    }

    /// Returns the secrets that have expired or expire soon.
    pub fn expiry_problems(&self, now: Timestamp) -> ExpiryProblems {
        let due = self.secrets.expiring.0.iter().take_while(|((warn_at, _), _)| *warn_at <= now);
        let (mut expired, mut expiring): (Vec<ExpiringSecret>, _) =
            due.map(|(_, secret)| secret.clone()).partition(|secret| secret.expires_at <= now);
        expired.sort_by_key(|secret| Reverse(secret.expires_at));
        expiring.sort_by_key(|secret| secret.expires_at);
        ExpiryProblems { expired, expiring }
    }
}

impl Stamp {
    /// Describes the first change of expiry settings, if there is one, in the audit record.
    pub(in crate::state) fn audit_expiry(
        &mut self,
        changes: impl IntoIterator<Item = ExpiryChange>,
    ) {
        if let Some(change) = changes.into_iter().find_map(ExpiryChange::non_empty) {
            self.audit(change.to_string());
        }
    }
}
