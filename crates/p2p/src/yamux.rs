//! yamux for peers that send larger frames than rust-yamux accepts.
//!
//! The yamux protocol limits a frame only by the window of its stream, and js-libp2p fills the whole window with one
//! frame. rust-yamux grows the window of a stream that is read quickly, but closes the connection when a frame exceeds
//! 1 MiB. So this module splits large frames before rust-yamux reads them.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::{AsyncRead, AsyncWrite};
use libp2p::core::UpgradeInfo;
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade};
use libp2p::yamux::{Config, Muxer};

use waystation_wire::p2p::yamux::{HEADER_BYTES, Header};

use super::read_filter::{Filtered, ReadFilter};

/// Largest frame body that is passed to rust-yamux, which allocates room for the whole body as soon as it has the
/// header.
const MAX_BODY_BYTES: u32 = 64 << 10;

/// The yamux upgrade, which splits large incoming frames.
#[derive(Debug, Clone)]
pub struct Yamux(pub Config);

impl UpgradeInfo for Yamux {
    type Info = <Config as UpgradeInfo>::Info;
    type InfoIter = <Config as UpgradeInfo>::InfoIter;

    fn protocol_info(&self) -> Self::InfoIter {
        self.0.protocol_info()
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> InboundConnectionUpgrade<C> for Yamux {
    type Output = Muxer<Filtered<C, FrameSplitter>>;
    type Error = io::Error;
    type Future = <Config as InboundConnectionUpgrade<Filtered<C, FrameSplitter>>>::Future;

    fn upgrade_inbound(self, connection: C, info: Self::Info) -> Self::Future {
        self.0.upgrade_inbound(Filtered::new(connection, FrameSplitter::START), info)
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> OutboundConnectionUpgrade<C> for Yamux {
    type Output = Muxer<Filtered<C, FrameSplitter>>;
    type Error = io::Error;
    type Future = <Config as OutboundConnectionUpgrade<Filtered<C, FrameSplitter>>>::Future;

    fn upgrade_outbound(self, connection: C, info: Self::Info) -> Self::Future {
        self.0.upgrade_outbound(Filtered::new(connection, FrameSplitter::START), info)
    }
}

/// Splits incoming frames into frames of at most [`MAX_BODY_BYTES`]. Its state is the part that is read next.
#[derive(Debug)]
pub enum FrameSplitter {
    /// Reading a header; the number is how many of its bytes have arrived.
    Header([u8; HEADER_BYTES], usize),
    /// Passing on the header of a split frame: the header, how many of its bytes were passed on, and the rest of the
    /// frame.
    SplitHeader(Header, usize, Option<Header>),
    /// Passing on the body of a split frame: the bytes left, and the rest of the frame.
    Body(u32, Option<Header>),
}

impl FrameSplitter {
    const START: Self = Self::Header([0; HEADER_BYTES], 0);

    fn split(frame: Header) -> Self {
        let (first, rest) = frame.split(MAX_BODY_BYTES);
        Self::SplitHeader(first, 0, rest)
    }
}

impl ReadFilter for FrameSplitter {
    fn poll_read(
        &mut self,
        connection: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
        out: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            match self {
                Self::Header(bytes, arrived) => {
                    match ready!(Pin::new(&mut *connection).poll_read(context, &mut bytes[*arrived..]))? {
                        0 if *arrived == 0 => return Poll::Ready(Ok(0)),
                        0 => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                        read => *arrived += read,
                    }
                    if *arrived == HEADER_BYTES {
                        *self = Self::split(Header::new(*bytes));
                    }
                }
                Self::SplitHeader(header, passed, rest) => {
                    let left = &header.bytes()[*passed..];
                    let length = left.len().min(out.len());
                    out[..length].copy_from_slice(&left[..length]);
                    *passed += length;
                    if *passed == HEADER_BYTES {
                        *self = Self::Body(header.body(), *rest);
                    }
                    return Poll::Ready(Ok(length));
                }
                Self::Body(0, rest) => *self = rest.map_or(Self::START, Self::split),
                Self::Body(left, _) => {
                    let length = out.len().min(usize::try_from(*left).unwrap_or(usize::MAX));
                    let read = ready!(Pin::new(&mut *connection).poll_read(context, &mut out[..length]))?;
                    *left = left.saturating_sub(u32::try_from(read).unwrap_or(u32::MAX));
                    return Poll::Ready(Ok(read));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
