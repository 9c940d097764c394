//! Responds to DNS queries for the `consul` zone, without I/O. Other zones are refused, so the
//! server never recurses.

mod zone;

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::{IpAddr, SocketAddr};

use coffer_core::number::saturate;
use domain::base::iana::{Class, Opcode, OptRcode, Rtype};
use domain::base::message_builder::{AdditionalBuilder, PushError, RecordSectionBuilder};
use domain::base::opt::OptRecord;
use domain::base::{
    Message, MessageBuilder, Name, ParsedName, Question, Serial, StaticCompressor, ToName, Ttl,
};
use domain::dep::octseq::Array;
use domain::rdata::{A, Aaaa, Soa, Srv};

pub use zone::Catalog;
use zone::Entry;

/// The size limit for a query, which leaves room for the longest name and EDNS padding.
pub const QUERY_BYTES_MAX: usize = 1_232;
/// The size limit for a UDP response without EDNS.
const PLAIN_BYTES_MAX: u16 = 512;
/// The size limit with EDNS. It bounds the traffic that a forged query can direct at a victim.
const EDNS_BYTES_MAX: u16 = 1_232;
const TCP_BYTES_MAX: usize = 65_535;
/// The size of an OPT record without options.
const OPT_BYTES: usize = 11;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Udp,
    Tcp,
}

type Buffer<'a> = StaticCompressor<&'a mut Array<TCP_BYTES_MAX>>;
type Query<'a> = Question<ParsedName<&'a [u8]>>;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Record {
    Address(IpAddr),
    Service(SocketAddr),
    Soa,
}

/// Returns the response to a message, or `None` if it must be ignored. `seed` determines the order
/// of the records.
pub fn respond(
    message: &[u8],
    transport: Transport,
    catalog: &impl Catalog,
    seed: u64,
) -> Option<Vec<u8>> {
    // Responding to a response would let one forged packet start an endless loop between servers.
    let message = Message::from_slice(message).ok().filter(|message| !message.header().qr())?;
    let edns = message.opt();
    let (code, mut records) = match parse(message).and_then(|query| resolve(&query, catalog)) {
        Ok(records) => (OptRcode::NOERROR, records),
        Err(code) => (code, Vec::new()),
    };

    // Sorting by a hash shuffles the records, and also puts duplicates next to each other.
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    records.sort_by_cached_key(|record| hasher.hash_one((seed, *record)));
    records.dedup();

    let mut buffer = Array::new();
    let mut builder = MessageBuilder::from_target(StaticCompressor::new(&mut buffer)).ok()?;
    builder.set_push_limit(max_response_len(transport, edns.as_ref()));

    // The response is authoritative only if the query was looked up in this zone.
    let header = builder.header_mut();
    header.set_id(message.header().id());
    header.set_qr(true);
    header.set_opcode(message.header().opcode());
    header.set_rd(message.header().rd());
    header.set_aa([OptRcode::NOERROR, OptRcode::NXDOMAIN].contains(&code));
    header.set_rcode(code.rcode());

    // Even an error repeats the question, provided that there is exactly one.
    let mut builder = match message.sole_question() {
        Ok(query) => write_sections(builder, &query, &records).ok()?,
        Err(_) => builder.additional(),
    };

    if let Some(edns) = edns {
        // `max_response_len` has left room for this record.
        builder.clear_push_limit();
        let pushed = builder.opt(|opt| {
            opt.set_udp_payload_size(saturate::<u16>(QUERY_BYTES_MAX));
            opt.set_dnssec_ok(edns.dnssec_ok());
            opt.set_rcode(code);
            Ok(())
        });
        pushed.ok()?;
    }
    Some(builder.as_slice().to_vec())
}

fn parse(message: &Message<[u8]>) -> Result<Query<'_>, OptRcode> {
    if message.header().opcode() != Opcode::QUERY {
        return Err(OptRcode::NOTIMP);
    }
    let query = message.sole_question().map_err(|_| OptRcode::FORMERR)?;
    match (message.header_counts().arcount(), message.opt().map(|edns| edns.version())) {
        (0, None) | (1, Some(0)) => Ok(query),
        (1, Some(_)) => Err(OptRcode::BADVERS),
        _ => Err(OptRcode::FORMERR),
    }
}

/// Returns the records that answer a query. Anything outside the `consul` zone is refused.
fn resolve(query: &Query<'_>, catalog: &impl Catalog) -> Result<Vec<Record>, OptRcode> {
    let query_type = query.qtype();
    let raw_labels = query.qname().iter().filter(|label| !label.is_root());
    let lowercase: Vec<_> = raw_labels
        .map(|label| String::from_utf8_lossy(label.as_slice()).to_ascii_lowercase())
        .collect();
    let labels: Vec<_> = lowercase.iter().map(String::as_str).collect();

    let [subdomain @ .., "consul"] = labels.as_slice() else { return Err(OptRcode::REFUSED) };
    let is_zone_transfer = [Rtype::AXFR, Rtype::IXFR].contains(&query_type);
    if query.qclass() != Class::IN || is_zone_transfer {
        return Err(OptRcode::REFUSED);
    }

    // An address answers only a query for its own family, or for any type.
    let address_record = |ip: IpAddr| {
        let record_type = if ip.is_ipv4() { Rtype::A } else { Rtype::AAAA };
        [record_type, Rtype::ANY].contains(&query_type).then_some(Record::Address(ip))
    };
    Ok(match zone::find(subdomain, catalog).ok_or(OptRcode::NXDOMAIN)? {
        Entry::Apex if query_type == Rtype::SOA => vec![Record::Soa],
        Entry::Apex | Entry::Branch => Vec::new(),
        Entry::Host(ip) => address_record(ip).into_iter().collect(),
        Entry::Service(addresses) if query_type == Rtype::SRV => {
            addresses.into_iter().map(Record::Service).collect()
        }
        Entry::Service(addresses) => {
            addresses.iter().map(SocketAddr::ip).filter_map(address_record).collect()
        }
    })
}

/// Returns how many bytes the response may use, apart from its OPT record.
fn max_response_len(transport: Transport, edns: Option<&OptRecord<&[u8]>>) -> usize {
    let offered = edns.map_or(0, OptRecord::udp_payload_size);
    let total = match transport {
        Transport::Udp => offered.clamp(PLAIN_BYTES_MAX, EDNS_BYTES_MAX).into(),
        Transport::Tcp => TCP_BYTES_MAX,
    };
    total.saturating_sub(edns.map_or(0, |_| OPT_BYTES))
}

/// Writes the question and as many records as fit. If an answer does not fit, it sets the
/// truncation flag, which tells the client to retry over TCP.
fn write_sections<'a>(
    builder: MessageBuilder<Buffer<'a>>,
    query: &Query<'_>,
    records: &[Record],
) -> Result<AdditionalBuilder<Buffer<'a>>, PushError> {
    let mut question = builder.question();
    question.push(query)?;

    let mut answer = question.answer();
    for record in records {
        if push(&mut answer, query.qname(), *record).is_err() {
            answer.header_mut().set_tc(true);
            return Ok(answer.additional());
        }
    }

    // The SOA record tells resolvers how long to cache a negative answer (RFC 2308). A refused or
    // malformed query is not answered authoritatively, and gets none.
    let mut authority = answer.authority();
    if records.is_empty() && authority.header().aa() {
        push(&mut authority, &name("consul"), Record::Soa)?;
    }

    // Add the addresses of the SRV targets, which saves the client a query for each.
    let targets = records.iter().filter_map(|record| match record {
        Record::Service(address) => Some(address.ip()),
        Record::Address(_) | Record::Soa => None,
    });
    let mut additional = authority.additional();
    for ip in targets.collect::<BTreeSet<_>>() {
        // The client can look up the addresses that do not fit, so this is not a truncation.
        if push(&mut additional, &name(&zone::address_name(ip)), Record::Address(ip)).is_err() {
            break;
        }
    }
    Ok(additional)
}

fn push<'a>(
    section: &mut impl RecordSectionBuilder<Buffer<'a>>,
    owner: &impl ToName,
    record: Record,
) -> Result<(), PushError> {
    match record {
        Record::Address(IpAddr::V4(ip)) => section.push((owner, Ttl::ZERO, A::new(ip))),
        Record::Address(IpAddr::V6(ip)) => section.push((owner, Ttl::ZERO, Aaaa::new(ip))),
        Record::Service(address) => {
            let target = name(&zone::address_name(address.ip()));
            section.push((owner, Ttl::ZERO, Srv::new(1, 1, address.port(), target)))
        }
        Record::Soa => {
            // These are Consul's values. The last one keeps resolvers from caching a missing name.
            let [refresh, retry, expire, minimum] = [3_600, 600, 86_400, 0].map(Ttl::from_secs);
            let server = name("ns.consul");
            let contact = name("hostmaster.consul");
            let soa = Soa::new(server, contact, Serial(1), refresh, retry, expire, minimum);
            section.push((owner, Ttl::ZERO, soa))
        }
    }
}

fn name(text: &str) -> Name<Array<64>> {
    Name::from_chars(text.chars()).expect("the zone's own names are short and valid")
}

#[cfg(test)]
mod tests;
