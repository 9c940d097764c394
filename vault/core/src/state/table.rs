//! A set of named objects that supports lookup by ID, name or unique ID prefix, and paging by name.
//!
//! Clones share their structure, so cloning for a snapshot or a reader is cheap.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use imbl::OrdMap;

use crate::id::ObjectId;
use crate::limits::AMBIGUOUS_NAME_BYTES_MIN;
use crate::name::{Folded, Named};

/// An error for a reference that does not match exactly one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LookupError {
    NotFound,
    /// The reference matches this many objects.
    Ambiguous(usize),
}

/// Objects of one kind.
#[derive(Clone, Debug)]
pub struct Table<T> {
    by_id: OrdMap<ObjectId, Arc<T>>,
    /// Maps each case-folded name to its ID. Invariant: has as many entries as `by_id`.
    /// Shares the objects, because a lookup by ID for each name would dominate a scan.
    by_name: OrdMap<Folded, Arc<T>>,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self { by_id: OrdMap::new(), by_name: OrdMap::new() }
    }
}

impl<T: Named> Table<T> {
    /// Returns the object with exactly this ID.
    pub fn get(&self, id: ObjectId) -> Option<&Arc<T>> {
        self.by_id.get(&id)
    }

    /// Returns the object with this name, ignoring case.
    pub fn by_name(&self, name: &Folded) -> Option<&Arc<T>> {
        self.by_name.get(name)
    }

    /// Looks up an object by full ID, then by name, then by unique ID prefix, as Swarm does. A long
    /// name that is also a prefix of another object's ID is ambiguous, since it was probably chosen
    /// to impersonate that object.
    pub fn find(&self, reference: &str) -> Result<&Arc<T>, LookupError> {
        self.find_among(reference, |_| true)
    }

    /// Like `find`, but only considers objects that match `is_candidate`.
    pub fn find_among(
        &self,
        reference: &str,
        is_candidate: impl Fn(&T) -> bool,
    ) -> Result<&Arc<T>, LookupError> {
        let by_id = ObjectId::parse(reference).ok().and_then(|id| self.get(id));
        if let Some(object) = by_id.filter(|object| is_candidate(object)) {
            return Ok(object);
        }
        let Some(by_name) =
            self.by_name(&Folded::of(reference)).filter(|object| is_candidate(object))
        else {
            return self.find_prefix(reference, is_candidate);
        };
        let is_ambiguous = reference.len() >= AMBIGUOUS_NAME_BYTES_MIN
            && self
                .find_prefix(reference, is_candidate)
                .is_ok_and(|other| !Arc::ptr_eq(by_name, other));
        if is_ambiguous { Err(LookupError::Ambiguous(2)) } else { Ok(by_name) }
    }

    fn find_prefix(
        &self,
        prefix: &str,
        is_candidate: impl Fn(&T) -> bool,
    ) -> Result<&Arc<T>, LookupError> {
        let base_36 = prefix.bytes().all(|b| b.is_ascii_digit() || b.is_ascii_lowercase());
        let first = ObjectId::first_with_prefix(prefix).filter(|_| base_36 && !prefix.is_empty());
        let Some(first) = first else { return Err(LookupError::NotFound) };
        let has_prefix = |(id, _): &(&ObjectId, &Arc<T>)| id.as_str().starts_with(prefix);
        let mut matches = self
            .by_id
            .range(first..)
            .take_while(has_prefix)
            .filter(|(_, object)| is_candidate(object));
        match (matches.next(), matches.count()) {
            (Some((_, object)), 0) => Ok(object),
            (Some(_), others) => Err(LookupError::Ambiguous(others.saturating_add(1))),
            (None, _) => Err(LookupError::NotFound),
        }
    }

    /// Inserts an object and returns the one that it replaced, if any. No other object may have the
    /// same name.
    pub fn insert(&mut self, id: ObjectId, object: Arc<T>) -> Option<Arc<T>> {
        let name = object.folded();
        let before = self.by_id.insert(id, Arc::clone(&object));
        if let Some(old_name) =
            before.as_ref().map(|before| before.folded()).filter(|old| *old != name)
        {
            self.by_name.remove(&old_name);
        }
        self.by_name.insert(name, object);
        before
    }

    /// Removes and returns an object.
    pub fn remove(&mut self, id: ObjectId) -> Option<Arc<T>> {
        let object = self.by_id.remove(&id)?;
        self.by_name.remove(&object.folded());
        Some(object)
    }

    /// Returns all objects, ordered by ID.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<T>> {
        self.by_id.values()
    }

    /// Returns up to `limit` objects whose names sort after `after`, in name order.
    pub fn page(&self, after: Option<&Folded>, limit: usize) -> impl Iterator<Item = &Arc<T>> {
        let start = after.map_or(Unbounded, Excluded);
        self.by_name.range::<_, Folded>((start, Unbounded)).map(|(_, object)| object).take(limit)
    }

    /// Returns names and objects in name order, starting at `first` and skipping names up to and
    /// including `after`.
    pub fn named_from<'a>(
        &'a self,
        first: &Folded,
        after: Option<&Folded>,
    ) -> impl Iterator<Item = (&'a Folded, &'a Arc<T>)> + use<'a, T> {
        let start = after
            .filter(|after| *after >= first)
            .cloned()
            .map_or_else(|| Included(first.clone()), Excluded);
        self.by_name.range((start, Unbounded))
    }

    /// Returns the number of objects.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns whether the table is empty.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct Thing(&'static str);
    impl Named for Thing {
        fn folded(&self) -> Folded {
            Folded::of(self.0)
        }
    }

    fn table() -> Table<Thing> {
        let mut table = Table::default();
        for (id, name) in [
            ("aaaa000000000000000000000", "One"),
            ("aaab000000000000000000000", "two"),
            ("b000000000000000000000000", "aaaa000000000000000000000"),
            ("c000000000000000000000000", "b"),
            ("e000000000000000000000000", "c00000"),
            ("f000000000000000000000000", "c000000000"),
            ("d000000000000000000000000", "d000000000"),
        ] {
            table.insert(ObjectId::parse(id).unwrap(), Arc::new(Thing(name)));
        }
        table
    }

    #[test]
    fn lookup_tries_id_then_name_then_unique_prefix() {
        let table = table();
        for (reference, expected) in [
            ("aaaa000000000000000000000", Ok("One")),
            ("ONE", Ok("One")),
            ("aaab", Ok("two")),
            ("b", Ok("b")),
            // A six-character name can match an ID prefix by coincidence, but a ten-character name
            // is treated as impersonation.
            ("c00000", Ok("c00000")),
            ("c000000000", Err(LookupError::Ambiguous(2))),
            ("d000000000", Ok("d000000000")),
            ("b0", Ok("aaaa000000000000000000000")),
            ("aaa", Err(LookupError::Ambiguous(2))),
            ("", Err(LookupError::NotFound)),
            ("zz", Err(LookupError::NotFound)),
            ("AAAB", Err(LookupError::NotFound)),
            ("aaab0000000000000000000000", Err(LookupError::NotFound)),
        ] {
            let actual = table.find(reference).map(|thing| thing.0);
            assert_eq!(actual, expected, "{reference:?}");
        }
    }

    // Covers case 7 in docs/attacks.md.
    #[test]
    fn paging_visits_all_names_in_order() {
        let table = table();
        let first: Vec<_> = table.page(None, 2).map(|thing| thing.0).collect();
        assert_eq!(first, ["aaaa000000000000000000000", "b"]);
        let rest: Vec<_> = table.page(Some(&Folded::of("B")), 9).map(|thing| thing.0).collect();
        assert_eq!(rest, ["c00000", "c000000000", "d000000000", "One", "two"]);
    }

    #[test]
    fn renaming_an_object_frees_its_old_name() {
        let mut table = table();
        let id = ObjectId::parse("c000000000000000000000000").unwrap();
        table.insert(id, Arc::new(Thing("z")));
        assert!(table.by_name(&Folded::of("b")).is_none());
        assert_eq!(table.remove(id).unwrap().0, "z");
        assert_eq!(table.len(), 6);
    }
}
