//! Secondary secrets are accepted besides the primary ones, so that a new secret can be rolled out to one node after
//! the other.

use super::check;
use super::error::ConfigError;
use super::parse;
use super::secret::Secret;
use super::setting::Setting;
use super::table;
use super::values::Values;
use waystation_security::reload::is_missing;

/// The files of secondary secrets. Deleting one withdraws its secret, so it must not keep a node from starting.
const FILES: [&Setting; 5] = [
    &table::CLUSTER_SECONDARY_SECRET_FILE,
    &table::FEDERATION_SECONDARY_SECRET_FILE,
    &table::AUTH_SECONDARY_SECRET_FILE,
    &table::TURN_SECONDARY_SECRET_FILE,
    &table::ADMIN_SECONDARY_TOKEN_FILE,
];

/// Returns a warning for each secondary file that does not exist, because its path may be misspelt.
pub(super) fn missing_files(values: &Values) -> impl Iterator<Item = String> {
    let path = |file| values.optional(file, parse::path).ok().flatten();
    let missing = FILES.into_iter().filter(move |file| path(*file).is_some_and(|path| is_missing(&path)));
    missing.map(|file| format!("the file in {} does not exist, so there is no secondary secret", file.name))
}

/// Reads the secondary secret of the cluster.
pub(super) fn cluster(values: &Values) -> Result<Option<Secret>, ConfigError> {
    let first = [&table::CLUSTER_SECRET, &table::CLUSTER_SECRET_FILE];
    read(values, first, [&table::CLUSTER_SECONDARY_SECRET, &table::CLUSTER_SECONDARY_SECRET_FILE])
}

/// Reads the secondary secret of the federation.
pub(super) fn federation(values: &Values) -> Result<Option<Secret>, ConfigError> {
    let first = [&table::FEDERATION_SECRET, &table::FEDERATION_SECRET_FILE];
    read(values, first, [&table::FEDERATION_SECONDARY_SECRET, &table::FEDERATION_SECONDARY_SECRET_FILE])
}

fn read(
    values: &Values,
    first: [&Setting; 2],
    [direct, file]: [&'static Setting; 2],
) -> Result<Option<Secret>, ConfigError> {
    let secret = check::live_secret(values, direct, file, parse::secondary_secret)?;
    let secret = secret.filter(|secret| !secret.expose().is_empty());
    if secret.is_some() {
        needs(values, &first, if values.is_given(direct) { direct } else { file })?
    }
    Ok(secret)
}

/// Checks that one of the settings `first` gives a primary secret.
pub(super) fn needs(values: &Values, first: &[&Setting], secondary: &Setting) -> Result<(), ConfigError> {
    match first {
        [name, ..] if !first.iter().any(|setting| values.is_given(setting)) => {
            Err(ConfigError::SecondaryAlone { secondary: secondary.name, first: name.name })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;

    const OLD: &str = "0123456789abcdef";
    const NEW: &str = "fedcba9876543210";

    fn errors(pairs: &[(&str, &str)]) -> String {
        Config::from_pairs(pairs.iter().copied()).map(|_| ()).unwrap_err().to_string()
    }

    #[test]
    fn a_secondary_secret_comes_from_its_setting_or_its_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        for name in ["CLUSTER", "FEDERATION"] {
            let setting = |end: &str| format!("RELAY_{name}_{end}");
            let (first, direct, from_file) =
                (setting("SECRET"), setting("SECONDARY_SECRET"), setting("SECONDARY_SECRET_FILE"));
            let secondary = |name: &str, value: &str| {
                let config = Config::from_pairs([(first.as_str(), OLD), (name, value)]).unwrap();
                let secrets = [config.cluster.secondary_secret, config.federation.secondary_secret];
                secrets.into_iter().flatten().map(|secret| secret.expose().to_vec()).collect::<Vec<_>>()
            };
            assert_eq!(secondary(&direct, NEW), [NEW.as_bytes()]);
            std::fs::write(path, format!("{NEW}\n")).unwrap();
            assert_eq!(secondary(&from_file, path), [NEW.as_bytes()]);
            assert!(errors(&[(&first, OLD), (&direct, NEW), (&from_file, path)]).contains("not both"));
            std::fs::write(path, "\n").unwrap();
            assert!(secondary(&from_file, path).is_empty());
            std::fs::write(path, "short").unwrap();
            assert!(errors(&[(&first, OLD), (&from_file, path)]).contains("at least 16 bytes"));
            assert!(secondary(&from_file, "/nonexistent").is_empty());
        }
    }

    #[test]
    fn a_missing_secondary_file_has_a_warning_and_any_other_stops_the_start() {
        let first = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&first, [OLD, NEW].concat()).unwrap();
        for file in super::FILES.map(|file| file.name) {
            let primary = file.replace("_SECONDARY", "");
            let config = Config::from_pairs([(&*primary, first.path().to_str().unwrap()), (file, "/nonexistent")]);
            assert!(config.unwrap().notes.concat().contains(file), "{file}");
            assert!(errors(&[(&primary, "/nonexistent")]).contains(&primary));
        }
    }

    #[test]
    fn a_secondary_secret_needs_a_first_one() {
        let text = errors(&[("RELAY_CLUSTER_SECONDARY_SECRET", NEW), ("RELAY_FEDERATION_SECONDARY_SECRET", NEW)]);
        assert_eq!(text.lines().count(), 2, "{text}");
        assert!(text.contains("set RELAY_CLUSTER_SECRET") && text.contains("set RELAY_FEDERATION_SECRET"), "{text}");
        let token = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(token.path(), NEW).unwrap();
        let text = errors(&[("RELAY_ADMIN_SECONDARY_TOKEN_FILE", token.path().to_str().unwrap())]);
        assert!(text.contains("set RELAY_ADMIN_TOKEN_FILE"), "{text}");
        let faulty = errors(&[("RELAY_CLUSTER_SECRET", "short"), ("RELAY_CLUSTER_SECONDARY_SECRET", NEW)]);
        assert_eq!(faulty.lines().count(), 1, "{faulty}");
    }
}
