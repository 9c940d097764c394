//! A fixed number of connection slots, shared fairly among clients so that none can take them all.
//! The table is generic over the connection type.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};

use crate::id::{NodeId, ObjectId};

/// The key that connections and requests are counted against.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LimitKey {
    Address(IpAddr),
    /// A local user.
    User(u32),
    /// A remote client, identified by its key's digest.
    Client([u8; 32]),
    /// All sessions of one identity.
    Identity(ObjectId),
    /// All clients of `--api-addr` whose key has no session. The audit log counts them together,
    /// because they can connect from any number of addresses.
    Strangers,
    /// All ACME clients. The audit log counts them separately, so that they cannot crowd out failed
    /// logins.
    AcmeClients,
    /// An identity's successful reads through Consul's API. The audit log counts them separately,
    /// so that they cannot crowd out the identity's other calls.
    Polls(ObjectId),
    Node(NodeId),
    /// All callers with a manager certificate for an unknown key. They are counted together because
    /// anyone with the root CA key can create any number of them.
    Certified,
}

/// Groups IPv6 addresses by their /64 network, since one host can use billions of addresses in it.
impl From<IpAddr> for LimitKey {
    fn from(ip: IpAddr) -> Self {
        Self::Address(match ip.to_canonical() {
            IpAddr::V4(address) => IpAddr::V4(address),
            IpAddr::V6(address) => {
                let network = u128::from(address) & !u128::from(u64::MAX);
                IpAddr::V6(Ipv6Addr::from(network))
            }
        })
    }
}

/// Returns the user ID to count `uid` against, given the contents of `/etc/subuid`. The owner of a
/// range can act as any ID in it, so all of them map to the range's first ID.
pub fn accounting_uid(subuid: &str, uid: u32) -> u32 {
    let range_start = |line: &str| {
        let (rest, count) = line.rsplit_once(':')?;
        let (_, first) = rest.rsplit_once(':')?;
        let first = first.parse::<u32>().ok()?;
        let count = count.trim().parse::<u32>().ok()?;
        (first..first.saturating_add(count)).contains(&uid).then_some(first)
    };
    subuid.lines().find_map(range_start).unwrap_or(uid)
}

/// Limits on the number of connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// The limit across all keys.
    pub total: usize,
    /// The limit for each key.
    pub per_key: usize,
}

/// The occupied slots, each with a handle for closing its connection.
pub struct SlotTable<T> {
    share: ConnectionLimits,
    taken: usize,
    next: u64,
    /// Each key's connections, oldest first.
    by_key: BTreeMap<LimitKey, VecDeque<(u64, T)>>,
}

impl<T> SlotTable<T> {
    pub fn new(share: ConnectionLimits) -> Self {
        Self { share, taken: 0, next: 0, by_key: BTreeMap::new() }
    }

    /// Returns the number of occupied slots.
    pub fn occupied(&self) -> usize {
        self.taken
    }

    /// Assigns a uniquely numbered slot to a new connection. If that exceeds a limit, the key with
    /// the most connections has its oldest connection evicted. The evicted connection is returned
    /// for the caller to close.
    pub fn acquire(&mut self, key: LimitKey, connection: T) -> (u64, Option<T>) {
        let number = self.insert(key, connection);

        let evicted_key = if self.count(key) > self.share.per_key {
            Some(key)
        } else if self.taken > self.share.total {
            self.fullest()
        } else {
            None
        };
        (number, evicted_key.and_then(|key| self.remove(key, None)))
    }

    /// Like `acquire`, for work that is wasted unless it finishes. When there is no free slot and
    /// no connection to evict, it refuses the new connection and returns `None`.
    pub fn try_acquire(
        &mut self,
        key: LimitKey,
        connection: T,
        is_stalled: impl Fn(&T) -> bool,
    ) -> Option<(u64, Option<T>)> {
        let is_full = self.taken >= self.share.total || self.count(key) >= self.share.per_key;
        let mut evicted = None;
        if is_full {
            let (evicted_key, number) = self.choose_evicted(key, is_stalled)?;
            evicted = self.remove(evicted_key, Some(number));
        }

        Some((self.insert(key, connection), evicted))
    }

    /// Chooses the connection that has to make room for one with the key `newcomer`.
    fn choose_evicted(
        &self,
        newcomer: LimitKey,
        is_stalled: impl Fn(&T) -> bool,
    ) -> Option<(LimitKey, u64)> {
        // A key never takes a slot from one that has fewer, or it could take them all.
        let newcomer_count = self.count(newcomer);
        let rivals =
            self.by_key.iter().filter(|(_, connections)| connections.len() >= newcomer_count);
        let stalled = rivals.filter_map(|(key, connections)| {
            let (number, _) = connections.iter().find(|(_, connection)| is_stalled(connection))?;
            Some((connections.len(), Reverse(*number), *key))
        });
        if let Some((_, Reverse(number), key)) = stalled.max() {
            return Some((key, number));
        }

        // Otherwise, one address could keep out all others by keeping its slots busy. Its newest
        // connection has cost the least so far.
        let fullest = self.fullest()?;
        let (number, _) = self.by_key.get(&fullest)?.back()?;
        (self.count(fullest) > newcomer_count.saturating_add(1)).then_some((fullest, *number))
    }

    fn insert(&mut self, key: LimitKey, connection: T) -> u64 {
        let number = self.next;
        self.next = self.next.wrapping_add(1);
        self.by_key.entry(key).or_default().push_back((number, connection));
        self.taken = self.taken.saturating_add(1);
        number
    }

    fn count(&self, key: LimitKey) -> usize {
        self.by_key.get(&key).map_or(0, VecDeque::len)
    }

    /// Releases a slot. Does nothing if its connection was already evicted.
    pub fn release(&mut self, key: LimitKey, number: u64) {
        self.remove(key, Some(number));
    }

    /// Returns the key with the most connections. Ties go to the key with the oldest connection.
    fn fullest(&self) -> Option<LimitKey> {
        let weight = |connections: &VecDeque<(u64, T)>| {
            (connections.len(), Reverse(connections.front().map(|(number, _)| *number)))
        };
        let fullest = self.by_key.iter().max_by_key(|(_, connections)| weight(connections));
        fullest.map(|(key, _)| *key)
    }

    /// Removes the connection with the given number, or the key's oldest if `number` is `None`.
    fn remove(&mut self, key: LimitKey, number: Option<u64>) -> Option<T> {
        let connections = self.by_key.get_mut(&key)?;
        let index = match number {
            None => 0,
            Some(number) => connections.iter().position(|(slot, _)| *slot == number)?,
        };
        let (_, connection) = connections.remove(index)?;
        if connections.is_empty() {
            self.by_key.remove(&key);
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

    /// Opens a connection from each address in turn, and returns the indexes of the evicted ones in
    /// order.
    fn evicted_indexes(total: usize, per_key: usize, sources: &[u8]) -> Vec<usize> {
        let mut slots = SlotTable::new(ConnectionLimits { total, per_key });
        let connect = |(number, n): (usize, &u8)| slots.acquire(address(*n), number).1;
        let closed = sources.iter().enumerate().filter_map(connect).collect();
        assert!(slots.occupied() <= total, "{sources:?}");
        closed
    }

    // Covers case 55 in docs/attacks.md.
    #[test]
    fn subuid_range_counts_as_one_user() {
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
            assert_eq!(accounting_uid(subuid, uid), expected, "{uid}");
        }
    }

    // Covers case 50 in docs/attacks.md.
    #[test]
    fn busiest_address_loses_its_oldest_connection() {
        for (total, per_key, sources, expected) in [
            (3, 3, &[1, 1, 1][..], &[][..]),
            // All connections come from one address.
            (3, 3, &[1, 1, 1, 1, 1], &[0, 1]),
            // The evicted connection need not be the first or the last overall.
            (3, 3, &[2, 1, 1, 3], &[1]),
            (4, 4, &[2, 1, 1, 1, 3, 4, 5], &[1, 2, 0]),
            // If every address has one connection, the oldest is evicted.
            (3, 3, &[1, 2, 3, 4, 5], &[0, 1]),
            // There are free slots, but one address has reached its own limit.
            (9, 2, &[1, 1, 2, 1, 1], &[0, 1]),
        ] {
            assert_eq!(
                evicted_indexes(total, per_key, sources),
                expected,
                "{total} {per_key} {sources:?}"
            );
        }
    }

    #[test]
    fn newcomer_is_refused_unless_another_stalls_or_hoards() {
        // Each row has the addresses in the table, the indexes of the stalled connections, the
        // newcomer's address, and the index that it evicts.
        for (sources, stalled, newcomer, expected) in [
            (&[1, 2, 3, 4][..], &[][..], 5, None),
            (&[1, 2, 3, 4], &[2, 1], 5, Some(1)),
            (&[1, 2, 2, 3], &[0, 2], 5, Some(2)),
            // An address that has many slots cannot evict a slow one that has few.
            (&[1, 2, 2, 3], &[0], 2, None),
            (&[1, 2, 2, 2], &[], 5, Some(3)),
            (&[1, 2, 2, 3], &[], 1, None),
            // There is a free slot, but the address has reached its own limit.
            (&[2, 2, 2], &[], 2, None),
            (&[2, 2, 2], &[1], 2, Some(1)),
        ] {
            let mut slots = SlotTable::new(ConnectionLimits { total: 4, per_key: 3 });
            for (index, source) in sources.iter().enumerate() {
                assert_eq!(slots.try_acquire(address(*source), index, |_| true).unwrap().1, None);
            }

            let acquired = slots.try_acquire(address(newcomer), 9, |index| stalled.contains(index));
            let evicted = acquired.map(|(_, evicted)| evicted.unwrap());
            assert_eq!(evicted, expected, "{sources:?} {stalled:?} {newcomer}");
            assert_eq!(slots.occupied(), sources.len());
        }
    }

    #[test]
    fn released_slot_is_freed_exactly_once() {
        let mut slots = SlotTable::new(ConnectionLimits { total: 2, per_key: 2 });
        let (first, _) = slots.acquire(address(1), 'a');
        let (second, _) = slots.acquire(address(1), 'b');
        slots.release(address(1), second);
        assert_eq!(slots.acquire(address(2), 'c').1, None);
        assert_eq!(
            slots.acquire(address(2), 'd').1,
            Some('c'),
            "the first address has fewer connections"
        );
        assert_eq!(slots.acquire(address(2), 'e').1, Some('d'));
        slots.release(address(1), first);
        slots.release(address(1), first);
        assert_eq!(slots.occupied(), 1);
    }

    #[test]
    fn addresses_of_one_host_share_a_connection_limit() {
        let shares_limit = |left: &str, right: &str| {
            let [left, right] = [left, right].map(|text| text.parse::<IpAddr>().unwrap());
            LimitKey::from(left) == LimitKey::from(right)
        };
        assert!(shares_limit("2001:db8::1", "2001:db8::ffff:1"));
        assert!(!shares_limit("2001:db8::1", "2001:db8:0:1::1"));
        assert!(shares_limit("10.0.0.1", "::ffff:10.0.0.1"));
        assert!(!shares_limit("10.0.0.1", "10.0.0.2"));
    }
}
