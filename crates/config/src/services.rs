//! `RELAY_SERVICES`: the services that a node offers to clients, and how that bears on the switches of libp2p and TURN.
//!
//! The setting concerns clients only. Towards its cluster a node does the same work with any set, so nodes with
//! different sets agree on the owner nodes of every key.

use super::error::ConfigError;
use super::origin::{LayerKind, Origin};
use super::service_set::{ALL, Service, ServiceSet};
use super::setting::Setting;
use super::table;
use super::values::Values;

/// The services that have a switch of their own.
static SWITCHES: [(Service, &Setting); 2] =
    [(Service::P2p, &table::P2P_ENABLED), (Service::Turn, &table::TURN_ENABLED)];

/// Reads the services that are listed, and not turned off by their own switch.
pub(super) fn read(values: &Values) -> Result<ServiceSet, ConfigError> {
    let listed = values.required(&table::SERVICES, ServiceSet::parse)?;
    let is_off = |service| SWITCHES.iter().any(|(of, switch)| *of == service && !values.is_on(switch));
    Ok(ServiceSet::of(|service| listed.has(service) && !is_off(service)))
}

/// Turns off the switch of each service that `RELAY_SERVICES` leaves out, so that all other code reads one value, and
/// warns if an operator had turned it on. Returns an error for each service that is listed and switched off.
pub(super) fn apply(values: &mut Values) -> Vec<ConfigError> {
    let Some((listed, list_origin)) = named(values) else { return Vec::new() };
    let mut errors = Vec::new();
    for (service, switch) in SWITCHES {
        let Some(origin) = values.origin(switch).filter(|_| !values.is_faulty(switch)).cloned() else { continue };
        match (listed.has(service), values.is_on(switch)) {
            (true, false) => {
                errors.push(ConfigError::ServiceSwitchedOff { service: service.name(), switch: switch.name, origin });
            }
            (false, true) => {
                if origin.layer != LayerKind::Default {
                    let (switch, list) = (&origin.name, &list_origin.name);
                    let note = format!("{switch}=true has no effect: {list} leaves out {}", service.name());
                    values.notes.push(note);
                }
                values.replace(switch, list_origin.clone(), "false");
            }
            (true, true) | (false, false) => {}
        }
    }
    if listed.has(Service::Turn) && !listed.has(Service::P2p) && values.is_on(&table::TURN_EXTERNAL) {
        let external = values.origin(&table::TURN_EXTERNAL).map_or(table::TURN_EXTERNAL.name, |origin| &origin.name);
        let note = format!(
            "turn in {} has no effect: with {external}=true this node only gives credentials to libp2p peers, and p2p \
             is left out",
            list_origin.name
        );
        values.notes.push(note);
    }
    errors
}

/// The services that the operator has named one by one, and where. `None` for [`ALL`], which contradicts no switch.
fn named(values: &Values) -> Option<(ServiceSet, Origin)> {
    let list = |text: &str| ServiceSet::parse(text).filter(|_| !text.eq_ignore_ascii_case(ALL));
    let listed = values.required(&table::SERVICES, list).ok().filter(|_| !values.is_faulty(&table::SERVICES))?;
    Some((listed, values.origin(&table::SERVICES)?.clone()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Config;

    fn config(pairs: &[(&str, &str)]) -> Config {
        Config::from_pairs(pairs.iter().copied()).unwrap()
    }

    fn error(pairs: &[(&str, &str)]) -> String {
        Config::from_pairs(pairs.iter().copied()).unwrap_err().to_string()
    }

    #[test]
    fn a_list_is_taken_as_people_type_it() {
        let served = |text| config(&[("RELAY_SERVICES", text)]).services.to_string();
        for text in [
            "vault,mailbox",
            "Mailboxes, VAULTS",
            "vault mailbox vault",
            "\"vault;mailbox,\"",
            "\u{feff}vault\r\nmailbox\r\n",
            r#"["vault", "mailbox"]"#,
        ] {
            assert_eq!(served(text), "vault,mailbox", "{text:?}");
        }
        assert_eq!(served("TURN, libp2p"), "p2p,turn");
        for text in ["", "all", "ALL"] {
            assert_eq!(served(text), "vault,mailbox,p2p,turn", "{text:?}");
        }
    }

    #[test]
    fn an_unknown_name_is_refused_with_the_known_ones() {
        for text in ["trun", "vault,mail", "none", ",", "[]", "all,turn"] {
            let refused = error(&[("RELAY_SERVICES", text)]);
            assert!(refused.starts_with("RELAY_SERVICES must be") && refused.contains("mailbox, p2p"), "{refused}");
        }
    }

    #[test]
    fn services_that_are_left_out_are_switched_off() {
        let turn = config(&[("RELAY_SERVICES", "turn")]);
        assert!(!turn.p2p.enabled && turn.turn.server.is_some() && turn.notes.is_empty(), "{:?}", turn.notes);
        assert_eq!(turn.origins["RELAY_P2P_ENABLED"].name, "RELAY_SERVICES");
        let p2p = config(&[("RELAY_SERVICES", "p2p"), ("RELAY_TURN_ENABLED", "false")]);
        assert!(p2p.p2p.enabled && !p2p.turn.enabled && p2p.turn.server.is_none() && p2p.notes.is_empty());
    }

    #[test]
    fn the_switches_narrow_all() {
        let switched = [("RELAY_SERVICES", "all"), ("RELAY_P2P_ENABLED", "false"), ("DUSK_TURN_ENABLED", "0")];
        assert_eq!(config(&switched).services.to_string(), "vault,mailbox");
        assert_eq!(config(&switched[1..]).services.to_string(), "vault,mailbox");
    }

    #[test]
    fn a_listed_service_that_is_switched_off_is_an_error() {
        let refused = error(&[("RELAY_SERVICES", "p2p,turn"), ("RELAY_P2P_ENABLED", "no"), ("DUSK_TURN_ENABLED", "0")]);
        let parts = ["lists p2p", "RELAY_P2P_ENABLED", "lists turn", "RELAY_TURN_ENABLED", "DUSK_TURN_ENABLED"];
        assert!(parts.iter().all(|part| refused.contains(part)), "{refused}");
    }

    #[test]
    fn settings_without_effect_are_named() {
        let on = config(&[("RELAY_SERVICES", "turn"), ("RELAY_P2P_ENABLED", "true")]);
        assert!(!on.p2p.enabled);
        assert_eq!(on.notes, ["RELAY_P2P_ENABLED=true has no effect: RELAY_SERVICES leaves out p2p"]);
        let external = |list| config(&[("RELAY_SERVICES", list), ("RELAY_TURN_EXTERNAL", "true")]).notes.concat();
        assert!(external("turn").contains("RELAY_TURN_EXTERNAL"));
        assert_eq!(external("p2p,turn"), "");
    }

    proptest! {
        #[test]
        fn every_set_but_the_empty_one_is_read_as_it_prints(members: [bool; 4]) {
            let set = ServiceSet::of(|service| members[service as usize]);
            prop_assert_eq!(ServiceSet::parse(&set.to_string()), members.contains(&true).then_some(set));
        }
    }
}
