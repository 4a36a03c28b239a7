//! Allocates ports for the processes of a test, so that test programs can run side by side.
//!
//! Each test program reserves a block of ports for as long as it lives. It holds a socket with the name of the block.
//! The blocks are below the ephemeral port range.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::Mutex;

const FIRST: u16 = 12_000;
/// More than a program needs at a time, so that a port is not reused soon.
const BLOCK: u16 = 500;
const BLOCKS: u16 = 40;

struct Block {
    first: u16,
    next: u16,
    _reservation: UnixListener,
}

impl Block {
    fn take() -> Self {
        // Each test can be a process of its own. It should not get the ports of the test that has just ended.
        let start = u16::try_from(std::process::id() % u32::from(BLOCKS * BLOCK)).expect("a number of ports");
        for number in (0..BLOCKS).map(|offset| (start + offset) % BLOCKS) {
            let name = format!("quorate-test-ports-{number}");
            let name = SocketAddr::from_abstract_name(name).expect("a short name");
            if let Ok(reservation) = UnixListener::bind_addr(&name) {
                return Self { first: FIRST + number * BLOCK, next: start / BLOCKS, _reservation: reservation };
            }
        }
        panic!("{BLOCKS} programs with tests run already");
    }
}

/// A port that is free for UDP and TCP, and that this program has not given out lately.
pub fn free_port() -> u16 {
    static RESERVED_BLOCK: Mutex<Option<Block>> = Mutex::new(None);
    let mut block = RESERVED_BLOCK.lock().expect("the block of ports");
    let block = block.get_or_insert_with(Block::take);
    for _ in 0..BLOCK {
        let port = block.first + block.next;
        block.next = (block.next + 1) % BLOCK;
        let addr = (Ipv4Addr::LOCALHOST, port);
        if UdpSocket::bind(addr).is_ok() && TcpListener::bind(addr).is_ok() {
            return port;
        }
    }
    panic!("none of the {BLOCK} ports from {} is free", block.first);
}
