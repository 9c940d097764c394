//! The file with a manager's peer keys, which authenticate it to other managers. The file is sealed
//! under the disk key.
//!
//! The file body has five parts, each encoded as `length u32 | bytes`: the current key, the next
//! key (empty if there is none), the rollovers, and the index (u64) and members of the membership
//! that the manager joined with.

use coffer_core::node::KeyPin;
use coffer_core::node::peer_set::MemberList;
use coffer_os::entropy;
use coffer_pki::key::{KeyDocument, KeyError, SigningKey};
use coffer_pki::public::KeyDigest;
use coffer_pki::rollover::{ROLLOVERS_MAX, Rollover};
use zeroize::Zeroizing;

use super::node::Membership;
use super::seal::{FileError, FileFormat, join_parts, open_file, seal_file, split_parts};
use super::{managers, rollovers};

/// The name of the peer key file in the cluster directory.
pub const NAME: &str = "peer";
const FORM: FileFormat = FileFormat { magic: b"COFFPER1", version: 1 };

/// A private key for connections between managers.
pub struct PeerKey {
    /// The private key in PKCS #8 DER format.
    document: Zeroizing<Vec<u8>>,
    pin: KeyPin,
}

/// The contents of the file.
pub struct PeerKeys {
    pub current: PeerKey,
    /// The next key. It is written to disk before it is announced, and is used once every voter
    /// knows it.
    pub next: Option<PeerKey>,
    /// Each earlier key's signature on its successor, oldest first. A manager that was removed or
    /// missed a key change uses these signatures to authenticate this manager's probe replies.
    pub rollovers: Vec<Rollover>,
    /// The membership at the time that this manager joined. These peers are accepted until the log
    /// has a later membership. The list is empty on the cluster's first manager.
    pub joined: MemberList,
}

impl PeerKey {
    pub fn generate() -> Result<Self, KeyError> {
        Self::parse(KeyDocument::generate(&entropy::source())?.expose())
    }

    fn parse(document: &[u8]) -> Result<Self, KeyError> {
        let digest = SigningKey::parse(document, &entropy::source())?.public_key().digest();
        Ok(Self { document: Zeroizing::new(document.to_vec()), pin: KeyPin(*digest.bytes()) })
    }

    /// Returns the digest that identifies this key in the membership.
    pub fn pin(&self) -> KeyPin {
        self.pin
    }

    /// Returns the private key as PKCS #8 in DER.
    pub fn expose(&self) -> &[u8] {
        &self.document
    }
}

impl PeerKeys {
    /// Generates a manager's first key.
    pub fn generate() -> Result<Self, KeyError> {
        let (rollovers, joined) = Default::default();
        Ok(Self { current: PeerKey::generate()?, next: None, rollovers, joined })
    }

    /// Signs `next` with the current key, and then makes it the current key.
    pub fn switch_to(&mut self, next: PeerKey, membership: Membership) -> Result<(), KeyError> {
        let random = entropy::source();
        let old = SigningKey::parse(self.current.expose(), &random)?;
        let node = (membership.cluster.as_str(), membership.node.as_str());
        self.rollovers.push(Rollover::sign(&old, node, KeyDigest::from_bytes(next.pin.0))?);
        self.rollovers.drain(..self.rollovers.len().saturating_sub(ROLLOVERS_MAX));
        (self.current, self.next) = (next, None);
        Ok(())
    }

    /// Encodes and seals the file. The nonce must be random.
    pub fn to_file(&self, disk_key: &[u8; 32], context: &[u8], nonce: [u8; 24]) -> Vec<u8> {
        let mut members = Vec::new();
        managers::put_list(&mut members, &self.joined.members);
        let body = join_parts(&[
            self.current.expose(),
            self.next.as_ref().map_or(&[], PeerKey::expose),
            &rollovers::to_file(&self.rollovers),
            &self.joined.index.to_le_bytes(),
            &members,
        ]);
        seal_file(FORM, disk_key, nonce, context, &body)
    }

    /// Decrypts and parses the file.
    pub fn parse(disk_key: &[u8; 32], context: &[u8], file: &[u8]) -> Result<Self, FileError> {
        let body = open_file(NAME, FORM, disk_key, context, file)?;
        Self::parse_body(&body).ok_or(FileError::Content { file: NAME, offset: 40 })
    }

    fn parse_body(body: &[u8]) -> Option<Self> {
        let [current, next, rollover_bytes, index, mut members] = split_parts(body)?;
        let index = u64::from_le_bytes(index.try_into().ok()?);
        Some(Self {
            current: PeerKey::parse(current).ok()?,
            next: (!next.is_empty()).then(|| PeerKey::parse(next)).transpose().ok()?,
            rollovers: rollovers::parse(rollover_bytes),
            joined: MemberList { index, members: managers::read_list(&mut members)? },
        })
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::id::{ClusterId, NodeId};
    use coffer_core::node::manager_list::ListedManager;
    use static_assertions::assert_not_impl_any;

    use super::*;

    assert_not_impl_any!(PeerKey: std::fmt::Debug, std::fmt::Display, Clone, PartialEq);

    #[test]
    fn peer_file_round_trips_and_rejects_corruption() {
        let cluster = ClusterId::from_entropy([1; 17]);
        let node = NodeId::from_entropy([2; 17]);
        let mut keys = PeerKeys::generate().unwrap();
        let first = keys.current.pin();
        let membership = Membership { cluster, node, raft_id: 1, recovery_epoch: 1 };
        keys.switch_to(PeerKey::generate().unwrap(), membership).unwrap();
        keys.next = Some(PeerKey::generate().unwrap());
        let member = ListedManager { id: node, raft_id: 1, addr: "a".into(), keys: vec![first] };
        keys.joined = MemberList { index: 7, members: vec![member] };

        let file = keys.to_file(&[1; 32], b"node", [2; 24]);
        let parsed = PeerKeys::parse(&[1; 32], b"node", &file).ok().unwrap();
        let pins = |keys: &PeerKeys| (keys.current.pin(), keys.next.as_ref().map(PeerKey::pin));
        assert_eq!((pins(&parsed), &parsed.joined), (pins(&keys), &keys.joined));
        let [old, new] = [first, parsed.current.pin()].map(|pin| KeyDigest::from_bytes(pin.0));
        let names = (cluster.as_str(), node.as_str());
        assert!(coffer_pki::rollover::is_key_trusted(&[old], &parsed.rollovers, names, new));
        assert!(PeerKeys::parse(&[1; 32], b"another node", &file).is_err());
        for offset in 0..file.len() {
            let mut altered = file.clone();
            altered[offset] ^= 1;
            assert!(PeerKeys::parse(&[1; 32], b"node", &altered).is_err(), "byte {offset}");
        }
    }
}
