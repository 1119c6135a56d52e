//! Formats an error together with its causes, for a log line or a terminal.

use std::error::Error;

/// Returns the error and its causes, outermost first. A cause whose text already appears in the result is left out.
#[must_use]
pub fn with_causes(error: &(dyn Error + 'static)) -> String {
    with_selected_causes(error, |_| true)
}

/// Like [`with_causes`], but includes only the causes for which `is_selected` returns true.
#[must_use]
pub fn with_selected_causes(
    error: &(dyn Error + 'static),
    is_selected: impl Fn(&(dyn Error + 'static)) -> bool,
) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()).filter(|cause| is_selected(*cause)) {
        let message = cause.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    enum ListenError {
        #[error("cannot listen: {source}")]
        Named { source: io::Error },
        #[error("cannot listen")]
        Unnamed { source: io::Error },
    }

    #[test]
    fn a_cause_that_the_error_already_names_is_not_repeated() {
        let source = || io::Error::other("in use");
        assert_eq!(with_causes(&ListenError::Named { source: source() }), "cannot listen: in use");
        assert_eq!(with_causes(&ListenError::Unnamed { source: source() }), "cannot listen: in use");
        assert_eq!(with_selected_causes(&ListenError::Unnamed { source: source() }, |_| false), "cannot listen");
    }
}
