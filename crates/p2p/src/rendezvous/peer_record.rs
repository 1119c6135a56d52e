//! Checks peer records before they are sent to others. Clients that cannot read one of them drop the whole answer.

use libp2p::core::SignedEnvelope;
use libp2p::{Multiaddr, PeerId};
use prost::Message;

use waystation_wire::p2p::peer_record::{FORMATS, MAX_ADDRESSES, PeerRecord};

use super::refusal::RendezvousRefusal;

/// Checks the record that `peer`, whose id is authenticated, wants to register. Returns the number of its format.
pub fn check(record: &[u8], peer: &PeerId) -> Result<usize, RendezvousRefusal> {
    let envelope = SignedEnvelope::from_protobuf_encoding(record).map_err(|_| RendezvousRefusal::Record)?;
    let verified = FORMATS.iter().enumerate().find_map(|(number, format)| {
        let verified = envelope.payload_and_signing_key(format.domain.to_owned(), format.payload_type).ok()?;
        Some((number, verified))
    });
    let (format, (payload, key)) = verified.ok_or(RendezvousRefusal::Record)?;
    let record = PeerRecord::decode(payload).map_err(|_| RendezvousRefusal::Record)?;
    let named = PeerId::from_bytes(&record.peer_id).map_err(|_| RendezvousRefusal::Record)?;
    if key.to_peer_id() != named {
        return Err(RendezvousRefusal::Record);
    }
    if named != *peer {
        return Err(RendezvousRefusal::RecordOfOtherPeer);
    }
    let readable = |bytes: &[u8]| Multiaddr::try_from(bytes.to_vec()).is_ok();
    let is_valid =
        record.addresses.len() <= MAX_ADDRESSES && record.addresses.iter().all(|address| readable(&address.multiaddr));
    if is_valid { Ok(format) } else { Err(RendezvousRefusal::Record) }
}

#[cfg(test)]
mod tests {
    use libp2p::core::PeerRecord as StockRecord;
    use libp2p::identity::Keypair;

    use super::*;
    use waystation_wire::p2p::peer_record::{Address, LEGACY};

    fn signed(key: &Keypair, named: PeerId, format: usize, addresses: &[&[u8]]) -> Vec<u8> {
        let addresses = addresses.iter().map(|bytes| Address { multiaddr: bytes.to_vec().into() }).collect();
        let payload = PeerRecord { peer_id: named.to_bytes().into(), seq: 1, addresses }.encode_to_vec();
        let format = FORMATS[format];
        let envelope =
            SignedEnvelope::new(key, format.domain.to_owned(), format.payload_type.to_vec(), payload).unwrap();
        envelope.into_protobuf_encoding()
    }

    #[test]
    fn both_formats_are_accepted() {
        let key = Keypair::generate_ed25519();
        let id = key.public().to_peer_id();
        let address: Multiaddr = "/ip4/192.0.2.1/tcp/1".parse().unwrap();
        for format in 0..FORMATS.len() {
            assert_eq!(check(&signed(&key, id, format, &[&address.to_vec()]), &id), Ok(format));
        }
        let stock = StockRecord::new(&key, vec![address]).unwrap();
        assert_eq!(check(&stock.to_signed_envelope().into_protobuf_encoding(), &id), Ok(LEGACY));
    }

    #[test]
    fn records_that_the_peer_has_not_signed_are_refused() {
        let (key, other) = (Keypair::generate_ed25519(), Keypair::generate_ed25519());
        let (id, another) = (key.public().to_peer_id(), other.public().to_peer_id());
        let is_valid = signed(&key, id, 0, &[]);
        assert_eq!(check(&is_valid, &another), Err(RendezvousRefusal::RecordOfOtherPeer));
        let bad = Err(RendezvousRefusal::Record);
        assert_eq!(check(&signed(&other, id, 0, &[]), &id), bad, "signed by another");
        assert_eq!(check(&signed(&key, id, 0, &[b"no address"]), &id), bad);
        assert_eq!(check(&signed(&key, id, 0, &vec![&[][..]; MAX_ADDRESSES + 1]), &id), bad);
        for at in 0..is_valid.len() {
            let mut damaged = is_valid.clone();
            damaged[at] ^= 1;
            assert!(check(&damaged, &id).is_err(), "byte {at}");
        }
        assert_eq!(check(&[], &id), bad);
    }
}
