//! The settings of the PostgreSQL backend.

use super::error::ConfigError;
use super::kind::Kind;
use super::postgres_url::{Parameters, PostgresUrl, VARIABLES};
use super::setting::Setting;
use super::sources::Sources;
use super::table::{POSTGRES_CONNECTIONS, POSTGRES_SCHEMA, POSTGRES_URL, POSTGRES_URL_FILE, STORAGE_BACKEND};
use super::values::Values;
use super::{check, parse};
use waystation_domain::spelling::unquoted;

/// The value of `RELAY_STORAGE_BACKEND` that selects PostgreSQL.
pub(super) const BACKEND: &str = "postgres";

/// The database that holds the mailboxes and records of a cluster.
#[derive(Debug, Clone)]
pub struct PostgresConfig {
    /// Where the database is, and how to connect to it (`RELAY_POSTGRES_URL`).
    pub url: PostgresUrl,
    /// The schema (`RELAY_POSTGRES_SCHEMA`): lower-case letters, digits and underscores. It may be a keyword, so SQL
    /// puts it in double quotes.
    pub schema: String,
    /// The most connections of this node, at least three (`RELAY_POSTGRES_CONNECTIONS`).
    pub connections: usize,
}

impl PostgresConfig {
    /// Reads the settings; `None` if another backend is selected.
    pub(super) fn read(values: &Values, sources: &Sources) -> Result<Option<Self>, ConfigError> {
        // A node that has lost this one setting would serve from its empty disk.
        let has_backend = values.is_faulty(&STORAGE_BACKEND) || !values.chosen_origins(&STORAGE_BACKEND).is_empty();
        if let Some(url) = given_url(values).filter(|_| !has_backend) {
            let accepted = format!("{BACKEND}, since {} is set", url.name);
            return Err(ConfigError::Missing { setting: STORAGE_BACKEND.name, accepted });
        }
        // An invalid value is already reported; it must not count as missing here.
        if !is_selected(values) || values.is_faulty(&POSTGRES_URL) || values.is_faulty(&POSTGRES_URL_FILE) {
            return Ok(None);
        }
        let parse = parser(sources);
        let direct = values.optional(&POSTGRES_URL, |text| Some(parse(text.as_bytes())))?;
        let url = match (direct, values.optional(&POSTGRES_URL_FILE, parse::path)?) {
            (Some(Ok(parameters)), None) => PostgresUrl::fixed(parameters),
            (Some(Err(accepted)), None) => return Err(values.invalid(&POSTGRES_URL, accepted)),
            (None, Some(path)) => {
                let make =
                    move |files: &[Vec<u8>]| parse(&files.concat()).map_err(|url| (0, format!("must hold {url}")));
                PostgresUrl::following(check::reloaded(POSTGRES_URL_FILE.name, &[(&POSTGRES_URL_FILE, path)], make)?)
            }
            (Some(_), Some(_)) => {
                return Err(ConfigError::TwoSecrets { direct: POSTGRES_URL.name, file: POSTGRES_URL_FILE.name });
            }
            (None, None) => {
                let accepted = format!("{}, since {} is {BACKEND}", Kind::PostgresUrl, STORAGE_BACKEND.name);
                return Err(ConfigError::Missing { setting: POSTGRES_URL.name, accepted });
            }
        };
        let schema = values.required(&POSTGRES_SCHEMA, parse::schema)?;
        Ok(Some(Self { url, schema, connections: values.integer(&POSTGRES_CONNECTIONS)? }))
    }
}

/// Returns a parser of URLs that takes what they leave out from libpq's variables. Its error is the accepted values.
fn parser(sources: &Sources) -> impl Fn(&[u8]) -> Result<Parameters, String> + use<> {
    let read = |(variable, name): (&str, &'static str)| {
        let value = unquoted(&sources.environment.get(variable)?.to_string_lossy()).to_owned();
        (!value.is_empty()).then_some((name, value))
    };
    let defaults: Vec<_> = VARIABLES.into_iter().filter_map(read).collect();
    move |bytes| {
        let text = str::from_utf8(bytes).map_err(|_| format!("{}, in UTF-8", Kind::PostgresUrl))?;
        Parameters::parse(unquoted(text), &defaults).map_err(|error| format!("{} ({error})", Kind::PostgresUrl))
    }
}

fn is_selected(values: &Values) -> bool {
    values.required(&STORAGE_BACKEND, |text| Some(text == BACKEND)).unwrap_or_default()
}

fn given_url(values: &Values) -> Option<&'static Setting> {
    [&POSTGRES_URL, &POSTGRES_URL_FILE].into_iter().find(|setting| values.is_given(setting))
}

/// Warnings about a URL, or parameters of it, without effect.
pub(super) fn notes(values: &Values, config: Option<&PostgresConfig>) -> Vec<String> {
    let Some(setting) = given_url(values) else { return Vec::new() };
    let Some(config) = config else {
        return vec![format!("{} has no effect without {}={BACKEND}", setting.name, STORAGE_BACKEND.name)];
    };
    let note = |(name, reason): &(_, _)| format!("{}: the parameter {name} has no effect: {reason}", setting.name);
    config.url.current().ignored.iter().map(note).collect()
}

#[cfg(test)]
mod tests {
    use crate::postgres_url::{Roots, SslMode};
    use crate::{Config, StorageBackend};
    use waystation_security::reload::Check;

    const BACKEND: (&str, &str) = ("RELAY_STORAGE_BACKEND", "postgres");
    const URL: (&str, &str) = ("RELAY_POSTGRES_URL", "postgres://app:s3cret@db/app");

    fn load(pairs: &[(&str, &str)]) -> Result<Config, String> {
        Config::from_pairs(pairs.iter().copied()).map_err(|errors| errors.to_string())
    }

    #[test]
    fn the_backend_needs_one_url_and_keeps_rocksdb_for_the_node() {
        let config = load(&[("RELAY_STORAGE_BACKEND", "PostgreSQL"), URL]).unwrap();
        assert!(config.notes.is_empty() && !format!("{config:?}").contains("s3cret"), "{config:?}");
        let postgres = config.postgres.unwrap();
        assert_eq!(
            (config.storage, postgres.schema.as_str(), postgres.connections),
            (StorageBackend::RocksDb, "waystation", 8)
        );
        assert!(load(&[BACKEND]).unwrap_err().starts_with("RELAY_POSTGRES_URL must be set"));
        assert!(load(&[BACKEND, URL, ("RELAY_POSTGRES_URL_FILE", "/url")]).unwrap_err().ends_with("not both"));
    }

    #[test]
    fn a_mistake_is_one_line_without_the_password() {
        for (name, value, reason) in [
            (URL.0, "postgres://app:s3cret@db/app?sslmod=require", "sslmod is not supported"),
            (URL.0, "postgres://app:s3cret@db/app?sslmode=on", "sslmode must be"),
            ("RELAY_POSTGRES_URL_FILE", URL.1, "must be a path"),
            ("RELAY_POSTGRES_URL_FILE", "host=db password=s3cret", "No such file"),
        ] {
            let line = load(&[BACKEND, (name, value)]).unwrap_err();
            assert!(line.starts_with(name) && line.contains(reason), "{line}");
            assert!(line.lines().count() == 1 && !line.contains("s3cret"), "{line}");
        }
    }

    #[test]
    fn a_schema_needs_no_escaping() {
        for schema in ["Relay", "a-b", "a\"b", "1st", "pg_relay", &"a".repeat(64)] {
            assert!(load(&[("RELAY_POSTGRES_SCHEMA", schema)]).is_err(), "{schema}");
        }
    }

    #[test]
    fn a_url_needs_the_backend() {
        for url in [URL, ("RELAY_POSTGRES_URL_FILE", "/url")] {
            let expected = format!("RELAY_STORAGE_BACKEND must be set: postgres, since {} is set", url.0);
            assert!(load(&[url]).unwrap_err().starts_with(&expected));
            assert!(load(&[url, (BACKEND.0, "")]).unwrap_err().starts_with(&expected));
        }
    }

    #[test]
    fn a_url_or_parameter_without_effect_is_noted() {
        let config = load(&[(BACKEND.0, "rocksdb"), URL]).unwrap();
        assert!(config.postgres.is_none());
        assert_eq!(config.notes, ["RELAY_POSTGRES_URL has no effect without RELAY_STORAGE_BACKEND=postgres"]);
        let notes = load(&[BACKEND, (URL.0, "postgres://db/app?schema=public")]).unwrap().notes;
        assert!(notes.concat().ends_with("schema has no effect: RELAY_POSTGRES_SCHEMA names the schema"), "{notes:?}");
    }

    #[test]
    fn the_variables_of_libpq_give_what_the_url_leaves_out() {
        let variables =
            [("PGSSLMODE", "require"), ("PGSSLROOTCERT", "/ca.pem"), ("PGPASSWORD", "pw"), ("PGSSLCERT", "")];
        let read =
            |url| load(&[&variables[..], &[BACKEND, (URL.0, url)]].concat()).unwrap().postgres.unwrap().url.current();
        let (bare, own) = (read("postgres://app@db"), read("postgres://app:own@db?sslmode=verify-ca"));
        assert_eq!((bare.tls.mode, bare.password.as_ref().unwrap().expose()), (SslMode::Require, &b"pw"[..]));
        assert_eq!((own.tls.mode, own.password.as_ref().unwrap().expose()), (SslMode::VerifyCa, &b"own"[..]));
        assert_eq!(own.tls.roots, Some(Roots::File("/ca.pem".into())));
    }

    #[test]
    fn a_file_is_read_as_editors_save_it_and_again_when_it_changes() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let write = |text: &str| std::fs::write(file.path(), text).unwrap();
        write("\u{feff}\"postgres://app:s3cret@one/app\"\r\n");
        let url =
            load(&[BACKEND, ("RELAY_POSTGRES_URL_FILE", file.path().to_str().unwrap())]).unwrap().postgres.unwrap().url;
        assert_eq!(url.to_string(), "postgres://app@one:5432/app");
        let file = url.file().unwrap();
        write("host=two user=app dbname=app\n");
        assert_eq!((file.check(), url.to_string().as_str()), (Check::Changed, "postgres://app@two:5432/app"));
        write("postgres://app:s3cret");
        file.check();
        assert!(matches!(file.check(), Check::Invalid(fault) if !fault.to_string().contains("s3cret")));
        assert_eq!(url.to_string(), "postgres://app@two:5432/app");
    }
}
