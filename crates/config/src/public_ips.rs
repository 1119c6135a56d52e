//! The public addresses of the TURN server, in the forms of coturn's `external-ip`: each alone, or as `outside/inside`
//! with the address that the machine has behind NAT.

use std::net::IpAddr;

use super::parse;

/// An address of each family, IPv4 first.
type Ips = [Option<IpAddr>; 2];

/// The value of `RELAY_TURN_PUBLIC_IP`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PublicIps {
    /// The host name that stands for the outside addresses.
    pub name: Option<String>,
    pub outside: Ips,
    /// The addresses of this machine to which NAT forwards the outside ones.
    pub inside: Ips,
}

impl PublicIps {
    /// Parses a list of addresses. The server relays at one address of each family. Of several pairs in a family, it
    /// takes the pair whose inside address is in `listen`, or else the first.
    pub fn parse(text: &str, listen: Ips) -> Option<Self> {
        let family = |ip: IpAddr| usize::from(ip.is_ipv6());
        let address = |text| parse::ip(text).map(|ip| ip.to_canonical());
        let (mut found, mut alone) = (Self::default(), Ips::default());
        for item in parse::items(text) {
            let (outside, inside) = match item.split_once('/') {
                Some((outside, inside)) => (outside, Some(address(inside)?)),
                None => (item, None),
            };
            let inside = inside.filter(|ip| !ip.is_unspecified());
            let Some(outside) = address(outside) else {
                let name = parse::host(outside)?;
                if *found.name.get_or_insert_with(|| name.clone()) != name {
                    return None;
                }
                inside.into_iter().for_each(|ip| found.inside[family(ip)] = Some(ip));
                continue;
            };
            let at = family(outside);
            if inside.is_some_and(|ip| family(ip) == at) {
                if found.outside[at].is_none() || inside == listen[at] {
                    (found.outside[at], found.inside[at]) = (Some(outside), inside);
                }
            } else if *alone[at].get_or_insert(outside) != outside {
                return None;
            }
        }
        let outside = [0, 1].map(|at| found.outside[at].or(alone[at]));
        // Dusk's relay uses 0.0.0.0 to mean that no address is set.
        found.outside = outside.map(|ip| ip.filter(|ip| !ip.is_unspecified()));
        (found.name.is_some() != outside.iter().any(Option::is_some)).then_some(found)
    }

    /// The host for credentials: the name, or the first address.
    pub fn host(&self) -> Option<String> {
        self.name.clone().or_else(|| self.outside.iter().flatten().next().map(IpAddr::to_string))
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;

    /// The host in credentials, then the outside and the inside addresses.
    fn read(public: &str, listen: &str) -> Option<String> {
        let pairs = [("RELAY_TURN_PUBLIC_IP", public), ("RELAY_TURN_LISTEN_IPS", listen)];
        let turn = Config::from_pairs(pairs.into_iter().filter(|(_, value)| !value.is_empty())).ok()?.turn;
        let server = turn.server.unwrap();
        let [outside, inside] =
            [server.public.unwrap_or_default(), server.inside].map(|ips| Vec::from_iter(ips.into_iter().flatten()));
        Some(format!("{} {outside:?} {inside:?}", turn.host.unwrap()))
    }

    #[test]
    fn each_form_of_external_ip_is_read() {
        const TWO: &str = "192.0.2.1/10.0.0.1, 192.0.2.2/10.0.0.2";
        for (public, listen, expected) in [
            ("192.0.2.1/10.0.0.1", "", "192.0.2.1 [192.0.2.1] [10.0.0.1]"),
            ("192.0.2.1 192.0.2.1/10.0.0.1", "", "192.0.2.1 [192.0.2.1] [10.0.0.1]"),
            ("192.0.2.1/0.0.0.0", "", "192.0.2.1 [192.0.2.1] []"),
            ("[2001:db8::1]/fd00::1;192.0.2.1", "", "192.0.2.1 [192.0.2.1, 2001:db8::1] [fd00::1]"),
            ("home.example/10.0.0.1", "", "home.example [] [10.0.0.1]"),
            (TWO, "", "192.0.2.1 [192.0.2.1] [10.0.0.1]"),
            (TWO, "10.0.0.2", "192.0.2.2 [192.0.2.2] [10.0.0.2]"),
        ] {
            assert_eq!(read(public, listen).as_deref(), Some(expected), "{public} {listen}");
        }
    }

    #[test]
    fn a_list_with_two_meanings_is_refused() {
        for public in ["192.0.2.1,192.0.2.2", "a.example,b.example", "a.example,192.0.2.1", "192.0.2.0/24", "/10.0.0.1"]
        {
            assert_eq!(read(public, ""), None, "{public}");
        }
    }
}
