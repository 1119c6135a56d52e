//! Metadata stored with a blob: a header for its recipient, and receipt data for its sender.
//!
//! Both consist of strings, each after its length in two bytes, big-endian. They fit the limits of the store because no
//! name is longer than [`MAX_NAME_BYTES`](crate::MAX_NAME_BYTES).

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// What a recipient is told about a blob.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlobHeader {
    /// Sender id as the sender stated it; empty if it stated none.
    pub sender_id: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceHeader {
    /// The device that the message is for.
    pub target_device_id: String,
    /// The sending device, as the sender stated it.
    pub sender_device_id: String,
}

/// Addressee of the receipts for a blob. The data is empty if the sender gets no receipts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipt {
    /// Routing id of the connection that sent the blob.
    pub routing_id: String,
    /// The sender's own id of the message.
    pub message_id: String,
}

impl BlobHeader {
    /// Returns the stored form.
    pub fn encode(sender_id: &str) -> Bytes {
        write(&[sender_id])
    }

    /// `None` if the header is malformed.
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let [sender_id] = read(bytes)?;
        Some(Self { sender_id })
    }
}

impl DeviceHeader {
    pub fn encode(target_device_id: &str, sender_device_id: &str) -> Bytes {
        write(&[target_device_id, sender_device_id])
    }

    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let [target_device_id, sender_device_id] = read(bytes)?;
        Some(Self { target_device_id, sender_device_id })
    }
}

impl Receipt {
    /// Returns the stored form.
    pub fn encode(routing_id: &str, message_id: &str) -> Bytes {
        write(&[routing_id, message_id])
    }

    /// `None` if the sender gets no receipts.
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let [routing_id, message_id] = read(bytes)?;
        Some(Self { routing_id, message_id })
    }
}

fn write(texts: &[&str]) -> Bytes {
    let mut out = BytesMut::with_capacity(texts.iter().map(|text| 2 + text.len()).sum());
    for text in texts {
        out.put_u16(u16::try_from(text.len()).unwrap_or(u16::MAX));
        out.put_slice(text.as_bytes());
    }
    out.freeze()
}

fn read<const N: usize>(bytes: &Bytes) -> Option<[String; N]> {
    let mut rest = bytes.clone();
    let mut texts = [const { String::new() }; N];
    for text in &mut texts {
        let len = usize::from(rest.try_get_u16().ok()?);
        if rest.len() < len {
            return None;
        }
        *text = String::from_utf8(rest.split_to(len).into()).ok()?;
    }
    rest.is_empty().then_some(texts)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::MAX_NAME_BYTES;
    use waystation_store::{MAX_HEADER_BYTES, MAX_RECEIPT_BYTES};
    use waystation_wire::vauchi::handshake::ID_BYTES;

    #[test]
    fn the_longest_names_fit_the_store() {
        let (id, name) = ("a".repeat(ID_BYTES), "b".repeat(MAX_NAME_BYTES));
        assert!(Receipt::encode(&id, &name).len() <= MAX_RECEIPT_BYTES);
        assert!(DeviceHeader::encode(&name, &name).len() <= MAX_HEADER_BYTES);
        assert_eq!(Receipt::decode(&Bytes::new()), None);
    }

    proptest! {
        #[test]
        fn metadata_is_decoded_as_it_was_encoded(a: String, b: String) {
            let device = DeviceHeader { target_device_id: a.clone(), sender_device_id: b.clone() };
            prop_assert_eq!(DeviceHeader::decode(&DeviceHeader::encode(&a, &b)), Some(device));
            prop_assert_eq!(Receipt::decode(&Receipt::encode(&a, &b)), Some(Receipt { routing_id: a, message_id: b.clone() }));
            prop_assert_eq!(BlobHeader::decode(&BlobHeader::encode(&b)), Some(BlobHeader { sender_id: b }));
        }

        #[test]
        fn arbitrary_bytes_are_rejected_or_decoded_exactly(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let bytes = Bytes::from(bytes);
            if let Some(receipt) = Receipt::decode(&bytes) {
                prop_assert_eq!(Receipt::encode(&receipt.routing_id, &receipt.message_id), bytes);
            }
        }
    }
}
