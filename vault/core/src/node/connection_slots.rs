//! A bounded number of connections, shared fairly between those whom they come from: nobody can take all places by
//! connecting often. Nothing here knows what a connection is.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};

use crate::id::{NodeId, ObjectId};

/// Whom connections and requests are counted for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LimitKey {
    Address(IpAddr),
    /// A user of this machine.
    User(u32),
    /// A client on another machine, by the digest of its key.
    Client([u8; 32]),
    /// All sessions of one identity.
    Identity(ObjectId),
    /// All keys at `--api-addr` that are no session, in the audit: they come from any number of addresses.
    Strangers,
    Node(NodeId),
    /// All callers with a manager's certificate for an unknown key: whoever has the root's key can make any number of them.
    Certified,
}

/// Of IPv6 the network counts, as every host has billions of addresses in it.
impl From<IpAddr> for LimitKey {
    fn from(from: IpAddr) -> Self {
        Self::Address(match from.to_canonical() {
            IpAddr::V4(address) => IpAddr::V4(address),
            IpAddr::V6(address) => {
                let network = u128::from(address) & !u128::from(u64::MAX);
                IpAddr::V6(Ipv6Addr::from(network))
            }
        })
    }
}

/// The user whom another one is counted as, by the text of `/etc/subuid`: whoever has a range of user IDs can be any of them, so
/// that all of a range count as its first.
pub fn counted_as(subuid: &str, uid: u32) -> u32 {
    let first = |line: &str| {
        let (rest, count) = line.rsplit_once(':')?;
        let (_, first) = rest.rsplit_once(':')?;
        let (first, count) = (first.parse::<u32>().ok()?, count.trim().parse::<u32>().ok()?);
        (first..first.saturating_add(count)).contains(&uid).then_some(first)
    };
    subuid.lines().find_map(first).unwrap_or(uid)
}

/// How many connections there may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// In all.
    pub total: usize,
    /// From one key.
    pub each: usize,
}

/// The places that are taken, each with what it takes to close its connection.
pub struct SlotTable<T> {
    share: Share,
    taken: usize,
    next: u64,
    /// By key; the oldest first.
    by_key: BTreeMap<LimitKey, VecDeque<(u64, T)>>,
}

impl<T> SlotTable<T> {
    pub fn new(share: Share) -> Self {
        Self { share, taken: 0, next: 0, by_key: BTreeMap::new() }
    }

    /// How many are taken.
    pub fn taken(&self) -> usize {
        self.taken
    }

    /// Gives a place to a new connection, under a number of its own. If that is one too many, the key with the most
    /// connections loses its oldest, which is returned: it has to be closed.
    pub fn take(&mut self, from: LimitKey, connection: T) -> (u64, Option<T>) {
        let number = self.next;
        self.next = self.next.wrapping_add(1);
        let own = self.by_key.entry(from).or_default();
        own.push_back((number, connection));
        self.taken = self.taken.saturating_add(1);
        let loser = if own.len() > self.share.each {
            Some(from)
        } else if self.taken > self.share.total {
            self.fullest()
        } else {
            None
        };
        (number, loser.and_then(|key| self.remove(key, None)))
    }

    /// Gives a place back. Nothing happens if it was lost before.
    pub fn leave(&mut self, from: LimitKey, number: u64) {
        self.remove(from, Some(number));
    }

    /// Who has the most connections; of several such keys, the one that has waited longest.
    fn fullest(&self) -> Option<LimitKey> {
        let weight = |own: &VecDeque<(u64, T)>| {
            (own.len(), std::cmp::Reverse(own.front().map(|(number, _)| *number)))
        };
        let fullest = self.by_key.iter().max_by_key(|(_, own)| weight(own));
        fullest.map(|(key, _)| *key)
    }

    /// One by its number, or the oldest of a key.
    fn remove(&mut self, from: LimitKey, number: Option<u64>) -> Option<T> {
        let own = self.by_key.get_mut(&from)?;
        let at = match number {
            None => 0,
            Some(number) => own.iter().position(|(known, _)| *known == number)?,
        };
        let (_, connection) = own.remove(at)?;
        if own.is_empty() {
            self.by_key.remove(&from);
        }
        self.taken = self.taken.saturating_sub(1);
        Some(connection)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(n: u8) -> LimitKey {
        IpAddr::from([10, 0, 0, n]).into()
    }

    /// Connections from these addresses, one after the other, numbered from 0: which are closed, in order.
    fn closed(total: usize, each: usize, from: &[u8]) -> Vec<usize> {
        let mut places = SlotTable::new(Share { total, each });
        let arrive = |(number, n): (usize, &u8)| places.take(address(*n), number).1;
        let closed = from.iter().enumerate().filter_map(arrive).collect();
        assert!(places.taken() <= total, "{from:?}");
        closed
    }

    // Case 55.
    #[test]
    fn all_users_of_one_range_count_as_one() {
        let subuid = "alice:100000:65536\n1001:165536:65536\nbroken\n:::\n";
        for (uid, expected) in [
            (1000, 1000),
            (99_999, 99_999),
            (100_000, 100_000),
            (165_535, 100_000),
            (165_536, 165_536),
            (231_071, 165_536),
            (231_072, 231_072),
        ] {
            assert_eq!(counted_as(subuid, uid), expected, "{uid}");
        }
    }

    // Case 50.
    #[test]
    fn whoever_has_the_most_connections_loses_the_oldest() {
        for (total, each, from, expected) in [
            (3, 3, &[1, 1, 1][..], &[][..]),
            // From one address alone.
            (3, 3, &[1, 1, 1, 1, 1], &[0, 1]),
            // It is not who came first that goes, and not who comes last.
            (3, 3, &[2, 1, 1, 3], &[1]),
            (4, 4, &[2, 1, 1, 1, 3, 4, 5], &[1, 2, 0]),
            // Everybody has one: the oldest of all.
            (3, 3, &[1, 2, 3, 4, 5], &[0, 1]),
            // Places are free, and one address has its share.
            (9, 2, &[1, 1, 2, 1, 1], &[0, 1]),
        ] {
            assert_eq!(closed(total, each, from), expected, "{total} {each} {from:?}");
        }
    }

    #[test]
    fn a_place_that_was_given_back_is_free_and_one_that_was_lost_is_not_given_back_again() {
        let mut places = SlotTable::new(Share { total: 2, each: 2 });
        let (first, _) = places.take(address(1), 'a');
        let (second, _) = places.take(address(1), 'b');
        places.leave(address(1), second);
        assert_eq!(places.take(address(2), 'c').1, None);
        assert_eq!(places.take(address(2), 'd').1, Some('c'), "a has less to lose");
        assert_eq!(places.take(address(2), 'e').1, Some('d'));
        places.leave(address(1), first);
        places.leave(address(1), first);
        assert_eq!(places.taken(), 1);
    }

    #[test]
    fn one_host_is_one_address() {
        let same = |one: &str, other: &str| {
            let [one, other] = [one, other].map(|text| text.parse::<IpAddr>().unwrap());
            LimitKey::from(one) == LimitKey::from(other)
        };
        assert!(same("2001:db8::1", "2001:db8::ffff:1"));
        assert!(!same("2001:db8::1", "2001:db8:0:1::1"));
        assert!(same("10.0.0.1", "::ffff:10.0.0.1"));
        assert!(!same("10.0.0.1", "10.0.0.2"));
    }
}
