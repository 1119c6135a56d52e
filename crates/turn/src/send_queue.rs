//! The datagrams of a batch, which are sent together.
//!
//! Most CPU time of a relay is the kernel's, for each call that sends. So few calls send the datagrams of a flow: those
//! of one size form one message, which the kernel segments behind its network stack (generic segmentation offload,
//! UDP_SEGMENT).

use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use nix::libc::{EINVAL, EIO, EMSGSIZE};
use smallvec::SmallVec;

use waystation_domain::clock::Millis;

use super::buffers::HEADROOM;
use super::refusal::DropReason;
use super::udp_socket::UdpSocket;

/// Most datagrams of one message, by the limit of older kernels.
const MAX_RUN: usize = 64;

/// Most bytes of one message, by the same kernels. More does not fit into an IPv4 packet of 65,520 bytes.
const MAX_RUN_BYTES: usize = 65_492;

/// Time for which a size counts as refused, because paths and devices change.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct SendQueue {
    /// The addresses of the memory of [`super::buffers::Buffers`]. Data in it is not copied.
    buffers: Range<usize>,
    /// The flows of these datagrams, in the order in which they are sent.
    flows: Vec<Flow>,
    datagrams: Vec<Datagram>,
    refusal: Option<Refusal>,
}

/// The kernel or a device does not segment messages into datagrams of this size or larger ones.
struct Refusal {
    bytes: usize,
    /// The address of the peer if the path to it is the reason.
    to: Option<IpAddr>,
    until: Millis,
}

struct Datagram {
    /// The index of its flow in the queue.
    flow: usize,
    /// A header that has yet to be written in front of the data.
    header: Option<[u8; HEADROOM]>,
    data: Data,
}

/// Datagrams of one flow leave in the order in which they were added.
struct Flow {
    socket: Arc<UdpSocket>,
    from: IpAddr,
    to: SocketAddr,
}

/// Data that is stored until its batch is handled.
pub enum Data {
    /// In this range of the buffers.
    Read(Range<usize>),
    Copied(Vec<u8>),
}

impl Data {
    pub fn bytes<'a>(&'a self, buffers: &'a [u8]) -> &'a [u8] {
        match self {
            Self::Read(range) => buffers.get(range.clone()).unwrap_or_default(),
            Self::Copied(data) => data,
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Read(range) => range.len(),
            Self::Copied(data) => data.len(),
        }
    }
}

impl Datagram {
    fn write_header(&mut self, buffers: &mut [u8]) {
        if let (Some(header), Data::Read(range)) = (self.header.take(), &mut self.data) {
            range.start -= HEADROOM;
            buffers[range.start..range.start + HEADROOM].copy_from_slice(&header);
        }
    }
}

impl SendQueue {
    /// Creates a queue that does not copy data from the memory at these addresses.
    pub fn new(buffers: Range<usize>) -> Self {
        Self { buffers, ..Self::default() }
    }

    pub fn store(&self, data: &[u8]) -> Data {
        self.range(data).map_or_else(|| Data::Copied(data.to_vec()), Data::Read)
    }

    /// Adds a datagram with an optional header. Clients receive it from the address `from` of this machine.
    pub fn push(
        &mut self,
        socket: &Arc<UdpSocket>,
        (from, to): (IpAddr, SocketAddr),
        header: Option<[u8; HEADROOM]>,
        data: &[u8],
    ) {
        let is_same = |flow: &Flow| Arc::ptr_eq(&flow.socket, socket) && (flow.to, flow.from) == (to, from);
        // The search begins at the end, because datagrams of one flow often follow each other.
        let flow = self.flows.iter().rposition(is_same).unwrap_or_else(|| {
            self.flows.push(Flow { socket: socket.clone(), from, to });
            self.flows.len() - 1
        });
        self.datagrams.push(match self.range(data) {
            Some(range) => Datagram { flow, header, data: Data::Read(range) },
            None => {
                let copy = [header.as_slice().as_flattened(), data].concat();
                Datagram { flow, header: None, data: Data::Copied(copy) }
            }
        });
    }

    /// The range of data in the buffers, if there is room for a header in front of it.
    fn range(&self, data: &[u8]) -> Option<Range<usize>> {
        let start = data.as_ptr().addr().checked_sub(self.buffers.start)?;
        let end = start + data.len();
        (start >= HEADROOM && end <= self.buffers.len()).then_some(start..end)
    }

    /// Sends all datagrams. `on_drop` gets the reason and the number of those that are lost.
    pub fn send(&mut self, buffers: &mut [u8], now: Millis, mut on_drop: impl FnMut(DropReason, usize)) {
        self.datagrams.iter_mut().for_each(|datagram| datagram.write_header(buffers));
        self.datagrams.sort_by_key(|datagram| datagram.flow);
        self.refusal = self.refusal.take().filter(|refusal| refusal.until > now);
        let mut rest = &self.datagrams[..];
        while let Some(first) = rest.first() {
            let Flow { socket, from, to } = &self.flows[first.flow];
            let (run, others) = rest.split_at(run_length(rest, self.refused_bytes(to.ip())));
            let run: SmallVec<_, 8> = run.iter().map(|next| IoSlice::new(next.data.bytes(buffers))).collect();
            if let Some(error) = send_run(socket, (*from, *to), &run, &mut on_drop) {
                let to = (error == EMSGSIZE).then(|| to.ip());
                self.refusal = Some(Refusal { bytes: run[0].len(), to, until: now.plus(REFUSAL_TIMEOUT) });
            }
            rest = others;
        }
        self.datagrams.clear();
        self.flows.clear();
    }

    /// The size from which datagrams to an address are sent one by one.
    fn refused_bytes(&self, to: IpAddr) -> usize {
        let refusal = self.refusal.as_ref().filter(|refusal| refusal.to.is_none_or(|refused| refused == to));
        refusal.map_or(usize::MAX, |refusal| refusal.bytes)
    }
}

/// The number of the first datagrams that can form one message: those of one flow and size, and a shorter one at the
/// end.
fn run_length(datagrams: &[Datagram], refused: usize) -> usize {
    let Some((first, others)) = datagrams.split_first() else { return 0 };
    let size = first.data.len();
    if size >= refused {
        return 1;
    }
    let mut count = 1;
    let mut last = size;
    let mut sum = size;
    for next in others.iter().take_while(|next| next.flow == first.flow).take(MAX_RUN - 1) {
        let bytes = next.data.len();
        sum += bytes;
        if last < size || bytes > size || bytes == 0 || sum > MAX_RUN_BYTES {
            break;
        }
        (count, last) = (count + 1, bytes);
    }
    count
}

/// Sends datagrams of one flow. Returns the kernel's error if they can be sent one by one, and not as one message.
fn send_run(
    socket: &UdpSocket,
    (from, to): (IpAddr, SocketAddr),
    run: &[IoSlice<'_>],
    on_drop: &mut impl FnMut(DropReason, usize),
) -> Option<i32> {
    let mut refusal = None;
    if run.len() > 1 {
        let Err(error) = socket.send_run(from, to, run) else { return None };
        // EMSGSIZE: the path to the address is too narrow for these datagrams. Kernels before 2025 return EINVAL.
        refusal = error.raw_os_error().filter(|number| [EINVAL, EIO, EMSGSIZE].contains(number));
        if refusal.is_none() {
            on_drop(reason(&error), run.len());
            return None;
        }
    }
    let mut sent = 0;
    for datagram in run {
        match socket.send(from, to, datagram) {
            Ok(()) => sent += 1,
            Err(error) => on_drop(reason(&error), 1),
        }
    }
    // If no datagram can be sent, the reason is the address and not the size.
    refusal.filter(|_| sent > 0)
}

fn reason(error: &io::Error) -> DropReason {
    if error.kind() == io::ErrorKind::WouldBlock { DropReason::SocketFull } else { DropReason::Unreachable }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, UdpSocket as StdSocket};

    use super::*;
    use crate::socket_io::MAX_DATAGRAM_BYTES;

    /// The numbers of datagrams in each message. Datagrams are given by flow and size.
    fn runs(datagrams: &[(usize, usize)], refused: usize) -> Vec<usize> {
        let datagram = |&(flow, bytes)| Datagram { flow, header: None, data: Data::Copied(vec![0; bytes]) };
        let datagrams: Vec<_> = datagrams.iter().map(datagram).collect();
        let (mut rest, mut runs) = (&datagrams[..], Vec::new());
        while !rest.is_empty() {
            let length = run_length(rest, refused);
            runs.push(length);
            rest = &rest[length..];
        }
        runs
    }

    #[test]
    fn a_run_has_one_flow_and_one_size_and_ends_with_a_shorter_datagram() {
        for (sizes, expected) in [
            (&[300, 300, 300][..], &[3][..]),
            (&[300, 300, 20, 300, 300], &[3, 2]),
            (&[300, 20, 20, 20], &[2, 2]),
            (&[20, 300, 300], &[1, 2]),
            (&[300, 0, 0, 300], &[1, 1, 1, 1]),
        ] {
            let datagrams: Vec<_> = sizes.iter().map(|size| (0, *size)).collect();
            assert_eq!(runs(&datagrams, usize::MAX), expected, "{sizes:?}");
        }
        assert_eq!(runs(&[(0, 300), (0, 300), (1, 300), (1, 300), (2, 300)], usize::MAX), [2, 2, 1]);
    }

    #[test]
    fn a_run_fits_into_one_message() {
        assert_eq!(runs(&[(0, 10); MAX_RUN + 2], usize::MAX), [MAX_RUN, 2]);
        assert_eq!(runs(&[(0, 1100); 61], usize::MAX), [59, 2]);
        assert_eq!(runs(&[(0, 2047); 32], usize::MAX), [31, 1]);
        assert_eq!(runs(&[(0, MAX_DATAGRAM_BYTES); 2], usize::MAX), [1, 1]);
    }

    #[test]
    fn sizes_that_were_refused_leave_one_by_one() {
        assert_eq!(runs(&[(0, 1400), (0, 1400), (1, 1300), (1, 1300)], 1400), [1, 1, 2]);
    }

    #[test]
    fn a_path_with_a_small_mtu_slows_down_only_its_own_datagrams() {
        let [narrow, other] = [1, 2].map(|number| IpAddr::from([192, 0, 2, number]));
        let refused = |to| {
            let refusal = Some(Refusal { bytes: 1400, to, until: Millis(1) });
            let queue = SendQueue { refusal, ..SendQueue::default() };
            [narrow, other].map(|ip| queue.refused_bytes(ip))
        };
        assert_eq!((refused(Some(narrow)), refused(None)), ([1400, usize::MAX], [1400, 1400]));
    }

    /// The kernel returns the same error for a message that is too long as for datagrams that are too large for a path.
    #[test]
    fn datagrams_that_cannot_leave_as_one_message_leave_one_by_one() {
        let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let [sender, receiver] = [(); 2].map(|()| StdSocket::bind((ip, 0)).unwrap());
        receiver.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        let datagrams = [1, 2].map(|byte| vec![byte; 40_000]);
        let (run, to) = (datagrams.each_ref().map(|data| IoSlice::new(data)), receiver.local_addr().unwrap());
        let refusal = send_run(&UdpSocket::new(sender, ip), (ip, to), &run, &mut |reason, _| panic!("{reason:?}"));
        assert_eq!(refusal, Some(EMSGSIZE));
        for sent in datagrams {
            let mut received = vec![0; MAX_DATAGRAM_BYTES];
            let length = receiver.recv(&mut received).unwrap();
            assert!(received[..length] == sent);
        }
    }
}
