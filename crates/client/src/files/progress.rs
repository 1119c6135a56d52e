//! The state of an upload that outlasts its process.

use std::time::Duration;

use waystation_domain::clock::Millis;
use waystation_platform::time;

/// How far an upload has come. It holds no secret, and can be saved for [`resume`](super::FileUpload::resume).
///
/// With the feature `serde`, it can be serialized. Its times are then milliseconds since 1970.
#[derive(Debug, Clone, Copy)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(from = "Plain", into = "Plain"))]
pub struct Progress {
    /// Random bytes, from which the attachment's keys follow together with a secret.
    pub salt: [u8; 32],
    /// The time at which the upload began. The relay finishes none that is older than 20 hours.
    pub began: Millis,
    /// The size of the chunks, or zero before the first.
    pub chunk_bytes: u32,
    /// The number of chunks that the relay has stored without a gap.
    pub stored: u32,
    /// The time at which its pointers were first tried. From then on, recipients may know of it.
    pub finished: Option<Millis>,
}

impl Progress {
    /// Returns the progress of a new upload.
    #[must_use]
    pub fn begin() -> Self {
        Self { salt: rand::random(), began: time::now(), chunk_bytes: 0, stored: 0, finished: None }
    }

    /// Returns the time since the upload began.
    #[must_use]
    pub fn age(&self) -> Duration {
        Duration::from_millis(time::now().0.saturating_sub(self.began.0))
    }
}

/// The form of [`Progress`] for serde.
#[cfg(feature = "serde")]
#[derive(serde::Serialize, serde::Deserialize)]
struct Plain {
    salt: [u8; 32],
    began: u64,
    chunk_bytes: u32,
    stored: u32,
    finished: Option<u64>,
}

#[cfg(feature = "serde")]
impl From<Progress> for Plain {
    fn from(Progress { salt, began, chunk_bytes, stored, finished }: Progress) -> Self {
        Self { salt, began: began.0, chunk_bytes, stored, finished: finished.map(|time| time.0) }
    }
}

#[cfg(feature = "serde")]
impl From<Plain> for Progress {
    fn from(Plain { salt, began, chunk_bytes, stored, finished }: Plain) -> Self {
        Self { salt, began: Millis(began), chunk_bytes, stored, finished: finished.map(Millis) }
    }
}

#[cfg(all(test, feature = "serde"))]
mod tests {
    use super::*;

    #[test]
    fn progress_survives_json() {
        let progress = Progress { chunk_bytes: 1024, stored: 7, finished: Some(Millis(9)), ..Progress::begin() };
        let read: Progress = serde_json::from_str(&serde_json::to_string(&progress).unwrap()).unwrap();
        assert_eq!(format!("{read:?}"), format!("{progress:?}"));
    }
}
