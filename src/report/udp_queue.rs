//! Counts the datagrams that the kernel dropped because the socket's queue was full, from `/proc/net/udp`.
//!
//! `procfs` 0.18 omits that column from its socket tables.

use std::net::SocketAddr;

/// Datagrams dropped at this socket since it was bound, or `None` if unknown.
pub(crate) fn drop_count(bind_addr: SocketAddr) -> Option<u64> {
    let table = if bind_addr.is_ipv6() { "/proc/self/net/udp6" } else { "/proc/self/net/udp" };
    parse_drops(&std::fs::read_to_string(table).ok()?, bind_addr.port())
}

/// Returns the last column of the lines with this local port.
fn parse_drops(table: &str, port: u16) -> Option<u64> {
    let port = format!("{port:04X}");
    let lines = table.lines().skip(1).filter_map(|line| {
        let mut columns = line.split_whitespace();
        let (_, local_port) = columns.nth(1)?.rsplit_once(':')?;
        if local_port == port { columns.next_back()?.parse::<u64>().ok() } else { None }
    });
    lines.reduce(|sum, drops| sum + drops)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_are_read_from_the_last_column_for_the_port() {
        const TABLE: &str = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode ref pointer drops
  388: 0100007F:2EE0 00000000:0000 07 00000000:00000000 00:00000000 00000000     0        0 3184 2 00000000d1c0 17
  389: 0100007F:2EE1 00000000:0000 07 00000000:00000000 00:00000000 00000000     0        0 3185 2 00000000d1c1 5
";
        assert_eq!(
            (parse_drops(TABLE, 12_000), parse_drops(TABLE, 12_001), parse_drops(TABLE, 12_002)),
            (Some(17), Some(5), None)
        );
    }

    #[test]
    fn a_socket_of_this_process_is_found() {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        assert_eq!(drop_count(socket.local_addr().unwrap()), Some(0));
    }
}
