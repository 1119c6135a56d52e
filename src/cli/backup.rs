//! `waystation verify` and `waystation restore`, which work on files and need no running node.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{IsTerminal, Read, stdin};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;

use super::Failure;
use super::admin::VerifyDisplay;
use waystation_admin::proto::{VerifyProgress, VerifyReport};
use waystation_config::{Config, Sources};
use waystation_store::ReplacedStore;
use waystation_store::backup::{self, Progress};
use waystation_store::data_dir::STORE;

/// A backup, and the settings that say where the node keeps its files.
#[derive(Debug, Args)]
pub(super) struct BackupArgs {
    /// The backup's directory or archive, its name below RELAY_BACKUP_DIR, or - for an archive on standard input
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

/// Opens the archive, which may be a pipe. Returns `None` for a directory, or if nothing is there.
fn open_archive(path: &Path) -> anyhow::Result<Option<Box<dyn Read>>> {
    if path.as_os_str() == "-" {
        ensure!(
            !stdin().is_terminal(),
            "an archive cannot come from a terminal: redirect it, and give `kubectl` or `docker` -i without -t"
        );
        return Ok(Some(Box::new(stdin())));
    }
    if path.is_dir() || !path.exists() {
        return Ok(None);
    }
    Ok(Some(Box::new(File::open(path).with_context(|| format!("cannot open {}", path.display()))?)))
}

fn verify(path: &Path, display: &VerifyDisplay) -> anyhow::Result<()> {
    if let Some(mut archive) = open_archive(path)? {
        return display.finish_archive(backup::verify_archive(&mut archive, &mut |progress| show(display, progress)));
    }
    backup::refuse_if_open(path)?;
    let verified = backup::verify(path, &mut |progress| show(display, progress))?;
    display.show(&VerifyProgress::from(&verified))?;
    display.finish(&path.display().to_string(), &VerifyReport::from(&verified))
}

fn restore(path: &Path, data_dir: &Path, display: &VerifyDisplay) -> anyhow::Result<()> {
    let data_dir = std::path::absolute(data_dir)?;
    let report = &mut |progress: Progress<'_>| show(display, progress);
    let (name, restored) = match open_archive(path)? {
        Some(mut archive) => ("the archive".into(), backup::restore_archive(&mut archive, &data_dir, report)?),
        None => (path.to_string_lossy(), backup::restore(path, &data_dir, report)?),
    };
    display.finish(&name, &VerifyReport::from(&restored.verified))?;
    say!("restored into {}", data_dir.display());
    if let Some(replaced) = &restored.replaced {
        describe_replaced(replaced);
    }
    Ok(())
}

/// Says what becomes of the files that a restore has moved aside.
fn describe_replaced(replaced: &Path) {
    let store = replaced.join(STORE);
    if !store.exists() {
        say!("the former ids and keys are in {}: delete it once the node serves", replaced.display());
        return;
    }
    say!("the former store, ids and keys are in {}: delete it once the node serves", replaced.display());
    match ReplacedStore::open(&store) {
        Ok(store) => {
            say!("when the node starts, it adds that store's mail, acknowledgments, erasures, blocks and key bindings");
            if store.damage().is_some() {
                say!("warning: parts of that store are damaged, and will be skipped");
            }
        }
        Err(error) => {
            say!("warning: that store does not open, so the node will lack what has happened since the backup");
            say!("  {error}");
        }
    }
}

/// Shows progress, and returns whether to continue.
fn show(display: &VerifyDisplay, progress: Progress<'_>) -> bool {
    if let Progress::Copy { done, total } = progress {
        display.show_copy(done, total);
        return true;
    }
    display.show(&progress.into()).is_ok()
}
