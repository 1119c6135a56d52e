//! The settings in effect. SIGHUP and `waystation admin reload` change the log level, rates and quotas.
//!
//! Only files can have changed, because a process keeps its environment and flags. Most files with certificates, tokens
//! and secrets need no signal, because [`reload`] checks them every two seconds. A reload has them checked at once, so
//! that every change is either in effect or reported when it returns.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{memory, reload};
use waystation_admin::Settings;
use waystation_admin::proto::Reloaded;
use waystation_config::Config;
use waystation_observe::logs::{self, LogHandle};
use waystation_runtime::rounds::Rounds;

/// The setting that belongs to the process, and that a call can change too.
const LOG_LEVEL: &str = "RELAY_LOG_LEVEL";

/// Longest wait for the check of the watched files.
const FILES_TIMEOUT: Duration = Duration::from_secs(4);

type Follower = Box<dyn Fn(&Config) + Send>;

/// The settings of a running node.
pub struct LiveSettings {
    /// The requests to check the watched files now.
    pub file_checks: Arc<Rounds>,
    current: ArcSwap<Config>,
    followers: Mutex<Vec<Follower>>,
    /// Held during a reload, so that an earlier reading of the file cannot replace a later one.
    reloading: tokio::sync::Mutex<()>,
}

impl LiveSettings {
    pub fn new(config: &Config) -> Arc<Self> {
        Arc::new(Self {
            file_checks: Arc::default(),
            current: ArcSwap::from_pointee(memory::sized(config)),
            followers: Mutex::default(),
            reloading: Default::default(),
        })
    }

    /// Calls `apply` with the settings now, and after each reload.
    pub fn follow(&self, apply: impl Fn(&Config) + Send + 'static) {
        let mut followers = self.followers.lock();
        apply(&self.current());
        followers.push(Box::new(apply));
    }

    /// Releases the parts of a node that has stopped.
    pub fn clear(&self) {
        self.followers.lock().clear();
    }

    fn apply(&self, mut new: Config) -> Reloaded {
        let mut config = Config::clone(&self.current());
        let mut reloaded = Reloaded::default();
        for setting in config.overridden_in(&new) {
            tracing::warn!(
                setting,
                "setting has changed in the file without effect: a variable or a flag overrides it"
            );
            reloaded.overridden.push(setting.to_owned());
        }
        for setting in config.changed_in(&new).into_iter().filter(|setting| *setting != LOG_LEVEL) {
            if config.reload(setting, &mut new) {
                tracing::warn!(setting, "setting has changed, and is in effect now");
                reloaded.applied.push(setting.to_owned());
            } else {
                tracing::warn!(setting, "setting has changed: it takes effect when the node is started again");
                reloaded.need_restart.push(setting.to_owned());
            }
        }
        self.current.store(Arc::new(config));
        self.followers.lock().iter().for_each(|apply| apply(&self.current()));
        reloaded
    }

    /// Returns once the watched files are in effect as they are now.
    async fn check_files(&self) -> Result<(), String> {
        if reload::files(&self.current()).is_empty() {
            return Ok(());
        }
        let asked = Instant::now();
        self.file_checks.request();
        let round = self.file_checks.wait(asked, FILES_TIMEOUT).await;
        round
            .map(drop)
            .ok_or_else(|| "the files of secrets and certificates were not read in time: try again".to_owned())
    }
}

#[async_trait]
impl Settings for LiveSettings {
    fn current(&self) -> Arc<Config> {
        self.current.load_full()
    }

    async fn reload(&self) -> Result<Reloaded, String> {
        let _alone = self.reloading.lock().await;
        let sources = self.current().sources.clone();
        let loading = tokio::task::spawn_blocking(move || Config::load(&sources).map(|config| memory::sized(&config)));
        let new = loading.await.map_err(|error| error.to_string())?.map_err(|errors| {
            let errors = errors.to_string().replace('\n', "; ");
            tracing::error!(
                errors,
                "cannot reload the settings, so nothing changes: correct these errors and send SIGHUP again"
            );
            errors
        })?;
        if let Some(log) = logs::installed() {
            set_level(&log, &new);
        }
        let reloaded = self.apply(new);
        self.check_files().await.map(|()| reloaded)
    }
}

fn set_level(log: &LogHandle, config: &Config) {
    let level = config.log.level.as_str();
    let origin = config.origins.get(LOG_LEVEL).map(ToString::to_string);
    match log.set_level(level, &origin.unwrap_or_default()) {
        // Logged as a warning so that most log levels show it. Each line in JSON has a `level` of its own.
        Ok(()) => tracing::warn!(filter = level, "reloaded the settings: log level changed"),
        Err(error) => tracing::error!(%error, "cannot change the log level: the old one stays in force"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::Write;
    use std::os::fd::AsRawFd;

    use super::*;
    use waystation_config::Sources;

    #[test]
    fn settings_and_secrets_in_pipes_can_be_loaded_again() {
        let pipe = |text: &str| {
            let (reader, mut writer) = std::io::pipe().unwrap();
            writer.write_all(text.as_bytes()).unwrap();
            (format!("/dev/fd/{}", reader.as_raw_fd()), reader)
        };
        let ((file, _settings), (token, _secret)) = (pipe("log_level = \"debug\""), pipe("0123456789abcdef"));
        let environment = BTreeMap::from([("RELAY_ADMIN_TOKEN_FILE".to_owned(), token.into())]);
        let sources = Sources { file: Some(file.into()), environment, ..Sources::default() };
        for _ in 0..2 {
            assert_eq!(Config::load(&sources).unwrap().log.level, "debug");
        }
    }

    #[test]
    fn a_reloaded_log_level_has_the_origin_of_its_setting() {
        let defaults = Config::from_pairs([]).unwrap().log;
        let (_subscriber, log) =
            logs::subscriber(&defaults, &waystation_observe::trace::Traces::off(), false, std::io::sink).unwrap();
        log.set_level("warn", "SetLogFilter").unwrap();
        set_level(&log, &Config::from_pairs([("RELAY_LOG_LEVEL", "debug")]).unwrap());
        assert_eq!((&*log.level(), &*log.origin()), ("debug", "environment RELAY_LOG_LEVEL"));
    }
}
