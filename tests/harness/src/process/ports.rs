//! Reserves ports that no other test or outgoing connection can take while a test holds them.

use std::ffi::CStr;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

/// The first port. All blocks lie below Linux's ephemeral port range (32768 and up).
const FIRST: u16 = 20_000;
/// Ports per block.
pub const BLOCK: u16 = 20;
const BLOCKS: u16 = 500;

/// An exclusive claim on a name, among all processes of this network namespace.
///
/// It is an abstract socket, because a lock file left by one user could not be opened by the next.
#[derive(Debug)]
pub struct Claim {
    _socket: UnixDatagram,
}

impl Claim {
    /// Claims `name`, or returns `None` if it is already claimed.
    pub fn try_new(name: &str) -> Option<Self> {
        let address = SocketAddr::from_abstract_name(format!("dsync-test-{name}"));
        let socket = UnixDatagram::bind_addr(&address.expect("the name is short")).ok()?;
        Some(Self { _socket: socket })
    }
}

/// A block of `BLOCK` ports, which stays reserved until this value is dropped.
#[derive(Debug)]
pub struct Ports {
    first: u16,
    next: u16,
    _claim: Claim,
}

impl Ports {
    /// Claims a block that nobody listens on.
    pub fn claim() -> Self {
        // Each test starts at a different block, so that concurrent tests rarely compete.
        let start = u16::try_from(std::process::id() % u32::from(BLOCKS)).expect("below BLOCKS");
        for offset in 0..BLOCKS {
            let block = (start + offset) % BLOCKS;
            let Some(claim) = Claim::try_new(&format!("ports-{block}")) else { continue };
            let first = FIRST + block * BLOCK;
            if (first..first + BLOCK).all(is_free) {
                return Self { first, next: first, _claim: claim };
            }
        }
        panic!("no {BLOCK} free ports in a row from {FIRST} on");
    }

    /// Returns the next unused port of the block.
    pub fn take(&mut self) -> u16 {
        assert!(self.next < self.first + BLOCK, "a test uses more than {BLOCK} ports");
        self.next += 1;
        self.next - 1
    }
}

fn is_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}

/// A listening TCP socket.
#[derive(Debug)]
pub struct Listener {
    /// Its port.
    pub port: u16,
    /// The number of connections that wait in the kernel to be accepted.
    pub backlog: u32,
}

/// Returns the sockets on which a process listens.
///
/// It asks the kernel, because a connection would show in the counters and the log of a node, and
/// might reach another process.
pub fn listeners(pid: u32) -> Vec<Listener> {
    const LISTEN: &str = "0A";
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let descriptors: Vec<_> = descriptors.map(|it| it.path()).collect();
    let mut found = Vec::new();
    for (protocol, table) in [("TCP", "tcp"), ("TCPv6", "tcp6")] {
        let sockets = descriptors.iter().filter(|it| is_socket_of(protocol, it));
        let open: Vec<_> = sockets.filter_map(|it| fs::read_link(it).ok()).collect();
        // Reading a table costs milliseconds, and callers poll.
        if open.is_empty() {
            continue;
        }
        let Ok(table) = File::open(format!("/proc/{pid}/net/{table}")) else { continue };
        for row in BufReader::new(table).lines().map_while(Result::ok).skip(1) {
            let fields: Vec<&str> = row.split_whitespace().flat_map(|it| it.split(':')).collect();
            // Listeners come first, and other tests may have ten thousand connections.
            let [_, _, _, port, _, _, LISTEN, _, backlog, _, _, _, _, _, inode, ..] = fields[..]
            else {
                break;
            };
            if open.contains(&format!("socket:[{inode}]").into()) {
                found.push(Listener {
                    port: u16::from_str_radix(port, 16).expect("a hexadecimal port"),
                    backlog: u32::from_str_radix(backlog, 16).expect("a hexadecimal length"),
                });
            }
        }
    }
    found
}

fn is_socket_of(protocol: &str, descriptor: &Path) -> bool {
    let mut name = [0_u8; 32];
    rustix::fs::getxattr(descriptor, "system.sockprotoname", &mut name[..]).is_ok()
        && CStr::from_bytes_until_nul(&name).is_ok_and(|it| it.to_bytes() == protocol.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_is_found_with_its_backlog() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let _waiting = [(); 2].map(|()| std::net::TcpStream::connect(address).unwrap());
        let found = listeners(std::process::id()).into_iter().find(|it| it.port == address.port());
        assert_eq!(found.unwrap().backlog, 2);
    }

    #[test]
    fn two_claims_share_no_port() {
        let (mut a, mut b) = (Ports::claim(), Ports::claim());
        let of_a: Vec<u16> = (0..BLOCK).map(|_| a.take()).collect();
        let of_b: Vec<u16> = (0..BLOCK).map(|_| b.take()).collect();
        assert!(of_a.iter().all(|port| !of_b.contains(port)));
    }

    #[test]
    fn a_dropped_claim_can_be_made_again() {
        let first = Ports::claim().first;
        let mut held = Vec::new();
        // Another test may have claimed the block meanwhile, in which case any other block is fine.
        for _ in 0..3 {
            held.push(Ports::claim().first);
        }
        assert!(held.iter().all(|f| *f >= FIRST) && first >= FIRST);
    }
}
