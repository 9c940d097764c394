//! The fuzz target for DNS queries.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use coffer_compat_consul::dns::{Catalog, Transport, respond};

/// A catalog in which a service has two instances for each byte of its name.
struct FakeCatalog;

impl Catalog for FakeCatalog {
    fn service(&self, name: &str, _: Option<&str>) -> Vec<SocketAddr> {
        let address_pair = |(number, _)| [([number; 4], 80).into(), ([number; 16], 80).into()];
        (0..=u8::MAX).zip(name.bytes()).flat_map(address_pair).collect()
    }

    fn node(&self, _: &str) -> Option<IpAddr> {
        Some(Ipv6Addr::LOCALHOST.into())
    }
}

/// Checks that every query gets a bounded response, and that nothing else gets one.
pub fn dns(data: &[u8]) {
    for (transport, limit) in [(Transport::Udp, 1_232), (Transport::Tcp, 65_535)] {
        let response = respond(data, transport, &FakeCatalog, 0);
        assert_eq!(response.is_some(), data.len() >= 12 && data[2] & 0x80 == 0);
        let Some(response) = response else { return };
        assert!(response.len() <= limit);
        assert_eq!(response[..2], data[..2], "the ID must be copied");
        assert_eq!(response[3] & 0x80, 0, "recursion must not be offered");
        assert_eq!(respond(&response, transport, &FakeCatalog, 0), None);
    }
}
