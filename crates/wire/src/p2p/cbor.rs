//! Reads and writes CBOR for the protocols of Dusk. A message is a single item without trailing bytes.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Deepest nesting of items. No message of these protocols is as deep, and each level uses stack.
const MAX_DEPTH: usize = 16;

/// The bytes are not a valid item of the expected type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is not one CBOR item of the kind that is asked for")]
pub struct CborError;

/// Reads one item that must span all of `bytes`. Unknown map entries are ignored.
///
/// # Errors
/// [`CborError`] if the bytes are not such an item.
pub fn read<T: DeserializeOwned>(mut bytes: &[u8]) -> Result<T, CborError> {
    let item = ciborium::de::from_reader_with_recursion_limit(&mut bytes, MAX_DEPTH).map_err(|_| CborError)?;
    if bytes.is_empty() { Ok(item) } else { Err(CborError) }
}

/// Encodes `item`. Returns no bytes if that fails, which it does not for the message types here.
#[must_use]
pub fn write(item: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    match ciborium::into_writer(item, &mut bytes) {
        Ok(()) => bytes,
        Err(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn trailing_bytes_are_rejected() {
        assert_eq!(read::<String>(&[0x62, b'O', b'k']), Ok("Ok".to_owned()));
        assert_eq!(read::<String>(&[0x7f, 0x61, b'O', 0x61, b'k', 0xff]), Ok("Ok".to_owned()), "in parts");
        for bad in [&[][..], &[0x62, b'O'], &[0x62, b'O', b'k', 0], &[0x01], &[0x62, 0xff, 0xff]] {
            assert_eq!(read::<String>(bad), Err(CborError), "{bad:x?}");
        }
    }

    #[test]
    fn nesting_and_false_lengths_are_bounded() {
        for level in [0x81, 0x9f, 0xa1, 0xbf, 0xc1] {
            assert_eq!(read::<ciborium::Value>(&vec![level; 1 << 20]), Err(CborError), "{level:x}");
        }
        // The header claims a length of 2^62.
        for kind in [0x5b, 0x7b, 0x9b, 0xbb] {
            let bytes = [&[kind, 0x40][..], &[0; 7]].concat();
            assert_eq!(read::<ciborium::Value>(&bytes), Err(CborError), "{kind:x}");
        }
    }

    proptest! {
        #[test]
        fn a_written_item_is_read_again(text: String, numbers: Vec<u64>) {
            let item = (text, numbers);
            prop_assert_eq!(read(&write(&item)), Ok(item));
        }

        #[test]
        fn arbitrary_bytes_are_read_or_rejected(bytes: Vec<u8>) {
            let _any = read::<ciborium::Value>(&bytes);
        }
    }
}
