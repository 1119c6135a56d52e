//! The sources of events that wake up a worker.

use super::family::Family;
use waystation_platform::{PollEvent, Poller};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readable {
    /// The socket of a relayed address, by address family and port.
    Relay(Family, u16),
    /// The socket for clients of an address family.
    Clients(Family),
    Link,
    Stop,
}

impl Readable {
    /// The event that the kernel reports when this is readable.
    pub fn event(self) -> PollEvent {
        let (kind, number) = match self {
            Self::Relay(family, port) => (family as u64, port),
            Self::Clients(family) => (2 + family as u64, 0),
            Self::Link => (4, 0),
            Self::Stop => (5, 0),
        };
        Poller::readable(kind << 16 | u64::from(number))
    }

    #[inline]
    pub fn of(event: &PollEvent) -> Self {
        let [.., kind, n0, n1] = event.data().to_be_bytes();
        match kind {
            0 | 1 => Self::Relay(Family::ALL[usize::from(kind)], u16::from_be_bytes([n0, n1])),
            2 | 3 => Self::Clients(Family::ALL[usize::from(kind) - 2]),
            4 => Self::Link,
            _ => Self::Stop,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_reports_the_registered_events() {
        let clients = Family::ALL.map(Readable::Clients);
        let relays = [(Family::V4, 1), (Family::V4, 65_535), (Family::V6, 49_152)]
            .map(|(family, port)| Readable::Relay(family, port));
        for readable in clients.into_iter().chain(relays).chain([Readable::Link, Readable::Stop]) {
            assert_eq!(Readable::of(&readable.event()), readable);
        }
    }
}
