//! Answers that were given lately: a request that is sent again gets the same answer and acts once.

use imbl::{OrdMap, Vector};

pub use crate::id::RequestId;
use crate::limits::REQUESTS_KEPT;
use crate::state::command::{Outcome, Refusal};

/// The last answers, oldest first.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Requests {
    answers: OrdMap<RequestId, Outcome>,
    /// The order in which they came. Invariant: the keys of `answers`, each once.
    order: Vector<RequestId>,
    /// Objects that all of them name.
    named: usize,
}

impl Requests {
    /// The answer that was given to this request, if it is remembered.
    pub fn answer(&self, id: RequestId) -> Option<&Outcome> {
        self.answers.get(&id)
    }

    /// Remembers an answer, and forgets the oldest past the bounds: of their number, and of the objects that they name.
    pub fn remember(&mut self, id: RequestId, outcome: Outcome, named_max: usize) {
        self.named = self.named.saturating_add(named(&outcome));
        match self.answers.insert(id, outcome) {
            None => self.order.push_back(id),
            Some(before) => self.named = self.named.saturating_sub(named(&before)),
        }
        while self.order.len() > REQUESTS_KEPT || self.order.len() > 1 && self.named > named_max {
            let oldest = self.order.pop_front().and_then(|oldest| self.answers.remove(&oldest));
            self.named = self.named.saturating_sub(oldest.as_ref().map_or(0, named));
        }
    }

    /// All remembered answers, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (RequestId, &Outcome)> {
        self.order.iter().filter_map(|id| Some((*id, self.answers.get(id)?)))
    }
}

/// How many objects an answer names: each takes some 30 bytes.
fn named(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Created(objects) => objects.len(),
        Outcome::Rotated(versions) => versions.len(),
        Outcome::RolledBack(steps) => steps.len(),
        Outcome::Refused(
            Refusal::GrantedSecretsMissing { names }
            | Refusal::GrantedConfigsMissing { names }
            | Refusal::InUse { services: names, .. },
        ) => names.len(),
        // Others name a few.
        Outcome::Done | Outcome::Refused(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ObjectId;

    #[test]
    fn the_oldest_answer_is_forgotten_past_the_bound() {
        let mut requests = Requests::default();
        let id = |n: usize| RequestId(u128::try_from(n).unwrap().to_le_bytes());
        for n in 0..=REQUESTS_KEPT {
            requests.remember(id(n), Outcome::Done, 0);
        }
        assert_eq!(requests.answer(id(0)), None);
        assert_eq!(requests.answer(id(1)), Some(&Outcome::Done));
        assert_eq!(requests.iter().count(), REQUESTS_KEPT);
    }

    // Case 50.
    #[test]
    fn large_answers_are_forgotten_by_what_they_name() {
        let mut requests = Requests::default();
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
            requests.remember(id(n), outcome, 20);
            let kept: Vec<_> = requests.iter().map(|(RequestId(id), _)| id[0]).collect();
            assert_eq!(kept, expected, "after {n}");
        }
    }
}
