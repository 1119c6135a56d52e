//! Rate limits of gossip.

use std::num::NonZeroU32;

use crate::rate_limiter::{ONE, Payer, RateLimiter};
use crate::streams::Connection;
use waystation_config::GossipConfig;
use waystation_security::limiter::ConnectionLimiter;

use super::refusal::DropReason;
use super::refusal::OverRate::{self, AddressBytes, AddressRate, PeerBytes, PeerRate};

/// One source may use an eighth of the data that is sent to all peers.
const SHARE: u32 = 8;

pub struct GossipRateLimiter {
    messages: RateLimiter<OverRate>,
    kib: RateLimiter<OverRate>,
    sent: RateLimiter<DropReason>,
    total_sent: ConnectionLimiter,
    share: NonZeroU32,
}

impl GossipRateLimiter {
    /// Creates the limiters. `tracked` addresses, and as many peers, have one of their own; all others share one.
    pub fn new(config: &GossipConfig, tracked: usize) -> Self {
        let share = NonZeroU32::new(config.send_kib.get() / SHARE).unwrap_or(NonZeroU32::MIN);
        Self {
            messages: RateLimiter::new((config.rate, PeerRate), (config.address_rate, AddressRate), tracked),
            kib: RateLimiter::new((config.kib, PeerBytes), (config.address_kib, AddressBytes), tracked),
            sent: RateLimiter::new((share, DropReason::SendShare), (share, DropReason::SendShare), tracked),
            total_sent: ConnectionLimiter::new(config.send_kib),
            share,
        }
    }

    /// Charges a message to the peer of `connection` and to its address. The source that the message names does not
    /// matter, because anybody may pass on messages that others have signed.
    pub fn check_message(&self, connection: &Connection, bytes: usize) -> Result<(), OverRate> {
        let payer = Payer::from(connection);
        // Both limits of the peer come first, so that messages over them are not charged to others at its address.
        self.messages.charge_peer(payer, ONE)?;
        self.kib.charge_peer(payer, kib(bytes))?;
        self.messages.charge_address(payer, ONE)?;
        self.kib.charge_address(payer, kib(bytes))
    }

    /// Charges the sending of a message to `peers` peers: to the node's limit, and to the share of `payer`, if any. No
    /// message is charged more than one share, so each can be sent some time, however many peers want it.
    pub fn check_sending(&self, payer: Option<Payer>, bytes: usize, peers: usize) -> Result<(), DropReason> {
        let peers = u32::try_from(peers).unwrap_or(u32::MAX);
        let Some(all) = NonZeroU32::new(kib(bytes).get().saturating_mul(peers)) else { return Ok(()) };
        let all = all.min(self.share);
        payer.map_or(Ok(()), |payer| self.sent.charge(payer, all))?;
        if self.total_sent.check_many(all) { Ok(()) } else { Err(DropReason::SendRate) }
    }
}

/// Rounds up to KiB; the result is at least one.
pub fn kib(bytes: usize) -> NonZeroU32 {
    u32::try_from(bytes.div_ceil(1024)).ok().and_then(NonZeroU32::new).unwrap_or(NonZeroU32::MIN)
}

#[cfg(test)]
mod tests {
    use libp2p::PeerId;
    use libp2p::swarm::ConnectionId;

    use super::*;
    use crate::rate_limiter::peer_key;

    /// Limits that no test reaches.
    fn limits() -> GossipConfig {
        GossipConfig {
            topics: Vec::new(),
            rate: NonZeroU32::MAX,
            kib: NonZeroU32::MAX,
            address_rate: NonZeroU32::MAX,
            address_kib: NonZeroU32::MAX,
            send_kib: NonZeroU32::MAX,
            queue_kib: NonZeroU32::MAX,
        }
    }

    fn rates(limits: &GossipConfig) -> GossipRateLimiter {
        GossipRateLimiter::new(limits, 100)
    }

    fn connection(id: usize, at: &str) -> Connection {
        Connection::inbound(PeerId::random(), ConnectionId::new_unchecked(id), &at.parse().unwrap())
    }

    #[test]
    fn each_rate_limit_is_enforced() {
        let two = NonZeroU32::new(2).unwrap();
        let connection = |id| connection(id, "/ip4/192.0.2.1/tcp/1");
        for (limits, used_up, others_too) in [
            (GossipConfig { rate: two, ..limits() }, PeerRate, false),
            (GossipConfig { kib: two, ..limits() }, PeerBytes, false),
            (GossipConfig { address_rate: two, ..limits() }, AddressRate, true),
            (GossipConfig { address_kib: two, ..limits() }, AddressBytes, true),
        ] {
            let (rates, first, second) = (rates(&limits), connection(1), connection(2));
            assert_eq!([(); 3].map(|()| rates.check_message(&first, 1)), [Ok(()), Ok(()), Err(used_up)]);
            assert_eq!(rates.check_message(&second, 1).is_err(), others_too, "{used_up:?}");
        }
    }

    #[test]
    fn messages_over_the_limit_of_a_peer_are_not_charged_to_its_address() {
        let [two, three] = [2, 3].map(|most| NonZeroU32::new(most).unwrap());
        let rates = rates(&GossipConfig { rate: two, address_rate: three, ..limits() });
        let [busy, other] = [1, 2].map(|id| connection(id, "/ip4/192.0.2.1/tcp/1"));
        assert_eq!((0..10).filter(|_| rates.check_message(&busy, 1).is_ok()).count(), 2);
        assert_eq!([(); 2].map(|()| rates.check_message(&other, 1)), [Ok(()), Err(AddressRate)]);
    }

    #[test]
    fn one_source_has_a_share_of_the_rate_and_all_have_the_whole() {
        let rates = rates(&GossipConfig { send_kib: NonZeroU32::new(32).unwrap(), ..limits() });
        let at = |nth: usize| Some(Payer::from(&connection(nth, &format!("/ip4/192.0.2.{nth}/tcp/1"))));
        let first = at(1);
        let results = [0, 3, 2, 1, 1].map(|peers| rates.check_sending(first, 1, peers));
        assert_eq!(results, [Ok(()), Ok(()), Err(DropReason::SendShare), Ok(()), Err(DropReason::SendShare)]);
        assert_eq!(rates.check_sending(at(1), 1, 1), Err(DropReason::SendShare), "another peer at its address");
        let signer = Payer { peer: peer_key(&PeerId::random()), address: None };
        let results = [(); 2].map(|()| rates.check_sending(Some(signer), 1, 4));
        assert_eq!(results, [Ok(()), Err(DropReason::SendShare)]);
        assert_eq!(rates.check_sending(at(2), 1 << 20, usize::MAX), Ok(()), "more than there ever is costs a share");
        assert_eq!(
            (3..10).filter(|nth| rates.check_sending(at(*nth), 1, 4).is_ok()).count(),
            5,
            "eight shares are all"
        );
        assert_eq!(
            (rates.check_sending(at(10), 1, 4), rates.check_sending(None, 1, 4)),
            (Err(DropReason::SendRate), Err(DropReason::SendRate))
        );
    }
}
