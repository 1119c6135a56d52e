//! The state of an upload that outlasts its process.

use std::time::Duration;

use waystation_domain::clock::Millis;
use waystation_platform::time;

/// How far an upload has come. It holds no secret, and can be saved for [`resume`](super::FileUpload::resume).
#[derive(Debug, Clone, Copy)]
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
