//! The file in which a worker stores addresses: its own address, in case it is promoted, and the
//! managers' last known addresses. A cluster directory that contains this file belongs to a worker.
//!
//! The file body is the worker's address, a u16 count, and each manager's node ID and address. Each
//! string is encoded as `length u16 | bytes`.

use super::seal::{FileError, FileFormat, open_file, seal_file};

/// The file name in the cluster directory.
pub const NAME: &str = "worker";
const FORM: FileFormat = FileFormat { magic: b"COFFWRK1", version: 1 };

/// A manager's ID and address, as announced to nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub node_id: String,
    pub addr: String,
}

/// The contents of the worker file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WorkerAddresses {
    /// This node's address, as `IP:PORT`.
    pub local_addr: String,
    pub managers: Vec<Peer>,
}

impl WorkerAddresses {
    /// Encodes and seals the file. The nonce must be random.
    pub fn to_file(&self, disk_key: &[u8; 32], context: &[u8], nonce: [u8; 24]) -> Vec<u8> {
        let mut body = Vec::new();
        put_string(&mut body, &self.local_addr);
        let count = u16::try_from(self.managers.len()).expect("there are at most 64 managers");
        body.extend_from_slice(&count.to_le_bytes());
        for manager in &self.managers {
            put_string(&mut body, &manager.node_id);
            put_string(&mut body, &manager.addr);
        }
        seal_file(FORM, disk_key, nonce, context, &body)
    }

    /// Decrypts and parses the file.
    pub fn parse(disk_key: &[u8; 32], context: &[u8], file: &[u8]) -> Result<Self, FileError> {
        let body = open_file(NAME, FORM, disk_key, context, file)?;
        Self::read(&body).ok_or(FileError::Content { file: NAME, offset: 40 })
    }

    fn read(body: &[u8]) -> Option<Self> {
        let (local_addr, rest) = read_string(body)?;
        let (count, mut rest) = rest.split_first_chunk::<2>()?;
        let mut managers = Vec::new();
        for _ in 0..u16::from_le_bytes(*count) {
            let (node_id, tail) = read_string(rest)?;
            let (addr, tail) = read_string(tail)?;
            managers.push(Peer { node_id, addr });
            rest = tail;
        }
        rest.is_empty().then_some(Self { local_addr, managers })
    }
}

fn put_string(body: &mut Vec<u8>, text: &str) {
    let length = u16::try_from(text.len()).expect("IDs and addresses are short");
    body.extend_from_slice(&length.to_le_bytes());
    body.extend_from_slice(text.as_bytes());
}

fn read_string(body: &[u8]) -> Option<(String, &[u8])> {
    let (length, rest) = body.split_first_chunk::<2>()?;
    let (text, rest) = rest.split_at_checked(usize::from(u16::from_le_bytes(*length)))?;
    Some((String::from_utf8(text.to_vec()).ok()?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_file_round_trips_and_rejects_corruption() {
        let manager = Peer { node_id: "n".into(), addr: "192.0.2.1:2377".into() };
        let addresses =
            WorkerAddresses { local_addr: "192.0.2.9:2377".into(), managers: vec![manager] };
        let file = addresses.to_file(&[1; 32], b"node", [2; 24]);
        coffer_testkit::assert_golden("worker", &file);
        assert_eq!(WorkerAddresses::parse(&[1; 32], b"node", &file).as_ref(), Ok(&addresses));
        WorkerAddresses::parse(&[1; 32], b"another", &file).unwrap_err();
        for offset in 0..file.len() {
            let mut altered = file.clone();
            altered[offset] ^= 1;
            assert!(WorkerAddresses::parse(&[1; 32], b"node", &altered).is_err(), "byte {offset}");
        }
    }
}
