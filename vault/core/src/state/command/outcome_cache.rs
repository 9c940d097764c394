//! A cache of recent outcomes, so that a retried request takes effect once and gets the same
//! response.

use imbl::{OrdMap, Vector};

pub use crate::id::RequestId;
use crate::limits::REQUESTS_KEPT;
use crate::state::command::{Outcome, Refusal};

/// The outcomes of the most recent requests.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OutcomeCache {
    outcomes: OrdMap<RequestId, Outcome>,
    /// The request IDs in arrival order. Invariant: contains each key of `outcomes` exactly once.
    order: Vector<RequestId>,
    /// The total number of objects that the cached outcomes refer to.
    object_count: usize,
}

impl OutcomeCache {
    /// Returns the cached outcome of a request.
    pub fn outcome(&self, id: RequestId) -> Option<&Outcome> {
        self.outcomes.get(&id)
    }

    /// Caches a request's outcome. Evicts the oldest outcomes if the cache has too many entries, or
    /// if its entries refer to too many objects in total.
    pub fn insert(&mut self, id: RequestId, outcome: Outcome, objects_max: usize) {
        self.object_count = self.object_count.saturating_add(count_objects(&outcome));
        match self.outcomes.insert(id, outcome) {
            None => self.order.push_back(id),
            Some(before) => {
                self.object_count = self.object_count.saturating_sub(count_objects(&before));
            }
        }
        while self.order.len() > REQUESTS_KEPT
            || self.order.len() > 1 && self.object_count > objects_max
        {
            let oldest = self.order.pop_front().and_then(|oldest| self.outcomes.remove(&oldest));
            self.object_count =
                self.object_count.saturating_sub(oldest.as_ref().map_or(0, count_objects));
        }
    }

    /// Returns all cached outcomes, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (RequestId, &Outcome)> {
        self.order.iter().filter_map(|id| Some((*id, self.outcomes.get(id)?)))
    }
}

/// Counts the objects that an outcome refers to, as a measure of its size. Each object takes about
/// 30 bytes.
fn count_objects(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Created(objects) => objects.len(),
        Outcome::Rotated(versions) => versions.len(),
        Outcome::RolledBack(steps) => steps.len(),
        Outcome::Refused(
            Refusal::GrantedSecretsMissing { names }
            | Refusal::GrantedConfigsMissing { names }
            | Refusal::BreaksGrants { services: names, .. }
            | Refusal::InUse { services: names, .. },
        ) => names.len(),
        // Other outcomes refer to only a few objects.
        Outcome::Done | Outcome::Refused(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ObjectId;

    #[test]
    fn oldest_outcome_is_evicted_at_the_limit() {
        let mut requests = OutcomeCache::default();
        let id = |n: usize| RequestId(u128::try_from(n).unwrap().to_le_bytes());
        for n in 0..=REQUESTS_KEPT {
            requests.insert(id(n), Outcome::Done, 0);
        }
        assert_eq!(requests.outcome(id(0)), None);
        assert_eq!(requests.outcome(id(1)), Some(&Outcome::Done));
        assert_eq!(requests.iter().count(), REQUESTS_KEPT);
    }

    // Covers case 50 in docs/attacks.md.
    #[test]
    fn large_outcomes_are_evicted_by_object_count() {
        let mut requests = OutcomeCache::default();
        let id = |n| RequestId([n; 16]);
        let large = || Outcome::Created(vec![ObjectId::from_entropy([1; 17]); 10]);
        for (n, outcome, expected) in [
            (1, large(), &[1][..]),
            (2, large(), &[1, 2]),
            (3, Outcome::Done, &[1, 2, 3]),
            (2, Outcome::Done, &[1, 2, 3]),
            (4, large(), &[1, 2, 3, 4]),
            (5, large(), &[2, 3, 4, 5]),
            (6, Outcome::Created(vec![ObjectId::from_entropy([1; 17]); 30]), &[6]),
        ] {
            requests.insert(id(n), outcome, 20);
            let cached: Vec<_> = requests.iter().map(|(RequestId(id), _)| id[0]).collect();
            assert_eq!(cached, expected, "after {n}");
        }
    }
}
