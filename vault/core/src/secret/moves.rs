//! Records when labels were moved away from versions. A reader that has not caught up with a move
//! may still hold the old version.

use std::sync::Arc;

use super::VersionLabel;

/// A record that a label pointed to a version until a given log index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub label: VersionLabel,
    pub number: u32,
    pub index: u64,
}

/// Records when each label last stopped pointing to each retained version. This is empty for most
/// objects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Moves(
    /// The moves, oldest first. An empty list is stored as `None`.
    Option<Arc<Vec<Move>>>,
);

impl Moves {
    pub(super) const NONE: Self = Self(None);

    /// Returns all moves, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &Move> {
        self.0.iter().flat_map(|moves| moves.iter())
    }

    /// Records a move, replacing any earlier move with the same label and version.
    pub(crate) fn insert(&mut self, new: Move) {
        let is_other =
            |existing: &Move| existing.label != new.label || existing.number != new.number;
        *self = self.iter().filter(|existing| is_other(existing)).chain([&new]).cloned().collect();
    }

    /// Keeps only the moves that match `is_kept`.
    pub(crate) fn retain(&mut self, is_kept: impl Fn(&Move) -> bool) {
        if !self.iter().all(&is_kept) {
            *self = self.iter().filter(|label_move| is_kept(label_move)).cloned().collect();
        }
    }
}

impl FromIterator<Move> for Moves {
    fn from_iter<I: IntoIterator<Item = Move>>(moves: I) -> Self {
        let moves: Vec<Move> = moves.into_iter().collect();
        Self((!moves.is_empty()).then(|| Arc::new(moves)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_move(label: &VersionLabel, number: u32, index: u64) -> Move {
        Move { label: label.clone(), number, index }
    }

    #[test]
    fn keeps_latest_move_per_label_and_version() {
        let current = &VersionLabel::current();
        let previous = &VersionLabel::previous();
        let mut moves = Moves::default();
        for (label, number, index) in
            [(current, 1, 5), (current, 2, 6), (previous, 1, 6), (current, 1, 7)]
        {
            moves.insert(new_move(label, number, index));
        }
        let expected = [new_move(current, 2, 6), new_move(previous, 1, 6), new_move(current, 1, 7)];
        assert!(moves.iter().eq(&expected), "{moves:?}");
        moves.retain(|label_move| label_move.number == 1);
        assert!(moves.iter().eq(&expected[1..]), "{moves:?}");
        moves.retain(|_| false);
        assert_eq!(moves, Moves::default(), "an empty list is stored as None");
    }
}
