//! Memory for the datagrams of one read.

use std::array;
use std::io::{self, IoSliceMut};
use std::ops::Range;

use super::socket_io::CHANNEL_HEADER_BYTES;
use super::udp_socket::{Arrival, Headers, UdpSocket, control_space};

/// Most datagrams of one read.
pub const MAX_DATAGRAMS: usize = 32;

/// Memory in front of each datagram. The header of a channel is written there, so that data is sent without being
/// copied.
pub const HEADROOM: usize = CHANNEL_HEADER_BYTES;

/// Memory for a datagram of any length, of which only the written part is resident. It is no multiple of a page,
/// because all datagrams would then compete for the same part of the processor's cache.
const SLOT_BYTES: usize = (64 << 10) + 33 * 64;

/// The datagrams of the last read.
pub struct Buffers {
    memory: Vec<u8>,
    arrivals: Vec<Option<Arrival>>,
    control: Vec<u8>,
    headers: Headers,
}

impl Buffers {
    pub fn new() -> Self {
        let memory = vec![0; MAX_DATAGRAMS * SLOT_BYTES];
        let arrivals = Vec::with_capacity(MAX_DATAGRAMS);
        Self { memory, arrivals, control: control_space(), headers: Headers::default() }
    }

    /// Reads one datagram, or if the socket is busy, all that wait and fit. Returns their number.
    pub fn read(&mut self, socket: &UdpSocket, is_busy: bool) -> io::Result<usize> {
        self.arrivals.clear();
        let mut slots =
            self.memory.as_chunks_mut::<SLOT_BYTES>().0.iter_mut().filter_map(|slot| slot.get_mut(HEADROOM..));
        if is_busy {
            let mut slots: [_; MAX_DATAGRAMS] = array::from_fn(|_| [IoSliceMut::new(slots.next().unwrap_or_default())]);
            socket.receive_many(&mut slots, &mut self.headers, &mut self.arrivals)?;
        } else {
            let arrival = socket.receive(slots.next().unwrap_or_default(), &mut self.control)?;
            self.arrivals.push(Some(arrival));
        }
        Ok(self.arrivals.len())
    }

    /// The datagrams in the order of their arrival.
    pub fn datagrams(&mut self) -> impl Iterator<Item = (Arrival, &mut [u8])> {
        let slots = self.memory.as_chunks_mut::<SLOT_BYTES>().0.iter_mut();
        slots.zip(&self.arrivals).filter_map(|(slot, arrival)| {
            let arrival = (*arrival)?;
            Some((arrival, slot.get_mut(HEADROOM..HEADROOM + arrival.bytes)?))
        })
    }

    /// All memory. Each datagram stays in its slot until the next read.
    pub fn memory(&mut self) -> &mut [u8] {
        &mut self.memory
    }

    pub fn addresses(&self) -> Range<usize> {
        let Range { start, end } = self.memory.as_ptr_range();
        start.addr()..end.addr()
    }
}
