//! Opens the UDP sockets of the workers.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket as StdSocket};

use socket2::{Domain, Protocol, SockRef, Socket, Type};

use super::family::Family;
use super::shared::Shared;
use super::udp_socket::UdpSocket;

/// Size of the socket buffers that are requested, because datagrams come in bursts. The kernel grants less if
/// `net.core.rmem_max` is lower.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;

/// The sockets of one worker for the link to other nodes.
pub struct LinkSockets {
    /// Receives at the address of the link, which all workers share.
    pub receiver: UdpSocket,
    /// Sends from a port of its own, so that other nodes spread the datagrams of different workers over theirs.
    pub sender: UdpSocket,
}

/// Binds a socket to show that no other program has the port. The workers' sockets cannot show that, because they would
/// share the port with it. Close the result before they are bound.
pub fn probe(address: SocketAddr) -> io::Result<StdSocket> {
    let socket = StdSocket::bind(address)?;
    // If another thread starts a process just now, the child keeps this socket open until it runs its program. Linux
    // reads the option at each later bind, so that copy does not lock the workers out.
    SockRef::from(&socket).set_reuse_port(true)?;
    Ok(socket)
}

/// Opens the link at an address, with two sockets for each worker. Port 0 picks a free port.
pub fn open_links(address: SocketAddr, workers: usize) -> io::Result<(SocketAddr, Vec<LinkSockets>)> {
    let address = probe(address)?.local_addr()?;
    let open = |address: SocketAddr, is_shared: bool| -> io::Result<UdpSocket> {
        let socket = new_socket(address)?;
        if address.is_ipv6() {
            // A node that listens at all addresses is reached over IPv4 too.
            socket.set_only_v6(false)?;
        }
        Ok(UdpSocket::new(bind(socket, address, is_shared)?, address.ip()))
    };
    let sender = SocketAddr::new(address.ip(), 0);
    let sockets =
        (0..workers).map(|_| Ok(LinkSockets { receiver: open(address, true)?, sender: open(sender, false)? }));
    Ok((address, sockets.collect::<io::Result<_>>()?))
}

/// Opens a socket for clients. The workers share the address, and the kernel spreads clients over their sockets.
pub fn bind_clients(address: SocketAddr) -> io::Result<UdpSocket> {
    UdpSocket::for_clients(bind(new_socket(address)?, address, true)?, address.ip())
}

/// Binds a socket with large buffers. If `is_shared`, others can be bound to the same address.
fn bind(socket: Socket, address: SocketAddr, is_shared: bool) -> io::Result<StdSocket> {
    socket.set_reuse_port(is_shared)?;
    socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES)?;
    socket.set_send_buffer_size(SOCKET_BUFFER_BYTES)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// The address at which the relayed ports of a family are opened.
pub fn relay_ip(shared: &Shared, family: Family) -> IpAddr {
    let any = if family == Family::V4 { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
    shared.addresses.load().bound[family].or(shared.settings.listen[family]).unwrap_or(any)
}

/// Opens the socket of a relayed address. It is not shared.
pub fn bind_relay(ip: IpAddr, port: u16) -> io::Result<UdpSocket> {
    let address = SocketAddr::new(ip, port);
    let socket = new_socket(address)?;
    socket.bind(&address.into())?;
    Ok(UdpSocket::new(socket.into(), ip))
}

fn new_socket(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    // By default Linux sets "don't fragment" on IPv4. A router before a narrow path then drops the datagram, and tells
    // this node and not the client (RFC 8656, section 14).
    waystation_platform::allow_fragments(&socket);
    socket.set_nonblocking(true)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use rustix::net::sockopt::{Ipv4PathMtuDiscovery, ip_mtu_discover};

    use super::*;

    #[test]
    fn a_probe_that_is_still_open_stops_another_server_but_not_the_workers() {
        let inherited = probe(([127, 0, 0, 1], 0).into()).unwrap();
        let address = inherited.local_addr().unwrap();
        assert_eq!(probe(address).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        let _workers = [(); 2].map(|()| bind_clients(address).unwrap());
        drop(inherited);
        assert_eq!(probe(address).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn routers_may_fragment_relayed_datagrams() {
        let ip = IpAddr::from([127, 0, 0, 1]);
        for socket in [bind_relay(ip, 0).unwrap(), bind_clients((ip, 0).into()).unwrap()] {
            assert_eq!(ip_mtu_discover(&socket), Ok(Ipv4PathMtuDiscovery::DONT));
        }
    }
}
