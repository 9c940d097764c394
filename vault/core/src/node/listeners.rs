//! Finds the sockets listening on an address in the kernel's socket tables. The tables do not say
//! which process owns them.

use std::net::{IpAddr, SocketAddr};

/// The state code of a listening socket (see proc_pid_net(5)).
const LISTEN_STATE: &str = "0A";
/// The number of hex digits in one 32-bit word of an address.
const WORD_DIGITS: usize = 8;

/// Returns the inodes of the listening sockets that conflict with an address. `table` has the
/// format of `/proc/net/tcp`.
pub fn conflicting_inodes(table: &str, addr: SocketAddr) -> Vec<&str> {
    let inode_of = |line| {
        let mut fields = str::split_whitespace(line);
        // The columns are the entry number, local address, remote address and state, followed by
        // queues, timers and the owner.
        let local = fields.nth(1)?;
        let state = fields.nth(1)?;
        let inode = fields.nth(5)?;
        let local = parse_kernel_address(local).filter(|_| state == LISTEN_STATE)?;
        let is_wildcard = local.ip().is_unspecified() || addr.ip().is_unspecified();
        let conflicts = local.port() == addr.port() && (is_wildcard || local.ip() == addr.ip());
        conflicts.then_some(inode)
    };
    table.lines().filter_map(inode_of).collect()
}

/// Parses an address in the kernel's format: hex words in native byte order, followed by the port.
fn parse_kernel_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let words = ip.as_bytes().chunks(WORD_DIGITS).map(|digits| {
        let digits = std::str::from_utf8(digits).ok()?;
        Some(u32::from_str_radix(digits, 16).ok()?.to_ne_bytes())
    });
    let bytes = words.collect::<Option<Vec<[u8; 4]>>>()?.concat();
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes.as_slice()).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(ip: IpAddr, port: u16, state: &str, inode: u32) -> String {
        let bytes = match ip {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        let words = bytes.chunks(4).map(|word| u32::from_ne_bytes(word.try_into().unwrap()));
        let words: Vec<String> = words.map(|word| format!("{word:08X}")).collect();
        let ip = words.concat();
        format!(
            "   0: {ip}:{port:04X} 00000000:0000 {state} 00000000:00000000 00:00000000 00000000     0        0 {inode} 1 0000 100 0 0 10 0\n"
        )
    }

    #[test]
    fn listeners_conflict_on_same_or_wildcard_address() {
        let table = [
            "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n"
                .to_owned(),
            line("127.0.0.1".parse().unwrap(), 2377, "0A", 11),
            line("127.0.0.1".parse().unwrap(), 2377, "01", 12),
            line("127.0.0.2".parse().unwrap(), 2377, "0A", 13),
            line("::".parse().unwrap(), 2378, "0A", 14),
            line("::ffff:127.0.0.1".parse().unwrap(), 2379, "0A", 15),
            "cut: 0100".to_owned(),
        ]
        .concat();
        for (addr, expected) in [
            ("127.0.0.1:2377", &["11"][..]),
            ("0.0.0.0:2377", &["11", "13"]),
            ("[::]:2377", &["11", "13"]),
            ("127.0.0.3:2377", &[]),
            ("10.0.0.1:2378", &["14"]),
            ("127.0.0.1:2379", &["15"]),
            ("127.0.0.1:2380", &[]),
        ] {
            assert_eq!(conflicting_inodes(&table, addr.parse().unwrap()), expected, "{addr}");
        }
    }
}
