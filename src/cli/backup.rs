//! `waystation verify` and `waystation restore`, which work on files and need no running node.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Args;

use super::Failure;
use super::admin::VerifyDisplay;
use waystation_config::{Config, Sources};
use waystation_edge::admin::proto::{VerifyProgress, VerifyReport};
use waystation_store::backup::{self, Progress};

/// A backup, and the settings that say where the node keeps its files.
#[derive(Debug, Args)]
pub(super) struct BackupArgs {
    /// The directory of the backup, or its name below RELAY_BACKUP_DIR
    backup: PathBuf,
    /// The data directory of the node [default: RELAY_DATA_DIR]
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// Read RELAY_DATA_DIR and RELAY_BACKUP_DIR from this TOML file [env: RELAY_CONFIG]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

impl BackupArgs {
    /// Returns the directory of the backup, and the data directory.
    fn directories(&self, environment: BTreeMap<String, OsString>) -> Result<(PathBuf, PathBuf), Failure> {
        let mut sources = Sources::new(self.config.clone(), environment, BTreeMap::new());
        sources.environment.extend(self.data_dir.clone().map(|path| ("RELAY_DATA_DIR".to_owned(), path.into())));
        let (data_dir, backups) = Config::directories(&sources).map_err(Failure::usage)?;
        let named = backups.join(&self.backup);
        let is_name = self.backup.components().count() == 1 && !self.backup.exists() && named.exists();
        Ok((if is_name { named } else { self.backup.clone() }, data_dir))
    }

    /// Verifies the backup.
    pub(super) fn verify(&self, json: bool, environment: BTreeMap<String, OsString>) -> Result<(), Failure> {
        let (path, _) = self.directories(environment)?;
        Ok(verify(&path, &VerifyDisplay::new(json))?)
    }

    /// Restores the backup.
    pub(super) fn restore(&self, environment: BTreeMap<String, OsString>) -> Result<(), Failure> {
        let (path, data_dir) = self.directories(environment)?;
        Ok(restore(&path, &data_dir, &VerifyDisplay::new(false))?)
    }
}

fn verify(path: &Path, display: &VerifyDisplay) -> anyhow::Result<()> {
    backup::refuse_if_open(path)?;
    let verified = backup::verify(path, &mut |progress| show(display, progress))?;
    display.show(&VerifyProgress::from(&verified))?;
    display.finish(&path.display().to_string(), &VerifyReport::from(&verified))
}

fn restore(path: &Path, data_dir: &Path, display: &VerifyDisplay) -> anyhow::Result<()> {
    let data_dir = std::path::absolute(data_dir)?;
    let restored = backup::restore(path, &data_dir, &mut |progress| show(display, progress))?;
    display.finish(&path.display().to_string(), &VerifyReport::from(&restored.verified))?;
    say!("restored into {}", data_dir.display());
    if let Some(replaced) = restored.replaced {
        say!("the former store, ids and keys are in {}: delete it once the node serves", replaced.display());
    }
    Ok(())
}

/// Shows progress, and returns whether to continue.
fn show(display: &VerifyDisplay, progress: Progress<'_>) -> bool {
    if let Progress::Copy { done, total } = progress {
        display.show_copy(done, total);
        return true;
    }
    display.show(&progress.into()).is_ok()
}
