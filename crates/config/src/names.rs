//! Parses the names that certificates are about, and the addresses that go with them.

use std::net::{IpAddr, SocketAddr};

use super::parse;
use waystation_outbound::is_in_domain;

/// Most names in `RELAY_TLS_DOMAINS`. A node gossips a few bytes about each.
pub(super) const MAX_DOMAINS: usize = 20;

/// Longest email address, in bytes (RFC 5321, section 4.5.3.1.3).
const MAX_EMAIL_BYTES: usize = 254;

/// Parses host names and IP addresses into the form that certificates have, without repeats. People paste a name as a
/// URL, or with the dot of its zone file.
pub(super) fn domains(text: &str) -> Option<Vec<String>> {
    let mut names = Vec::new();
    for item in parse::items(text) {
        let name = domain(without_url(item))?;
        if !names.contains(&name) {
            names.push(name);
        }
    }
    (1..=MAX_DOMAINS).contains(&names.len()).then_some(names)
}

fn domain(text: &str) -> Option<String> {
    let name = parse::host(text)?.trim_end_matches('.').to_ascii_lowercase();
    let is_label = |label: &str| !label.starts_with('-') && !label.ends_with('-') && !label.contains('_');
    (name.parse::<IpAddr>().is_ok() || name.split('.').all(is_label)).then_some(name)
}

fn without_url(text: &str) -> &str {
    let rest = ["https://", "wss://"].iter().find_map(|scheme| text.strip_prefix(scheme));
    rest.map_or(text, |rest| rest.trim_end_matches('/'))
}

/// Parses a host with or without a port.
pub(super) fn host_and_port(text: &str) -> Option<(String, Option<u16>)> {
    let text = without_url(text);
    if let Some(host) = domain(text) {
        return Some((host, None));
    }
    let (host, port) = text.rsplit_once(':')?;
    let is_clear = !host.contains(':') || text.parse::<SocketAddr>().is_ok();
    Some((domain(host).filter(|_| is_clear)?, Some(parse::port(port).filter(|port| *port != 0)?)))
}

/// Parses one email address, as far as a `mailto:` URL can carry it without escapes (RFC 8555, section 7.3).
pub(super) fn email(text: &str) -> Option<String> {
    let address = text.strip_prefix("mailto:").unwrap_or(text);
    let (user, host) = address.split_once('@')?;
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".+-_'=~".contains(&byte);
    let is_valid = !user.is_empty() && user.bytes().all(is_plain) && domain(host).is_some();
    (is_valid && address.len() <= MAX_EMAIL_BYTES).then(|| address.to_owned())
}

/// Parses the contact that push services are told, into the URL that they expect (RFC 8292, section 2.1).
pub(super) fn contact(text: &str) -> Option<String> {
    match super::parse::url(text) {
        Some(url) => (url.scheme_str() == Some("https")).then(|| text.to_owned()),
        None => email(text).map(|address| format!("mailto:{address}")),
    }
}

/// Whether a contact's URL has no domain of the public internet.
pub(super) fn is_local_contact(contact: &str) -> bool {
    const LOCAL: [&str; 8] = ["localhost", "local", "localdomain", "invalid", "test", "internal", "lan", "home.arpa"];
    let url = parse::url(contact);
    let host = url.as_ref().map_or_else(|| contact.rsplit('@').next(), |url| url.host()).unwrap_or_default();
    !host.contains('.') || host.parse::<IpAddr>().is_ok() || LOCAL.iter().any(|domain| is_in_domain(host, domain))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_are_taken_as_people_paste_them() {
        let names = domains("Relay.Example., https://b.example/,relay.example, 192.0.2.1,[2001:DB8::1]").unwrap();
        assert_eq!(names, ["relay.example", "b.example", "192.0.2.1", "2001:db8::1"]);
    }

    #[test]
    fn names_that_no_challenge_can_prove_are_refused() {
        let many = (0..=MAX_DOMAINS).map(|number| format!("n{number}.example")).collect::<Vec<_>>().join(",");
        for text in ["*.example", "a_b.example", "-a.example", "a.example:443", "bücher.example", "0.0.0.0", ",", &many]
        {
            assert_eq!(domains(text), None, "{text}");
        }
    }

    #[test]
    fn a_public_address_may_lack_its_port() {
        for (text, expected) in [
            ("relay.example", Some(("relay.example", None))),
            ("wss://relay.example:8443/", Some(("relay.example", Some(8443)))),
            ("2001:db8::1:443", Some(("2001:db8::1:443", None))),
            ("[2001:db8::1]:443", Some(("2001:db8::1", Some(443)))),
            ("relay.example:0", None),
            (":443", None),
        ] {
            assert_eq!(host_and_port(text), expected.map(|(host, port)| (host.to_owned(), port)), "{text}");
        }
    }

    #[test]
    fn an_email_address_is_one_mailbox() {
        assert_eq!(email("mailto:ops+tls@relay.example").as_deref(), Some("ops+tls@relay.example"));
        for text in ["ops", "@relay.example", "a@b.example,c@d.example", "Ops <ops@relay.example>"] {
            assert_eq!(email(text), None, "{text}");
        }
    }

    #[test]
    fn a_contact_without_a_public_domain_is_recognised() {
        let is_local = |text| is_local_contact(&contact(text).unwrap());
        assert!(
            ["a@localhost", "mailto:a@Mac.LOCAL", "a@b.invalid", "https://localhost:3000/a.b", "https://10.0.0.1"]
                .into_iter()
                .all(is_local)
        );
        assert!(!["local@example.org", "https://local.example.org/@me"].into_iter().any(is_local));
    }

    proptest! {
        #[test]
        fn parsed_names_parse_to_themselves(text in "[a-zA-Z0-9.,:/_\\[\\] -]{0,24}") {
            if let Some(names) = domains(&text) {
                prop_assert_eq!(domains(&names.join(",")), Some(names));
            }
        }
    }
}
