//! The last lines of a start on a terminal: where the node listens, who may use it, and what to type next.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use waystation_config::{Config, Service};
use waystation_runtime::loopback::reached_from_here;
use waystation_security::proxy_protocol::Policy;

/// The name of the binary.
const PROGRAM: &str = "waystation";

/// The address to which `send` and `receive` connect in a terminal without settings.
const DEFAULT_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8080);

/// The facts about a running node from which the lines are made.
pub struct Greeting<'a> {
    pub config: &'a Config,
    /// The address of the client port, with the port that the system has chosen.
    pub public: SocketAddr,
    /// The address of the TLS port, if there is one.
    pub tls: Option<SocketAddr>,
    /// The line that says which doors are open to whom.
    pub doors: &'a str,
    /// The word that runs this binary in a shell; see [`program`].
    pub program: &'a str,
}

impl Greeting<'_> {
    /// Returns the lines. The first is empty, to set them apart from the log.
    pub fn text(&self) -> String {
        let mut lines = vec![String::new(), self.addresses(), self.doors.to_owned()];
        lines.extend(self.next_steps());
        lines.join("\n")
    }

    fn addresses(&self) -> String {
        let place = |address: SocketAddr| match address.ip().is_unspecified() {
            true => format!("port {} of all addresses of this machine", address.port()),
            false => address.to_string(),
        };
        let tls = self.tls.map(|address| format!(", and with TLS on {}", place(address))).unwrap_or_default();
        format!("Waystation listens on {}{tls}.", place(self.public))
    }

    /// Suggests commands, but only such that work with this node's settings.
    fn next_steps(&self) -> Vec<String> {
        let Self { config, program, .. } = self;
        let address = reached_from_here(self.public);
        let is_proxy = config.trusted_proxies.iter().any(|network| network.contains(&address.ip()));
        if is_proxy && config.proxy_protocol.clients == Policy::Required {
            return vec!["Connect through your proxy, because the node expects the PROXY protocol.".to_owned()];
        }
        if !config.services.has(Service::Mailbox) || config.noise.required {
            return commands(
                "To check the node,",
                [format!("{program} health {}", quote(&format!("http://{address}")))],
            );
        }
        // The other terminal may lack the settings of this one, so the commands do not rely on them.
        let url = match address {
            DEFAULT_ADDRESS => String::new(),
            other => format!(" --url {}", quote(&format!("ws://{other}"))),
        };
        let exchange = [
            format!(r#"echo "Hello, Bob" | {program} send{url} --key alice.key "$({program} id --key bob.key)""#),
            format!("{program} receive{url} --key bob.key"),
        ];
        let Some(auth) = config.auth.as_ref().filter(|_| config.needs_token(Service::Mailbox)) else {
            return commands("To send a first message,", exchange);
        };
        if auth.secret.is_none() {
            return commands(
                "To send a first message, put a token of your provider into WAYSTATION_TOKEN and",
                exchange,
            );
        }
        let file = config.sources.file.as_ref().map(|file| std::path::absolute(file).unwrap_or_else(|_| file.clone()));
        let file = file.map(|file| format!(" --config {}", quote(&file.to_string_lossy()))).unwrap_or_default();
        let token = format!(r#"export WAYSTATION_TOKEN="$({program} token{file} --subject me)""#);
        let needs_variables = config.sources.environment.keys().any(|name| name.starts_with("RELAY_AUTH_"));
        let introduction = match needs_variables {
            true => "To send a first message, export this node's RELAY_AUTH_* variables and",
            false => "To send a first message,",
        };
        commands(introduction, [token].into_iter().chain(exchange))
    }
}

fn commands(introduction: &str, commands: impl IntoIterator<Item = String>) -> Vec<String> {
    let indented = commands.into_iter().map(|command| format!("  {command}"));
    [format!("{introduction} type in another terminal:"), String::new()].into_iter().chain(indented).collect()
}

/// Returns the word that runs this binary in a shell: its name if `PATH` finds this very file, and otherwise its path.
/// Another program that embeds a node lacks the commands, so the name is returned there too.
pub fn program() -> String {
    let own = std::env::current_exe().and_then(std::fs::canonicalize).ok();
    let Some(own) = own.filter(|own| own.ends_with(PROGRAM)) else { return PROGRAM.to_owned() };
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).find_map(|directory| directory.join(PROGRAM).canonicalize().ok());
    if found.as_ref() == Some(&own) { PROGRAM.to_owned() } else { quote(&own.to_string_lossy()) }
}

/// Quotes a word if a shell would otherwise split or expand it.
fn quote(word: &str) -> String {
    match word.chars().all(|character| character.is_ascii_alphanumeric() || "/.:_-".contains(character)) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: (&str, &str) = ("RELAY_AUTH_SECRET", "the secret of the application, long enough");

    fn text(settings: &[(&str, &str)]) -> String {
        let config = Config::from_pairs(settings.iter().copied()).unwrap();
        Greeting { config: &config, public: config.listen, tls: None, doors: "Open to some.", program: PROGRAM }.text()
    }

    #[test]
    fn a_node_without_settings_suggests_commands_without_options() {
        let expected = r#"
Waystation listens on port 8080 of all addresses of this machine.
Open to some.
To send a first message, type in another terminal:

  echo "Hello, Bob" | waystation send --key alice.key "$(waystation id --key bob.key)"
  waystation receive --key bob.key"#;
        assert_eq!(text(&[]), expected);
    }

    #[test]
    fn the_lines_follow_the_settings() {
        let provider = [("RELAY_AUTH_ISSUER", "https://id.example"), ("RELAY_AUTH_AUDIENCE", "relay")];
        let proxied = |proxies| [("RELAY_PROXY_PROTOCOL", "clients"), ("RELAY_TRUSTED_PROXIES", proxies)];
        type Settings<'a> = &'a [(&'a str, &'a str)];
        let cases: [(Settings<'_>, &str, &str); 10] = [
            (&[("HOST", "127.0.0.1")], "on 127.0.0.1:8080.\n", "--url"),
            (&[("PORT", "9000")], "receive --url ws://127.0.0.1:9000 --key", "TOKEN"),
            (&[("HOST", "2001:db8::1")], "send --url 'ws://[2001:db8::1]:8080' --key", "TOKEN"),
            (&[SECRET], "WAYSTATION_TOKEN=\"$(waystation token --subject me)\"", "provider"),
            (&provider, "a token of your provider", "waystation token"),
            (&[SECRET, ("RELAY_AUTH_SERVICES", "vault")], "waystation send", "TOKEN"),
            (&[("RELAY_SERVICES", "vault")], "waystation health http://127.0.0.1:8080", "send"),
            (&[("RELAY_REQUIRE_NOISE_ENCRYPTION", "true")], "waystation health", "send"),
            (&proxied("127.0.0.0/8"), "through your proxy", "waystation"),
            (&proxied("10.0.0.0/8"), "waystation send", "proxy"),
        ];
        for (settings, present, absent) in cases {
            let text = text(settings);
            assert!(text.contains(present) && !text.contains(absent), "{settings:?}: {text}");
        }
    }

    #[test]
    fn the_tls_port_is_named_too() {
        let config = Config::from_pairs([("HOST", "127.0.0.1")]).unwrap();
        let tls = Some((Ipv4Addr::UNSPECIFIED, 443).into());
        let text = Greeting { config: &config, public: config.listen, tls, doors: "", program: PROGRAM }.text();
        assert!(text.contains("with TLS on port 443 of all addresses of this machine."), "{text}");
    }

    #[test]
    fn a_path_with_spaces_and_quotes_stays_one_word() {
        assert_eq!(quote("/home/o'neil/my bin/waystation"), r"'/home/o'\''neil/my bin/waystation'");
    }
}
