//! The settings that a running node can change.

use super::{Config, LayerKind};

/// Copies the fields of one setting from the second configuration to the first. Returns `None` if the feature that they
/// belong to is off in either.
type CopyFields = fn(&mut Config, &mut Config) -> Option<()>;

/// Defines `RELOADABLE`, which pairs the name of each setting with the function that copies its fields.
macro_rules! reloadable {
    (|$config:ident| $($name:literal => $($field:expr),+;)+) => {
        const RELOADABLE: &[(&str, CopyFields)] = &[$(($name, |old, new| {
            $(
                let value = { let $config = &mut *new; $field };
                let $config = &mut *old;
                $field = value;
            )+
            Some(())
        })),+];
    };
}

reloadable! { |config|
    "RELAY_ADDRESS_MAX_CONNECTIONS" => config.limits.address_max_connections;
    "RELAY_ADDRESS_RATE_LIMIT" => config.limits.address_rate;
    "RELAY_CONNECTION_RATE_LIMIT" => config.limits.connection_rate;
    "RELAY_SUBJECT_MAX_CONNECTIONS" => config.auth.as_mut()?.subject_max_connections;
    "RELAY_SUBJECT_RATE_LIMIT" => config.auth.as_mut()?.subject_rate;
    "RELAY_SUBJECT_MESSAGE_RATE_LIMIT" => config.auth.as_mut()?.subject_message_rate;
    "RELAY_SUBJECT_MAX_STORAGE_BYTES" => config.auth.as_mut()?.subject_max_bytes;
    "RELAY_FAIR_SHARING" => config.fair_sharing;
    "RELAY_VAULT_RATE_LIMIT" => config.vault.rate;
    "RELAY_VAULT_MAX_PENDING" => config.vault.max_pending;
    "RELAY_RATE_LIMIT" => config.mailbox.rate;
    "RELAY_RECOVERY_RATE_LIMIT" => config.mailbox.recovery_rate;
    "RELAY_MAX_BLOBS_PER_USER" => config.mailbox.max_blobs;
    "RELAY_MAX_STORAGE_PER_USER" => config.mailbox.max_bytes;
    "RELAY_MAX_MESSAGES_PER_DEVICE" => config.mailbox.max_device_messages;
    "RELAY_MAX_SENDER_SHARE" => config.mailbox.sender_share;
    "RELAY_MAX_STORAGE_BYTES" => config.mailbox.total_bytes;
    "RELAY_MAX_ATTACHMENT_BYTES" => config.max_attachment_bytes;
    "RELAY_ATTACHMENT_TTL_SECS" => config.attachment_ttl;
    "RELAY_REBALANCING" => config.rebalancing;
    "RELAY_WEB_PUSH_RATE_LIMIT" => config.web_push.rate;
    "RELAY_P2P_ADDRESS_MAX_CONNECTIONS" => config.p2p.address_max_connections;
    "RELAY_P2P_ADDRESS_RATE_LIMIT" => config.p2p.address_rate;
    "RELAY_P2P_PEER_RATE_LIMIT" => config.p2p.peer_rate;
    "RELAY_P2P_MAX_RESERVATIONS" => config.p2p.max_reservations;
    "RELAY_P2P_ADDRESS_MAX_RESERVATIONS" => config.p2p.address_max_reservations;
    "RELAY_P2P_MAX_CIRCUITS" => config.p2p.max_circuits;
    "RELAY_P2P_PEER_MAX_CIRCUITS" => config.p2p.peer_max_circuits;
    "RELAY_P2P_ADDRESS_MAX_CIRCUITS" => config.p2p.address_max_circuits;
    "RELAY_P2P_CIRCUIT_BYTES" => config.p2p.circuit_bytes;
    "RELAY_P2P_CIRCUIT_RATE" => config.p2p.circuit_rate;
    "RELAY_TURN_USER_MAX_ALLOCATIONS" =>
        config.turn.server.as_mut()?.user_allocations, config.turn.server.as_mut()?.fixed_user_allocations;
    "RELAY_TURN_ADDRESS_MAX_ALLOCATIONS" => config.turn.server.as_mut()?.address_allocations;
    "RELAY_TURN_ADDRESS_RATE_LIMIT" => config.turn.server.as_mut()?.address_rate;
    "RELAY_TURN_USER_RATE" => config.turn.server.as_mut()?.user_rate;
}

impl Config {
    /// Takes the value of one setting from `new`. Returns false, and does nothing, if that needs a restart.
    #[doc(hidden)]
    pub fn reload(&mut self, name: &'static str, new: &mut Self) -> bool {
        // This default changes only when admission is turned on or off, which needs a restart.
        let is_default = |config: &Self| config.origins.get(name).is_some_and(|of| of.layer == LayerKind::Default);
        if name == "RELAY_RATE_LIMIT" && is_default(self) && is_default(new) {
            return false;
        }
        if !RELOADABLE.iter().any(|(known, copy)| *known == name && copy(self, new).is_some()) {
            return false;
        }
        self.shown.remove(name);
        self.shown.extend(new.shown.remove_entry(name));
        self.origins.remove(name);
        self.origins.extend(new.origins.remove_entry(name));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Kind;
    use crate::table::SETTINGS;

    #[test]
    fn a_relay_that_is_still_open_does_not_get_the_rate_of_admitted_clients() {
        let mut closed =
            Config::from_pairs([("RELAY_AUTH_SECRET", "a-secret-of-the-application-with-32-bytes")]).unwrap();
        assert!(!Config::from_pairs([]).unwrap().reload("RELAY_RATE_LIMIT", &mut closed));
    }

    #[test]
    fn a_reloaded_setting_has_the_same_effect_as_at_the_start_and_the_manual_lists_it() {
        let manual = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/incidents.md")).unwrap();
        let admission = ("RELAY_AUTH_SECRET", "a-secret-of-the-application-with-32-bytes");
        for (name, _) in RELOADABLE {
            let value = match SETTINGS.iter().find(|setting| setting.name == *name).expect(name).kind {
                Kind::Integer { max, .. } => (max - 1).to_string(),
                Kind::Ratio => "0.25".to_owned(),
                _ => "false".to_owned(),
            };
            let new = Config::from_pairs([admission, (name, &value)]).unwrap();
            let mut running = Config { sources: new.sources.clone(), ..Config::from_pairs([admission]).unwrap() };
            assert!(running.reload(name, &mut new.clone()), "{name}");
            // This one follows RELAY_SUBJECT_RATE_LIMIT.
            running.reload("RELAY_SUBJECT_MESSAGE_RATE_LIMIT", &mut new.clone());
            assert!(format!("{running:?}") == format!("{new:?}"), "{name}");
            assert!(manual.contains(&format!("`{name}`")), "{name}");
        }
    }
}
