//! UDP sockets. Clients accept responses only from the address to which they have sent the request. So if a socket for
//! clients listens at all addresses of the machine, the kernel reports the destination of each datagram, and the
//! response is sent from there.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket as StdSocket};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::sync::atomic::{AtomicU64, Ordering};

use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::sockopt::{Ipv4PacketInfo, Ipv6RecvPacketInfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, RecvMsg, SockaddrStorage, recvmsg, sendmsg, setsockopt,
};
use smallvec::SmallVec;

use waystation_platform::BatchReader;

pub struct UdpSocket {
    socket: StdSocket,
    ip: IpAddr,
    /// Whether the kernel reports the destination of each datagram.
    has_packet_info: bool,
    /// The last iteration of the event loop at which several datagrams are expected.
    busy_until: AtomicU64,
}

/// A datagram that was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arrival {
    pub bytes: usize,
    pub from: SocketAddr,
    /// The address of this machine to which it was sent.
    pub to: IpAddr,
}

/// Message headers for one read, by kind of socket. The kernel also records there how long each address and each
/// control message was, and writes no more than that at the next read. So only sockets with the same address family and
/// the same use of packet info can share them.
#[derive(Default)]
pub struct Headers([BatchReader; 4]);

/// The source address of a datagram in the kernel's format.
enum Source {
    V4(in_pktinfo),
    V6(in6_pktinfo),
}

impl UdpSocket {
    pub fn new(socket: StdSocket, ip: IpAddr) -> Self {
        Self { socket, ip, has_packet_info: false, busy_until: AtomicU64::new(0) }
    }

    /// Wraps a socket for clients that is bound to `ip`.
    pub fn for_clients(socket: StdSocket, ip: IpAddr) -> io::Result<Self> {
        match ip {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => setsockopt(&socket, Ipv4PacketInfo, &true)?,
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => setsockopt(&socket, Ipv6RecvPacketInfo, &true)?,
            _ => {}
        }
        Ok(Self { has_packet_info: ip.is_unspecified(), ..Self::new(socket, ip) })
    }

    /// Whether several datagrams may wait at this iteration of the event loop, because the last read brought several,
    /// or the socket is ready again at once.
    pub fn is_busy(&self, iteration: u64) -> bool {
        iteration <= self.busy_until.load(Ordering::Relaxed)
    }

    /// Records how many datagrams were read at an iteration.
    pub fn record_read(&self, iteration: u64, datagrams: usize) {
        self.busy_until.store(if datagrams > 1 { u64::MAX } else { iteration + 1 }, Ordering::Relaxed);
    }

    /// Reads one datagram. `control` comes from [`control_space`], and can be reused.
    pub fn receive(&self, buffer: &mut [u8], control: &mut [u8]) -> io::Result<Arrival> {
        if !self.has_packet_info {
            return self.socket.recv_from(buffer).map(|(bytes, from)| Arrival { bytes, from, to: self.ip });
        }
        let fd = self.socket.as_raw_fd();
        let mut buffers = [IoSliceMut::new(buffer)];
        let message = recvmsg(fd, &mut buffers, Some(control), MsgFlags::empty())?;
        self.arrival(&message).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Reads the datagrams that wait, one into each buffer. An unreadable one is `None`.
    pub fn receive_many<'a>(
        &self,
        buffers: &'a mut [[IoSliceMut<'a>; 1]],
        headers: &'a mut Headers,
        arrivals: &mut Vec<Option<Arrival>>,
    ) -> io::Result<()> {
        let kind = usize::from(self.ip.is_ipv6()) + 2 * usize::from(self.has_packet_info);
        let control = || self.has_packet_info.then(control_space);
        let messages = headers.0[kind].read(self.socket.as_raw_fd(), buffers, control)?;
        arrivals.extend(messages.map(|message| self.arrival(&message)));
        Ok(())
    }

    fn arrival(&self, message: &RecvMsg<'_, '_, SockaddrStorage>) -> Option<Arrival> {
        let from = message.address.as_ref().and_then(address)?;
        let to = message.cmsgs().ok()?.find_map(destination).unwrap_or(self.ip);
        Some(Arrival { bytes: message.bytes, from, to })
    }

    /// Sends a datagram. Clients receive it from the address `from` of this machine.
    pub fn send(&self, from: IpAddr, to: SocketAddr, data: &[u8]) -> io::Result<()> {
        if self.has_packet_info && !from.is_unspecified() {
            self.send_message(from, to, &[IoSlice::new(data)], None)
        } else {
            self.socket.send_to(data, to).map(drop)
        }
    }

    /// Sends several datagrams as one message, which the kernel segments. All have the size of the first, except that
    /// the last one may be shorter.
    pub fn send_run(&self, from: IpAddr, to: SocketAddr, run: &[IoSlice<'_>]) -> io::Result<()> {
        let segment = run.first().and_then(|first| u16::try_from(first.len()).ok());
        self.send_message(from, to, run, segment)
    }

    fn send_message(
        &self,
        from: IpAddr,
        to: SocketAddr,
        parts: &[IoSlice<'_>],
        segment: Option<u16>,
    ) -> io::Result<()> {
        let source = (self.has_packet_info && !from.is_unspecified()).then(|| Source::from(from));
        let source = source.as_ref().map(Source::message);
        let segment = segment.as_ref().map(waystation_platform::udp_segments).transpose()?;
        let control: SmallVec<_, 2> = source.into_iter().chain(segment).collect();
        let to = SockaddrStorage::from(to);
        sendmsg(self.socket.as_raw_fd(), parts, &control, MsgFlags::empty(), Some(&to))?;
        Ok(())
    }
}

impl AsFd for UdpSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl From<IpAddr> for Source {
    fn from(ip: IpAddr) -> Self {
        match ip {
            IpAddr::V4(ip) => Self::V4(in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: in_addr { s_addr: u32::from_ne_bytes(ip.octets()) },
                ipi_addr: in_addr { s_addr: 0 },
            }),
            IpAddr::V6(ip) => Self::V6(in6_pktinfo { ipi6_addr: in6_addr { s6_addr: ip.octets() }, ipi6_ifindex: 0 }),
        }
    }
}

impl Source {
    fn message(&self) -> ControlMessage<'_> {
        match self {
            Self::V4(info) => ControlMessage::Ipv4PacketInfo(info),
            Self::V6(info) => ControlMessage::Ipv6PacketInfo(info),
        }
    }
}

pub fn control_space() -> Vec<u8> {
    nix::cmsg_space!(in_pktinfo, in6_pktinfo)
}

/// The destination address in a control message.
fn destination(message: ControlMessageOwned) -> Option<IpAddr> {
    match message {
        ControlMessageOwned::Ipv4PacketInfo(info) => Some(IpAddr::from(info.ipi_spec_dst.s_addr.to_ne_bytes())),
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(IpAddr::from(info.ipi6_addr.s6_addr)),
        _ => None,
    }
}

fn address(address: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| SocketAddr::from(*v4));
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| SocketAddr::from(*v6)))
}
