//! Tests for sizes and malformed messages. The system tests check the records with `dig`.

use domain::base::iana::Rcode;

use super::*;

const QUERY: &[u8] = b"id\x01\0\0\x01\0\0\0\0\0\0\x03web\x07service\x06consul\0\0\x21\0\x01";

/// A catalog in which every service has this many instances.
struct Instances(u32);

impl Catalog for Instances {
    fn service(&self, _: &str, _: Option<&str>) -> Vec<SocketAddr> {
        (0..self.0).map(|number| (number.to_be_bytes(), 80).into()).collect()
    }

    fn node(&self, _: &str) -> Option<IpAddr> {
        None
    }
}

fn with_byte(offset: usize, byte: u8) -> Vec<u8> {
    let mut query = QUERY.to_vec();
    query[offset] = byte;
    query
}

fn with_edns(size: u16) -> Vec<u8> {
    [&with_byte(11, 1)[..], &[0, 0, 41], &size.to_be_bytes(), &[0; 6]].concat()
}

#[test]
fn dns_responses_are_truncated_at_the_size_limit() {
    for (query, transport, limit) in [
        (QUERY.to_vec(), Transport::Udp, 512),
        (with_edns(0), Transport::Udp, 512),
        (with_edns(1_232), Transport::Udp, 1_232),
        (with_edns(u16::MAX), Transport::Udp, 1_232),
        (with_edns(512), Transport::Tcp, 65_535),
    ] {
        let bytes = respond(&query, transport, &Instances(2_000), 0).unwrap();
        assert!((limit - 50..=limit).contains(&bytes.len()), "{limit}: {}", bytes.len());
        let response = Message::from_slice(&bytes).unwrap();
        assert!(response.header().tc(), "{limit}");
        assert_eq!(response.opt().is_some(), query != QUERY, "{limit}");
    }
}

#[test]
fn omitted_additional_records_are_not_a_truncation() {
    let bytes = respond(QUERY, Transport::Udp, &Instances(10), 0).unwrap();
    let response = Message::from_slice(&bytes).unwrap();
    assert_eq!((response.header().tc(), response.header_counts().ancount()), (false, 10));
    assert!(response.header_counts().arcount() < 10);
}

#[test]
fn malformed_dns_messages_are_rejected_or_ignored() {
    let pointer_loop = [&QUERY[..12], b"\xc0\x0c\0\x01\0\x01"].concat();
    for (case, query, expected) in [
        ("short header", QUERY[..11].to_vec(), None),
        ("response", with_byte(2, 0x80), None),
        ("update", with_byte(2, 5 << 3), Some(Rcode::NOTIMP)),
        ("no question", with_byte(5, 0), Some(Rcode::FORMERR)),
        ("two questions", with_byte(5, 2), Some(Rcode::FORMERR)),
        ("missing record", with_byte(11, 1), Some(Rcode::FORMERR)),
        ("pointer loop", pointer_loop, Some(Rcode::FORMERR)),
        ("zone transfer", with_byte(QUERY.len() - 3, 252), Some(Rcode::REFUSED)),
    ] {
        let bytes = respond(&query, Transport::Udp, &Instances(1), 0);
        let code = bytes.as_ref().map(|bytes| Message::from_slice(bytes).unwrap().header().rcode());
        assert_eq!(code, expected, "{case}");
        assert!(bytes.unwrap_or_default().len() <= query.len(), "{case}");
    }
}
