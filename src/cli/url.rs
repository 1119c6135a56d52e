//! Checks URLs on the command line.

use anyhow::bail;

use waystation_config::has_invalid_port;
use waystation_domain::text::shown_url;

/// Refuses a URL whose port is no number up to 65535.
pub(super) fn check_port(url: &str) -> anyhow::Result<()> {
    if has_invalid_port(url) {
        bail!("{:?} has a port that is no number up to 65535", shown_url(url));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_missing_or_a_number_up_to_65535() {
        for url in
            ["http://h", "http://h:", "https://h:65535/x:y", "http://[::1]", "ws://[::1]:1", "http://user:pass@h"]
        {
            assert!(check_port(url).is_ok(), "{url}");
        }
        for url in ["http://h:65536", "https://h:74020/", "http://[::1]:port", "http://user:pass@h:99999"] {
            let shown = check_port(url).unwrap_err().to_string();
            assert!(shown.contains("65535") && !shown.contains("pass"), "{shown}");
        }
    }
}
