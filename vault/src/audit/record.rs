//! One audit record as bytes: version u8 | at u64 | uid u32 | pid u32 | call u16 | outcome u32 | log index u64
//! | has request u8 | request 16 | objects u16 | object 25 ... | node 25
//!
//! The node is the manager that took the call. Version 1 has none. Version 3 is version 2 with the certificates that the
//! call's entry gave out, before the node: count u8 | length u8, record ...
//! Version 4 is version 3, be it without any of these, with the certificate of a caller on another machine before the node:
//! length u16, name | length u8, serial number
//! Version 5 is for several calls: has a certificate u8 | that, as in version 4 | number of calls u32, before the node.
//! Version 6 is version 5 with four texts before the node, each length u16, text: identity, login, binding, detail.
//! Version 7 is version 6 with two more texts: the caller's address, and the note.

use std::sync::Arc;

use pki::client::Holder;
use pki::issued::Record as Issued;
use vault_core::access::Call;
use vault_core::attribution::{Attribution, Note};
use vault_core::command::Actor;
use vault_core::id::{NodeId, ObjectId};
use vault_core::time::Timestamp;

const VERSION: u8 = 2;
/// The same with certificates.
const VERSION_WITH_ISSUED: u8 = 3;
/// The same with a caller's certificate.
const VERSION_WITH_CLIENT: u8 = 4;
/// For several calls.
const VERSION_OF_SEVERAL: u8 = 5;
/// The same with who it was, and by which right.
const VERSION_WITH_ATTRIBUTION: u8 = 6;
/// The same with an address and a note.
const VERSION_WITH_NOTE: u8 = 7;
/// The same without the node.
const VERSION_WITHOUT_NODE: u8 = 1;
/// In place of a node that is not known.
const NO_NODE: [u8; ID_BYTES] = [0; ID_BYTES];
const ID_BYTES: usize = 25;
/// Objects of one record; a batch of more is told by its first ones.
const OBJECTS_MAX: usize = 1_000;
/// The same for a change that was refused: whoever asks for it again and again is not to fill the files by that.
const REFUSED_OBJECTS_MAX: usize = 10;

/// Who called what, with what outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Counted from 1, without holes.
    pub number: u64,
    pub at: Timestamp,
    pub actor: Actor,
    pub attribution: Option<Box<Attribution>>,
    pub touched: Vec<ObjectId>,
    /// gRPC's code.
    pub outcome: u32,
    pub request: Option<[u8; 16]>,
    /// The log index, for calls that went through the log.
    pub index: u64,
    /// The certificates that its entry gave out.
    pub issued: Vec<Arc<Issued>>,
    /// How many calls it stands for.
    pub times: u32,
}

impl Record {
    /// Without the objects past those that a record names: few for a call that changed nothing.
    pub(super) fn cut(mut self) -> Self {
        let is_refused = self.index != 0 && self.outcome != 0;
        self.touched.truncate(if is_refused { REFUSED_OBJECTS_MAX } else { OBJECTS_MAX });
        self.touched.shrink_to_fit();
        let of_state = self.attribution.as_mut().map(|one| std::mem::take(&mut one.note));
        if self.actor.note == Note::NONE {
            self.actor.note = of_state.unwrap_or_default();
        }
        self
    }

    /// Whether it changed something. Reads and logins go through the log, too, but are far too many to stand among changes.
    pub(super) fn is_of_change(&self) -> bool {
        let call = Call::from_number(self.actor.call);
        self.index != 0
            && self.outcome == 0
            && !matches!(call, Some(Call::SecretsRead | Call::AccessLogin | Call::AccessLogout))
    }

    fn version(&self) -> u8 {
        match (&self.actor.client, self.issued.as_slice()) {
            _ if self.actor.address.is_some() || self.actor.note != Note::NONE => VERSION_WITH_NOTE,
            _ if self.attribution.is_some() => VERSION_WITH_ATTRIBUTION,
            _ if self.times != 1 => VERSION_OF_SEVERAL,
            (Some(_), _) => VERSION_WITH_CLIENT,
            (None, []) => VERSION,
            (None, _) => VERSION_WITH_ISSUED,
        }
    }

    /// The record's bytes. Its number is the place where it stands.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(64 + self.touched.len() * ID_BYTES);
        let version = self.version();
        bytes.push(version);
        bytes.extend_from_slice(&self.at.nanos().to_le_bytes());
        bytes.extend_from_slice(&self.actor.uid.to_le_bytes());
        bytes.extend_from_slice(&self.actor.pid.to_le_bytes());
        bytes.extend_from_slice(&self.actor.call.to_le_bytes());
        bytes.extend_from_slice(&self.outcome.to_le_bytes());
        bytes.extend_from_slice(&self.index.to_le_bytes());
        bytes.push(u8::from(self.request.is_some()));
        bytes.extend_from_slice(&self.request.unwrap_or_default());
        let objects = self.touched.iter();
        let count = u16::try_from(objects.len()).unwrap_or(u16::MAX);
        bytes.extend_from_slice(&count.to_le_bytes());
        for object in objects {
            bytes.extend_from_slice(object.as_bytes());
        }
        if version != VERSION {
            bytes.push(u8::try_from(self.issued.len()).unwrap_or(u8::MAX));
        }
        for issued in &self.issued {
            let issued = issued.encode();
            bytes.push(u8::try_from(issued.len()).unwrap_or(u8::MAX));
            bytes.extend_from_slice(&issued);
        }
        if version >= VERSION_OF_SEVERAL {
            bytes.push(u8::from(self.actor.client.is_some()));
        }
        if let Some(client) = &self.actor.client {
            let serial = client.serial();
            put_text(&mut bytes, client.name());
            bytes.push(u8::try_from(serial.len()).unwrap_or(u8::MAX));
            bytes.extend_from_slice(serial);
        }
        if version >= VERSION_OF_SEVERAL {
            bytes.extend_from_slice(&self.times.to_le_bytes());
        }
        if version >= VERSION_WITH_ATTRIBUTION {
            let nobody = Attribution::default();
            let Attribution { identity, login, binding, detail, .. } =
                self.attribution.as_deref().unwrap_or(&nobody);
            for text in [identity, login, binding, detail] {
                put_text(&mut bytes, text);
            }
        }
        if version >= VERSION_WITH_NOTE {
            put_text(
                &mut bytes,
                &self.actor.address.map_or_else(String::new, |one| one.to_string()),
            );
            put_text(&mut bytes, self.actor.note.as_str());
        }
        let node = self.actor.node.map_or(NO_NODE, |node| *node.object().as_bytes());
        bytes.extend_from_slice(&node);
        bytes
    }

    /// Reads a record; `None` for one of a newer version.
    pub(super) fn decode(number: u64, bytes: &[u8]) -> Option<Self> {
        let (version, rest) = bytes.split_first()?;
        if !(VERSION_WITHOUT_NODE..=VERSION_WITH_NOTE).contains(version) {
            return None;
        }
        let mut rest = rest;
        let at = Timestamp::from_nanos(u64::from_le_bytes(take(&mut rest)?));
        let mut actor = Actor {
            uid: u32::from_le_bytes(take(&mut rest)?),
            pid: u32::from_le_bytes(take(&mut rest)?),
            call: u16::from_le_bytes(take(&mut rest)?),
            ..Actor::NOBODY
        };
        let outcome = u32::from_le_bytes(take(&mut rest)?);
        let index = u64::from_le_bytes(take(&mut rest)?);
        let (rest_len, node) = match *version {
            VERSION_WITHOUT_NODE => (rest.len(), None),
            _ => (rest.len().checked_sub(ID_BYTES)?, rest.last_chunk::<ID_BYTES>()),
        };
        if let Some(node) = node.filter(|node| **node != NO_NODE) {
            actor.node = Some(NodeId::parse(std::str::from_utf8(node).ok()?).ok()?);
        }
        let mut rest = rest.get(..rest_len)?;
        let [has_request] = take::<1>(&mut rest)?;
        let request = Some(take(&mut rest)?).filter(|_| has_request == 1);
        let count = usize::from(u16::from_le_bytes(take(&mut rest)?));
        let (ids, mut rest) = rest.split_at_checked(count * ID_BYTES)?;
        let ids = ids.chunks_exact(ID_BYTES);
        let ids = ids.map(|id| ObjectId::parse(std::str::from_utf8(id).ok()?).ok());
        let touched = ids.collect::<Option<_>>()?;
        let issued = match *version {
            VERSION_WITH_ISSUED => Some(take_issued(&mut rest)?).filter(|all| !all.is_empty())?,
            VERSION_WITH_CLIENT.. => take_issued(&mut rest)?,
            _ => Vec::new(),
        };
        let has_client = match *version {
            VERSION_WITH_CLIENT => true,
            VERSION_OF_SEVERAL.. => take::<1>(&mut rest)? == [1],
            _ => false,
        };
        if has_client {
            actor.client = Some(Arc::new(take_client(&mut rest)?));
        }
        let times = match *version {
            VERSION_OF_SEVERAL.. => u32::from_le_bytes(take(&mut rest)?),
            _ => 1,
        };
        let attribution = match *version {
            VERSION_WITH_ATTRIBUTION.. => Some(Box::new(take_attribution(&mut rest)?)),
            _ => None,
        };
        if *version >= VERSION_WITH_NOTE {
            actor.address = take_text(&mut rest)?.parse().ok();
            actor.note = Note::new(take_text(&mut rest)?);
        }
        if has_request > 1 || !rest.is_empty() {
            return None;
        }
        Some(Self {
            number,
            at,
            actor,
            attribution,
            touched,
            outcome,
            request,
            index,
            issued,
            times,
        })
    }
}

fn take_issued(bytes: &mut &[u8]) -> Option<Vec<Arc<Issued>>> {
    let [count] = take(bytes)?;
    let one = |_| {
        let [length] = take(bytes)?;
        let (record, rest) = bytes.split_at_checked(usize::from(length))?;
        *bytes = rest;
        Issued::decode(record).map(Arc::new)
    };
    (0..count).map(one).collect()
}

fn put_text(bytes: &mut Vec<u8>, text: &str) {
    let length = text.floor_char_boundary(u16::MAX.into());
    bytes.extend_from_slice(&u16::try_from(length).unwrap_or(u16::MAX).to_le_bytes());
    bytes.extend_from_slice(&text.as_bytes()[..length]);
}

fn take_text<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let length = usize::from(u16::from_le_bytes(take(bytes)?));
    let (text, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    std::str::from_utf8(text).ok()
}

fn take_attribution(bytes: &mut &[u8]) -> Option<Attribution> {
    let mut text = || take_text(bytes).map(str::to_owned);
    Some(Attribution {
        identity: text()?,
        login: text()?,
        binding: text()?,
        detail: text()?,
        note: Note::NONE,
    })
}

fn take_client(bytes: &mut &[u8]) -> Option<Holder> {
    let name = take_text(bytes)?;
    let [length] = take(bytes)?;
    let (serial, rest) = bytes.split_at_checked(usize::from(length))?;
    *bytes = rest;
    Some(Holder::new(name, serial))
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (part, rest) = bytes.split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*part)
}

#[cfg(test)]
mod tests {
    use pki::issued::{CHAIN_START, Facts};

    use super::*;

    #[test]
    fn a_record_reads_as_it_was_written_and_no_other_way() {
        let record = Record {
            number: 7,
            at: Timestamp::from_nanos(9),
            actor: Actor {
                uid: 1000,
                pid: 77,
                call: 20,
                node: Some(NodeId::from_entropy([3; 17])),
                ..Actor::NOBODY
            },
            attribution: None,
            touched: vec![ObjectId::from_entropy([1; 17]), ObjectId::from_entropy([2; 17])],
            outcome: 6,
            request: Some([8; 16]),
            index: 42,
            issued: Vec::new(),
            times: 1,
        };
        let certificate = |n| Issued::after(n, CHAIN_START, 9, Facts::of("no certificate"));
        let issued = vec![Arc::new(certificate(0)), Arc::new(certificate(1))];
        let with_issued = Record { issued, ..record.clone() };
        let client = Some(Arc::new(Holder::new("laptop", &[0x4a, 0x3f])));
        let with_client = Record {
            actor: Actor { client, ..record.actor.clone() },
            issued: Vec::new(),
            ..record.clone()
        };
        let with_both = Record { actor: with_client.actor.clone(), ..with_issued.clone() };
        let several = Record { times: 9, ..record.clone() };
        let several_of_client = Record { times: 9, ..with_client.clone() };
        let [identity, login, binding, detail] =
            ["alice", "session 1", "shop admin shop-*", "logout"].map(str::to_owned);
        let attribution =
            Some(Box::new(Attribution { identity, login, binding, detail, note: Note::NONE }));
        for (golden, record) in [
            ("audit-record-6", Record { attribution, ..record.clone() }),
            ("audit-record-2", record),
            ("audit-record-5", several),
            ("audit-record-5-client", several_of_client),
            ("audit-record-3", with_issued),
            ("audit-record-4", with_client),
            ("audit-record-4-issued", with_both),
        ] {
            let bytes = record.encode();
            crate::testing::assert_golden(golden, &bytes);
            assert_eq!(Record::decode(7, &bytes), Some(record));
            for cut in 0..bytes.len() {
                assert_eq!(Record::decode(7, &bytes[..cut]), None, "cut at {cut}");
            }
        }
    }

    #[test]
    fn a_record_without_a_node_still_reads() {
        let bytes = crate::testing::golden("audit-record");
        let record = Record::decode(7, &bytes).unwrap();
        assert_eq!((record.actor.uid, record.actor.node, record.index), (1000, None, 42));
    }
}
