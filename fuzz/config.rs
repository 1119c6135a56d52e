//! Values of settings, which operators write.

use bolero::check;
use waystation::config::table::SETTINGS;
use waystation::config::{Config, Kind, PostgresUrl};

use super::ITERATIONS;

#[test]
fn setting_value() {
    check!().with_iterations(ITERATIONS).for_each(|input: &[u8]| {
        let Some((choice, value)) = input.split_first() else { return };
        let Ok(value) = std::str::from_utf8(value) else { return };
        let setting = SETTINGS[usize::from(*choice) % SETTINGS.len()];
        let is_filter = matches!(setting.kind, Kind::LogFilter);
        match Config::from_pairs([(setting.name, value)]) {
            Ok(config) => {
                assert!(config.unknown_variables.is_empty());
                // Log levels have other names, so the filter in force is checked and not the given one.
                assert!(!is_filter || setting.kind.accepts(&config.shown[setting.name].text), "{value:?}");
            }
            Err(errors) => assert!(!errors.to_string().is_empty()),
        }
        let value = value.trim();
        if !value.is_empty() && !setting.kind.accepts(value) {
            assert!(!setting.kind.correction(value).is_empty());
            // Quotes around a value are removed before it is checked.
            let is_bare = !value.starts_with(['"', '\'', '\u{201c}', '\u{2018}', '\u{feff}']);
            if is_bare && !is_filter {
                assert!(Config::from_pairs([(setting.name, value)]).is_err(), "{} = {value:?}", setting.name);
            }
        }
    });
}

#[test]
fn postgres_url() {
    const PASSWORD: &str = "Zq7xWv9kJm";
    check!().with_iterations(ITERATIONS).for_each(|input: &[u8]| {
        let text = String::from_utf8_lossy(input);
        if text.contains(PASSWORD) {
            return;
        }
        // Whatever follows the password, it is not printed.
        let before = ["", "postgres://user:{}@", "postgres://db/app?password={}&", "password={} "];
        for start in before.map(|start| start.replace("{}", PASSWORD)) {
            let printed = match format!("{start}{text}").parse::<PostgresUrl>() {
                Ok(url) => format!("{url} {url:?}"),
                Err(error) => error.to_string(),
            };
            assert!(!printed.contains(PASSWORD) && !printed.contains(['\r', '\n']), "{start}{text}: {printed}");
        }
    });
}
