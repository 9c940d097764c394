//! The file that records this node's key changes, each as the old key's signature on the new key
//! (see `coffer_pki::rollover`). The signatures are public, so the file is not encrypted. It is
//! kept across promotions and demotions, so that a worker that was offline during both still
//! recognizes this node.
//!
//! The file lists the rollovers oldest first, each as `length u8 | bytes`.

use std::io;

use coffer_os::entropy;
use coffer_pki::key::{KeyError, SigningKey};
use coffer_pki::rollover::{ROLLOVERS_MAX, Rollover};

use super::dir::{Dir, replace};
use super::node::Membership;

/// The file name in the cluster directory.
pub const NAME: &str = "rollovers";

/// Reads the rollovers. Returns an empty list if the node has never changed its key.
pub fn read(dir: &dyn Dir) -> Vec<Rollover> {
    dir.read(NAME).map_or_else(|_| Vec::new(), |file| parse(&file))
}

/// Appends a signature on `next` by the private key `current`, unless they are the same key. Call
/// this before `next` is used.
pub fn append(
    dir: &dyn Dir,
    membership: Membership,
    current: &[u8],
    next: &[u8],
) -> io::Result<()> {
    let Some(rollover) = sign(membership, current, next).map_err(io::Error::other)? else {
        return Ok(());
    };
    let mut rollovers = read(dir);
    rollovers.push(rollover);
    replace(dir, NAME, &to_file(&rollovers[rollovers.len().saturating_sub(ROLLOVERS_MAX)..]))
}

/// Copies the file into the directory for this node's next role.
pub fn copy(from: &dyn Dir, to: &dyn Dir) -> io::Result<()> {
    replace(to, NAME, &to_file(&read(from)))
}

fn sign(membership: Membership, current: &[u8], next: &[u8]) -> Result<Option<Rollover>, KeyError> {
    let random = entropy::source();
    let current = SigningKey::parse(current, &random)?;
    let next = SigningKey::parse(next, &random)?.public_key().digest();
    let node = (membership.cluster.as_str(), membership.node.as_str());
    (current.public_key().digest() != next)
        .then(|| Rollover::sign(&current, node, next))
        .transpose()
}

/// Encodes the file.
pub fn to_file(rollovers: &[Rollover]) -> Vec<u8> {
    let parts = rollovers.iter().flat_map(|rollover| {
        let bytes = rollover.encode();
        let length = u8::try_from(bytes.len()).expect("keys and signatures are short");
        std::iter::once(length).chain(bytes)
    });
    parts.collect()
}

/// Parses the file, skipping invalid or truncated entries.
pub fn parse(file: &[u8]) -> Vec<Rollover> {
    let mut rest = file;
    let rollovers = std::iter::from_fn(|| {
        let (length, tail) = rest.split_first()?;
        let (bytes, tail) = tail.split_at_checked(usize::from(*length))?;
        rest = tail;
        Some(Rollover::decode(bytes))
    });
    rollovers.flatten().collect()
}

#[cfg(test)]
mod tests {
    use coffer_pki::key::KeyDocument;
    use coffer_pki::public::KeyDigest;

    use super::*;

    #[test]
    fn rollovers_round_trip_and_invalid_ones_are_skipped() {
        let random = entropy::source();
        let key = KeyDocument::generate(&random).unwrap();
        let key = SigningKey::parse(key.expose(), &random).unwrap();
        let rollover_to = |n: u8| Rollover::sign(&key, ("c", "n"), KeyDigest::from_bytes([n; 32]));
        let rollovers = [1, 2, 3].map(|n| rollover_to(n).unwrap());
        let file = to_file(&rollovers);
        assert_eq!(parse(&file), rollovers);
        assert_eq!(parse(&file[..file.len() - 1]), rollovers[..2]);
        let mut altered = file;
        altered[1] = 0;
        assert_eq!(parse(&altered), rollovers[1..], "an invalid curve point is skipped");
    }
}
