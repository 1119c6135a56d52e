//! Secrets of the operator, which are never printed.

use std::fmt;
use std::sync::Arc;

use waystation_security::reload::Reloaded;

/// A secret that the operator sets. Prints as `Secret(…)`; only [`Secret::expose`] returns its bytes.
#[derive(Clone)]
pub struct Secret {
    bytes: Arc<[u8]>,
    file: Option<Reloaded<Self>>,
}

impl Secret {
    /// Makes a secret from a copy of `bytes`.
    #[must_use]
    pub fn new(bytes: &[u8]) -> Self {
        Self { bytes: bytes.into(), file: None }
    }

    /// The bytes as they were when this value was made; see [`Secret::current`].
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        &self.bytes
    }

    /// The current secret: one that was read from a [file](Self::file) changes with it. It is empty once it has been
    /// withdrawn, and must then admit nobody.
    #[must_use]
    pub fn current(&self) -> Self {
        self.file.as_ref().map_or_else(|| self.clone(), |file| Self::clone(&file.current()))
    }

    /// The file from which the secret is reloaded; `None`: it never changes.
    #[must_use]
    pub fn file(&self) -> Option<&Reloaded<Self>> {
        self.file.as_ref()
    }

    /// Makes a secret that is reloaded from `file` when it changes.
    pub(super) fn following(file: Reloaded<Self>) -> Self {
        Self { bytes: file.current().bytes.clone(), file: Some(file) }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_security::reload::{Check, Reload};

    #[test]
    fn a_secret_is_not_printed() {
        let secret = Secret::new(b"correct horse battery");
        assert_eq!(format!("{secret:?}"), "Secret(…)");
        assert_eq!(secret.expose(), b"correct horse battery");
        assert_eq!(secret.current().expose(), b"correct horse battery");
    }

    #[test]
    fn a_secret_from_a_file_changes_with_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "before").unwrap();
        let reloaded = Reloaded::new("secret", vec![file.path().into()], |contents| Ok(Secret::new(&contents[0])));
        let secret = Secret::following(reloaded.unwrap());
        std::fs::write(file.path(), "after").unwrap();
        assert_eq!(secret.file().unwrap().check(), Check::Changed);
        assert_eq!((secret.expose(), secret.current().expose()), (&b"before"[..], &b"after"[..]));
    }
}
