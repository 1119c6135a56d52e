//! The cryptography of Web Push: the encryption of a message for a device, and the relay's proof to the push service.

mod encryption;
mod key_forms;
mod vapid;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

pub use encryption::DeviceKeys;
pub use vapid::VapidKey;

/// Decodes a key. Browsers write base64url without padding, and many programs write plain base64.
#[must_use]
pub fn decode_key(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok()
}
