//! Joins the parts in which a node delivers a large blob. The beginning of an unfinished blob is kept when the
//! connection breaks, so that a download on a bad line resumes where it was.

use bytes::Bytes;

use super::error::ClientError;
use waystation_domain::mailbox::BlobId;
use waystation_wire::vauchi::reply::Delivery;

/// No relay stores a larger blob.
const MAX_BLOB_BYTES: usize = 16 << 20;

/// The blobs of which only the first parts have arrived.
#[derive(Debug, Default)]
pub(super) struct Parts {
    /// The blob that the current connection is delivering.
    current: Option<(BlobId, Vec<u8>)>,
    /// The blob that the last handshake has asked to resume. Other blobs may arrive before its remaining parts.
    resumed: Option<(BlobId, Vec<u8>)>,
}

impl Parts {
    /// Returns the blob that the next connection should resume, and the number of its bytes that have arrived.
    pub(super) fn resume(&mut self) -> Option<(BlobId, usize)> {
        self.resumed = self.current.take().or(self.resumed.take());
        self.resumed.as_ref().map(|(blob, start)| (*blob, start.len()))
    }

    /// Adds a delivery, and returns the blob once it is whole.
    ///
    /// # Errors
    /// [`ClientError::Protocol`] if the delivery neither starts nor continues a blob.
    pub(super) fn add(
        &mut self,
        Delivery { blob, offset, total, data }: Delivery,
    ) -> Result<Option<Bytes>, ClientError> {
        if offset == 0 && data.len() == total {
            return Ok(Some(data));
        }
        let is_continued = |(id, start): &mut (BlobId, Vec<u8>)| *id == blob && start.len() == offset;
        let start = self.current.take_if(is_continued).or_else(|| self.resumed.take_if(is_continued));
        let mut bytes = start.map(|(_, start)| start).unwrap_or_default();
        if bytes.len() != offset || offset + data.len() > total || total > MAX_BLOB_BYTES {
            return Err(ClientError::Protocol);
        }
        bytes.extend_from_slice(&data);
        if bytes.len() == total {
            return Ok(Some(bytes.into()));
        }
        self.current = Some((blob, bytes));
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(blob: u8, offset: usize, total: usize, data: &'static str) -> Delivery {
        let blob = format!("00000000-0000-7000-8000-0000000000{blob:02x}").parse().unwrap();
        Delivery { blob, offset, total, data: data.into() }
    }

    #[test]
    fn a_resumed_blob_is_completed_although_another_comes_first() {
        let mut parts = Parts::default();
        assert_eq!(parts.add(part(1, 0, 4, "ab")).unwrap(), None);
        assert_eq!(parts.resume().unwrap().1, 2);
        assert_eq!(parts.add(part(2, 0, 2, "x")).unwrap(), None);
        assert_eq!(parts.add(part(2, 1, 2, "y")).unwrap().unwrap(), "xy");
        assert_eq!(parts.add(part(1, 2, 4, "cd")).unwrap().unwrap(), "abcd");
        assert_eq!(parts.resume(), None);
    }

    #[test]
    fn a_part_must_fit_its_blob() {
        for wrong in [part(1, 1, 4, "b"), part(1, 0, 1, "ab"), part(1, 0, MAX_BLOB_BYTES + 1, "a")] {
            assert!(Parts::default().add(wrong).is_err());
        }
    }
}
