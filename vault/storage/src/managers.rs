//! The file that lists the managers known to a node, with their keys. A worker trusts this list,
//! and a new manager falls back on it if it is demoted before it receives the log.
//!
//! The file body has two lists: the managers that the node accepts assignments from, and the
//! electors, whose reports can change that list (see `coffer_core::node::manager_list`). A list is
//! a u16 count, followed by `node ID 25 | Raft ID u64 | address length u8 | address | key count u8
//! | keys, 32 each` for each manager.

use coffer_core::id::NodeId;
use coffer_core::node::manager_list::{ListedManager, TrustedManagers};
use coffer_core::node::{KEY_DIGEST_BYTES, KeyPin};

use super::seal::{FileError, FileFormat, open_file, seal_file};

/// The file name in the cluster directory.
pub const NAME: &str = "managers";
const FORM: FileFormat = FileFormat { magic: b"COFFMGR1", version: 1 };
const ID_BYTES: usize = 25;

/// Encodes and seals the file. The nonce must be random.
pub fn to_file(
    trusted: &TrustedManagers,
    disk_key: &[u8; 32],
    context: &[u8],
    nonce: [u8; 24],
) -> Vec<u8> {
    let mut body = Vec::new();
    put_list(&mut body, &trusted.managers);
    put_list(&mut body, &trusted.electors);
    seal_file(FORM, disk_key, nonce, context, &body)
}

pub(super) fn put_list(body: &mut Vec<u8>, list: &[ListedManager]) {
    let count = u16::try_from(list.len()).expect("there are at most 64 managers");
    body.extend_from_slice(&count.to_le_bytes());
    for manager in list {
        put_manager(body, manager);
    }
}

fn put_manager(body: &mut Vec<u8>, manager: &ListedManager) {
    let to_u8 =
        |length: usize| u8::try_from(length).expect("address lengths and key counts fit in a byte");
    body.extend_from_slice(manager.id.as_str().as_bytes());
    body.extend_from_slice(&manager.raft_id.to_le_bytes());
    body.push(to_u8(manager.addr.len()));
    body.extend_from_slice(manager.addr.as_bytes());
    body.push(to_u8(manager.keys.len()));
    manager.keys.iter().for_each(|key| body.extend_from_slice(&key.0));
}

/// Decrypts and parses the file.
pub fn parse(
    disk_key: &[u8; 32],
    context: &[u8],
    file: &[u8],
) -> Result<TrustedManagers, FileError> {
    let body = open_file(NAME, FORM, disk_key, context, file)?;
    let mut rest = body.as_slice();
    let lists = (read_list(&mut rest), read_list(&mut rest));
    match lists {
        (Some(managers), Some(electors)) if rest.is_empty() => {
            Ok(TrustedManagers { managers, electors })
        }
        _ => Err(FileError::Content { file: NAME, offset: 40 }),
    }
}

/// Consumes the next `count` bytes.
fn take<'a>(rest: &mut &'a [u8], count: usize) -> Option<&'a [u8]> {
    let (bytes, remaining) = rest.split_at_checked(count)?;
    *rest = remaining;
    Some(bytes)
}

fn read_number(rest: &mut &[u8]) -> Option<usize> {
    take(rest, 1)?.first().copied().map(usize::from)
}

pub(super) fn read_list(rest: &mut &[u8]) -> Option<Vec<ListedManager>> {
    let count = u16::from_le_bytes(take(rest, 2)?.try_into().ok()?);
    (0..count).map(|_| read_manager(rest)).collect()
}

fn read_manager(rest: &mut &[u8]) -> Option<ListedManager> {
    let id = NodeId::parse(std::str::from_utf8(take(rest, ID_BYTES)?).ok()?).ok()?;
    let raft_id = u64::from_le_bytes(take(rest, 8)?.try_into().ok()?);
    let length = read_number(rest)?;
    let addr = String::from_utf8(take(rest, length)?.to_vec()).ok()?;
    let count = read_number(rest)?;
    let keys = take(rest, count.checked_mul(KEY_DIGEST_BYTES)?)?.chunks(KEY_DIGEST_BYTES);
    let keys = keys.map(|key| Some(KeyPin(key.try_into().ok()?))).collect::<Option<_>>()?;
    Some(ListedManager { id, raft_id, addr, keys })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manager_list_round_trips_and_rejects_corruption() {
        let manager = |n: u8, keys: &[u8]| ListedManager {
            id: NodeId::from_entropy([n; 17]),
            raft_id: n.into(),
            addr: format!("192.0.2.{n}:2377"),
            keys: keys.iter().map(|key| KeyPin([*key; 32])).collect(),
        };
        let managers = vec![manager(1, &[1, 2]), manager(2, &[])];
        let trusted = TrustedManagers { managers, electors: vec![manager(3, &[3])] };
        let file = to_file(&trusted, &[1; 32], b"node", [2; 24]);
        coffer_testkit::assert_golden("managers", &file);
        assert_eq!(parse(&[1; 32], b"node", &file).as_ref(), Ok(&trusted));
        parse(&[1; 32], b"another", &file).unwrap_err();
        for offset in 0..file.len() {
            let mut altered = file.clone();
            altered[offset] ^= 1;
            assert!(parse(&[1; 32], b"node", &altered).is_err(), "byte {offset}");
        }
    }
}
