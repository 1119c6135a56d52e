//! Finds the user whose program has opened a TCP connection on this machine, as `ss` does: by `sock_diag(7)`, which
//! looks one socket up, or by reading all of them from `/proc/net` if the kernel lacks that module.
//!
//! The kernel lists a socket that its program has closed as root's, so only established sockets with an inode count.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};

use nix::libc::{AF_INET, AF_INET6, IPPROTO_TCP, NLM_F_REQUEST};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const TCP_ESTABLISHED: u8 = 1;

/// The sizes of `nlmsghdr` and `inet_diag_req_v2`.
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: usize = 56;

/// Where `inet_diag_msg` has the state, the user and the inode.
const STATE_AT: usize = 1;
const USER_AT: usize = 64;
const INODE_AT: usize = 68;

/// Returns the id of the user who has connected from `client` to `server`, if that is a program in this network
/// namespace. It may block.
pub fn tcp_client_user(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let [client, server] = [client, server].map(|it| SocketAddr::new(it.ip().to_canonical(), it.port()));
    by_netlink(client, server).or_else(|| by_proc(client, server))
}

fn by_netlink(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let padded = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    };
    let family = if client.is_ipv4() { AF_INET } else { AF_INET6 };
    let request = [
        &((HEADER_BYTES + REQUEST_BYTES) as u32).to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &(NLM_F_REQUEST as u16).to_ne_bytes(),
        // No sequence number, and no port id.
        &[0; 8],
        &[family as u8, IPPROTO_TCP as u8, 0, 0],
        &(1_u32 << TCP_ESTABLISHED).to_ne_bytes(),
        &client.port().to_be_bytes(),
        &server.port().to_be_bytes(),
        &padded(client),
        &padded(server),
        // Any interface, and no cookie.
        &[0; 4],
        &[0xff; 8],
    ];
    let kernel =
        socket_with(AddressFamily::NETLINK, SocketType::DGRAM, SocketFlags::CLOEXEC, Some(netlink::SOCK_DIAG)).ok()?;
    send(&kernel, &request.concat(), SendFlags::empty()).ok()?;
    // The kernel has answered by the time that `send` returns.
    let mut reply = [0; 1024];
    let (length, _) = recv(&kernel, &mut reply[..], RecvFlags::DONTWAIT).ok()?;
    let (header, found) = reply[..length].split_first_chunk::<HEADER_BYTES>()?;
    let number = |at: usize| Some(u32::from_ne_bytes(*found.get(at..)?.first_chunk()?));
    // Without such a connection, the kernel answers with an error, or with a socket that listens on the client's port.
    let is_found = header[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() && found.get(STATE_AT) == Some(&TCP_ESTABLISHED);
    number(USER_AT).filter(|_| is_found && number(INODE_AT).is_some_and(|inode| inode != 0))
}

/// An IPv6 socket may have an IPv4 connection, so both tables are read.
fn by_proc(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    [("/proc/net/tcp", false), ("/proc/net/tcp6", true)].into_iter().find_map(|(table, is_ipv6)| {
        let wanted = [in_table(client, is_ipv6), in_table(server, is_ipv6), format!("{TCP_ESTABLISHED:02X}")];
        BufReader::new(File::open(table).ok()?).lines().map_while(Result::ok).find_map(|line| {
            let fields: Vec<_> = line.split_whitespace().collect();
            let [_, from, to, state, _, _, _, user, _, inode, ..] = fields[..] else { return None };
            user.parse().ok().filter(|_| wanted == [from, to, state] && inode != "0")
        })
    })
}

/// Writes an address as these tables do: in words of four bytes, each in the byte order of the machine.
fn in_table(address: SocketAddr, is_ipv6: bool) -> String {
    let octets = match address.ip() {
        IpAddr::V4(ip) if is_ipv6 => ip.to_ipv6_mapped().octets().to_vec(),
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let words: String = octets.as_chunks().0.iter().map(|word| format!("{:08X}", u32::from_ne_bytes(*word))).collect();
    format!("{words}:{:04X}", address.port())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use rustix::process::geteuid;

    use super::*;

    #[test]
    fn a_connection_has_a_user_until_its_client_closes_it() {
        for (listen, dial) in [("127.0.0.1", "127.0.0.1"), ("127.0.0.1", "::ffff:127.0.0.1"), ("::1", "::1")] {
            let listener = TcpListener::bind((listen, 0)).unwrap();
            let server = listener.local_addr().unwrap();
            let connection = TcpStream::connect((dial, server.port())).unwrap();
            let (_accepted, client) = listener.accept().unwrap();
            assert_eq!([by_netlink(client, server), by_proc(client, server)], [Some(geteuid().as_raw()); 2], "{dial}");
            assert_eq!(tcp_client_user(server, SocketAddr::new(server.ip(), 1)), None, "it only listens");
            drop(connection);
            assert_eq!(tcp_client_user(client, server), None, "{dial}");
        }
    }
}
