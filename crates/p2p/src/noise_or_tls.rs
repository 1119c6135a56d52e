//! Encrypts connections with Noise or TLS, whichever the peer chooses. libp2p's builder offers this choice only for its
//! own TCP transport.

use futures::TryFutureExt;
use futures::future::{Either, MapOk};
use futures::{AsyncRead, AsyncWrite};
use libp2p::core::UpgradeInfo;
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade, SelectUpgrade};
use libp2p::{PeerId, noise, tls};

type Select = SelectUpgrade<noise::Config, tls::Config>;
type Encrypted<C> = Either<noise::Output<C>, tls::TlsStream<C>>;
type Negotiated<C> = Either<(PeerId, noise::Output<C>), (PeerId, tls::TlsStream<C>)>;

#[derive(Clone)]
pub struct NoiseOrTls(Select);

impl NoiseOrTls {
    pub fn new(noise: noise::Config, tls: tls::Config) -> Self {
        Self(SelectUpgrade::new(noise, tls))
    }
}

impl UpgradeInfo for NoiseOrTls {
    type Info = <Select as UpgradeInfo>::Info;
    type InfoIter = <Select as UpgradeInfo>::InfoIter;

    fn protocol_info(&self) -> Self::InfoIter {
        self.0.protocol_info()
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> InboundConnectionUpgrade<C> for NoiseOrTls {
    type Output = (PeerId, Encrypted<C>);
    type Error = <Select as InboundConnectionUpgrade<C>>::Error;
    type Future = MapOk<<Select as InboundConnectionUpgrade<C>>::Future, fn(Negotiated<C>) -> Self::Output>;

    fn upgrade_inbound(self, connection: C, info: Self::Info) -> Self::Future {
        self.0.upgrade_inbound(connection, info).map_ok(Either::factor_first)
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> OutboundConnectionUpgrade<C> for NoiseOrTls {
    type Output = (PeerId, Encrypted<C>);
    type Error = <Select as OutboundConnectionUpgrade<C>>::Error;
    type Future = MapOk<<Select as OutboundConnectionUpgrade<C>>::Future, fn(Negotiated<C>) -> Self::Output>;

    fn upgrade_outbound(self, connection: C, info: Self::Info) -> Self::Future {
        self.0.upgrade_outbound(connection, info).map_ok(Either::factor_first)
    }
}
