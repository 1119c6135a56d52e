//! Makes, lists, verifies and deletes backups. Each is a directory below one root, and a data directory on which a node
//! can start.
//!
//! A backup is written under a temporary name that begins with a dot, and renamed once it is complete, has the
//! list of its files, and is synced to disk. So each directory with a valid name is a complete backup.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures::Stream;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::proto::{ArchiveChunk, BackupInfo, BackupProgress, VerifyProgress};
use super::service::Service;
use super::verify::verify_slowly;
use waystation_config::ClusterConfig;
use waystation_domain::ids::{MAX_NAME_BYTES, NodeId};
use waystation_platform::directory::Directory;
use waystation_store::backup::{self, Progress};
use waystation_store::data_dir::STORE;
use waystation_store::{RocksStore, StoreError};

/// Interval of progress reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);

/// Most backups in a list.
const MAX_LISTED: usize = 1000;

/// Most progress reports that wait for a slow reader; further ones are dropped.
const QUEUED_REPORTS: usize = 16;

/// RocksDB's files without data: its logs and its lock file.
const FILES_WITHOUT_DATA: [&str; 2] = ["LOG", "LOCK"];

/// The advice if a backup cannot be written.
const ELSEWHERE: &str = "set RELAY_BACKUP_DIR to a directory that the node may write, on a volume with room";

/// Returns `name` if it is valid for a backup: no path, and no hidden file.
pub(super) fn check_name(name: &str) -> Result<&str, Status> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    let first = name.bytes().next().is_some_and(|byte| byte.is_ascii_alphanumeric());
    if first && name.len() <= MAX_NAME_BYTES && name.bytes().all(plain) {
        return Ok(name);
    }
    Err(Status::invalid_argument(
        "a backup's name is 1 to 64 characters from A-Z, a-z, 0-9, '.', '_' and '-', the first a letter or digit",
    ))
}

impl Service {
    fn store(&self) -> Result<&Arc<RocksStore>, Status> {
        self.parts.store.as_ref().map_err(|why| Status::failed_precondition(*why))
    }

    /// Returns the directory with all backups. The path is absolute, because clients of the admin port may run in
    /// another directory than the node.
    fn backup_root(&self) -> PathBuf {
        let root = &self.parts.config.admin.backups;
        std::path::absolute(root).unwrap_or_else(|_| root.clone())
    }

    /// Returns the path by which the node writes to `name`, which leads through the open data directory if it is there.
    fn own_path(&self, name: &Path) -> PathBuf {
        self.parts.config.data_dir.find(name).path().to_owned()
    }

    fn store_permit(&self) -> Result<OwnedSemaphorePermit, Status> {
        let busy = |_| Status::resource_exhausted("another backup or verification is under way");
        self.store_permit.clone().try_acquire_owned().map_err(busy)
    }

    fn backup_in(&self, partial: PathBuf) -> Result<Backup, Status> {
        Ok(Backup {
            store: self.store()?.clone(),
            data_dir: self.parts.config.data_dir.clone(),
            node: self.parts.cluster.me.node.clone(),
            identity_files: self.parts.identity_files.iter().map(|file| self.own_path(file)).collect(),
            partial,
            reserve: self.parts.config.rocksdb.reserve_bytes,
            stop: self.parts.supervisor.token(),
        })
    }

    fn find_replaced(&self, name: &str) -> Option<PathBuf> {
        Some(self.parts.config.data_dir.join(name)).filter(|path| is_replaced(path))
    }

    fn find_backup(&self, name: &str) -> Result<PathBuf, Status> {
        self.store()?;
        let path = self.find_replaced(name).unwrap_or_else(|| self.backup_root().join(name));
        backup::is_backup(&path).then_some(path).ok_or_else(|| Status::not_found("there is no backup of that name"))
    }

    /// The same, but refuses a data directory, which may lie among the backups and be in use.
    fn find_unused_backup(&self, name: &str) -> Result<PathBuf, Status> {
        let unused = Some(self.find_backup(name)?).filter(|path| !backup::was_opened(path));
        unused.ok_or_else(|| Status::failed_precondition("a node has run on that directory, so it is not a backup"))
    }

    /// Deletes a backup, or the files that a restore has replaced.
    pub(super) async fn remove_backup(&self, name: &str) -> Result<(), Status> {
        let _permit = self.store_permit()?;
        if self.parts.mailbox.is_merging() && self.find_replaced(name).is_some() {
            return Err(Status::failed_precondition("the node has yet to take over its mail: wait until it is ready"));
        }
        let path = self.find_replaced(name).map_or_else(|| self.find_unused_backup(name), Ok)?;
        tokio::fs::remove_dir_all(self.own_path(&path)).await.map_err(|error| failed(name, &error))
    }

    /// Streams the backup of this name as an archive, or else a snapshot, which is deleted before the stream ends.
    pub(super) fn archive(
        &self,
        name: Option<&str>,
    ) -> Result<impl Stream<Item = Result<ArchiveChunk, Status>> + Send + use<>, Status> {
        let named = name.map(|name| self.find_unused_backup(name)).transpose()?;
        let mut backup = self.backup_in(self.store()?.path().join(backup::OUTGOING))?;
        let (_, elsewhere) = paths(&self.backup_root(), "", &self.parts.cluster.me.node, &self.parts.config.cluster);
        let elsewhere = self.own_path(&elsewhere);
        let permit = self.store_permit()?;
        let (sender, receiver) = mpsc::channel(1);
        let losses = self.parts.dismissals.clone();
        self.parts.supervisor.spawn_quiet(async move {
            losses.note_arrivals().await;
            let sending = async {
                if named.is_none() && backup.snapshot(|_, _| ()).await.is_err() {
                    // The store's volume may have neither hard links nor room for a copy.
                    backup.remove().await;
                    backup.partial = elsewhere;
                    backup.snapshot(|_, _| ()).await?;
                }
                super::archive::send(named.unwrap_or_else(|| backup.partial.clone()), &sender, &backup.stop).await
            };
            let last = sending.await.map(|()| ArchiveChunk { data: Vec::new(), done: true });
            let last = last.map_err(|status| backup.with_names(&status));
            backup.remove().await;
            drop(permit);
            drop(backup.stop.run_until_cancelled(sender.send(last)).await);
        });
        Ok(ReceiverStream::new(receiver))
    }

    /// Returns the existing backups, and then the directories that restores have set aside.
    pub(super) async fn backups(&self) -> Result<Vec<BackupInfo>, Status> {
        self.store()?;
        let (root, data_dir) = (self.backup_root(), self.parts.config.data_dir.clone());
        let listed = tokio::task::spawn_blocking(move || list(&root, &data_dir)).await;
        listed.map_err(|_| Status::aborted("listing failed"))?.map_err(|error| failed("the folder of backups", &error))
    }

    /// Makes a backup, and streams its progress.
    pub(super) fn back_up(
        &self,
        name: &str,
    ) -> Result<impl Stream<Item = Result<BackupProgress, Status>> + Send + 'static, Status> {
        let permit = self.store_permit()?;
        let node = &self.parts.cluster.me.node;
        let cluster = &self.parts.config.cluster;
        let (target, partial) = paths(&self.backup_root(), name, node, cluster);
        let backup = self.backup_in(self.own_path(&partial))?;
        let (path, target) = (target.display().to_string(), self.own_path(&target));
        let (sender, receiver) = mpsc::channel(QUEUED_REPORTS);
        let losses = self.parts.dismissals.clone();
        self.parts.supervisor.spawn_quiet(async move {
            losses.note_arrivals().await;
            let made = backup.make(&target, &sender).await;
            let outcome = made.map(|made| BackupProgress { path, ..made }).map_err(|status| backup.with_names(&status));
            if outcome.is_err() {
                // A partial backup has no valid name, and its space is needed for the next attempt.
                backup.remove().await;
            }
            drop(permit);
            // The client may have stopped reading.
            drop(sender.send(outcome).await);
        });
        Ok(ReceiverStream::new(receiver))
    }

    /// Reads a whole backup to verify it, and streams the progress.
    pub(super) fn verify(
        &self,
        name: &str,
    ) -> Result<impl Stream<Item = Result<VerifyProgress, Status>> + Send + 'static, Status> {
        let path = self.find_backup(name)?;
        let permit = self.store_permit()?;
        let stop = self.parts.supervisor.token();
        let (sender, receiver) = mpsc::channel(QUEUED_REPORTS);
        self.parts.supervisor.spawn_quiet(async move {
            let progress_sender = sender.clone();
            let verified = tokio::task::spawn_blocking(move || {
                verify_slowly(&path, |progress| {
                    // If the reader is slow, this report is dropped; a later one replaces it.
                    drop(progress_sender.try_send(Ok(progress)));
                    !progress_sender.is_closed() && !stop.is_cancelled()
                })
            });
            let last = match verified.await {
                Ok(Ok(last)) => Ok(last),
                Ok(Err(error)) => Err(Status::aborted(error.to_string())),
                Err(_) => Err(Status::aborted("reading the backup failed")),
            };
            drop(permit);
            drop(sender.send(last).await);
        });
        Ok(ReceiverStream::new(receiver))
    }
}

/// Returns the final path of a backup, and its path until it is complete. The latter is the same for all backups of a
/// node, so that the next one replaces what the node has left if it was killed. Nodes of several clusters may have the
/// same id and folder.
fn paths(root: &Path, name: &str, node: &NodeId, cluster: &ClusterConfig) -> (PathBuf, PathBuf) {
    let ClusterConfig { cluster_id, region, .. } = cluster;
    (root.join(name), root.join(format!(".{node}@{cluster_id}@{region}.partial")))
}

/// A backup in progress.
struct Backup {
    store: Arc<RocksStore>,
    /// The paths below lead through this directory or the store's.
    data_dir: Directory,
    node: NodeId,
    identity_files: Vec<PathBuf>,
    partial: PathBuf,
    reserve: u64,
    /// Cancelled when the node stops.
    stop: CancellationToken,
}

type ProgressSender = mpsc::Sender<Result<BackupProgress, Status>>;

impl Backup {
    /// Makes the backup. The returned value is the last message of the stream.
    async fn make(&self, target: &Path, sender: &ProgressSender) -> Result<BackupProgress, Status> {
        if target.exists() {
            return Err(Status::already_exists("there is a backup of that name"));
        }
        let total = self.snapshot(|bytes, total| report(sender, bytes / 2, total)).await?;
        let path = self.partial.display().to_string();
        self.write_list(sender, total).await?;
        self.finish(target).map_err(|error| unwritable(&path, &error))?;
        let done = info(target).map_err(|error| failed(&path, &error))?;
        Ok(BackupProgress { bytes: done.bytes, bytes_total: done.bytes, done: Some(done), path: String::new() })
    }

    /// Makes an error show the paths that the operator knows.
    fn with_names(&self, status: &Status) -> Status {
        Status::new(status.code(), self.names_in(status.message()))
    }

    fn names_in(&self, text: &str) -> String {
        self.data_dir.name_in(&self.store.directory().name_in(text))
    }

    /// Deletes the partial backup.
    async fn remove(&self) {
        if let Err(error) = tokio::fs::remove_dir_all(&self.partial).await
            && !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
        {
            let path = self.names_in(&self.partial.to_string_lossy());
            tracing::warn!(%path, %error, "cannot delete a partial backup: delete it by hand");
        }
    }

    /// Copies or links the store, the ids and the keys. Returns an estimate of their size.
    async fn snapshot(&self, progress: impl Fn(u64, u64)) -> Result<u64, Status> {
        self.store.check_directory().map_err(|error| Status::aborted(error.to_string()))?;
        self.remove().await;
        let path = self.partial.display().to_string();
        self.prepare().map_err(|error| unwritable(&path, &error))?;
        let total = size(self.store.path()).map_err(|error| failed(&path, &error))?.0;
        self.check_free_space(total)?;
        let copying = self.store.checkpoint(self.partial.join(STORE));
        tokio::pin!(copying);
        loop {
            tokio::select! {
                copied = &mut copying => {
                    copied.map_err(|error| Status::aborted(explain_checkpoint(&error)))?;
                    break;
                }
                () = tokio::time::sleep(REPORT_INTERVAL) => {
                    let bytes = size(&self.partial).map_or(0, |(bytes, _)| bytes);
                    progress(bytes.min(total), total);
                }
            }
        }
        self.copy_identity().map_err(|error| unwritable(&path, &error))?;
        Ok(total)
    }

    fn prepare(&self) -> io::Result<()> {
        use std::os::unix::fs::DirBuilderExt;
        // Mode 0700, because a backup contains the node's keys.
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.partial)
    }

    /// Checks the free space. A backup has hard links to the store's files, which take none, or else copies of them,
    /// which must leave the reserve free.
    fn check_free_space(&self, needed: u64) -> Result<(), Status> {
        let free = || {
            if self.can_link()? {
                return Ok(u64::MAX);
            }
            let disk = rustix::fs::statvfs(&self.partial)?;
            Ok::<_, io::Error>(disk.f_bavail.saturating_mul(disk.f_frsize))
        };
        let free = free().map_err(|error| failed("the folder of backups", &error))?;
        let least = needed.saturating_add(self.reserve);
        if free < least {
            let text =
                format!("{least} bytes must be free, RELAY_DISK_RESERVE_BYTES included, and {free} are; {ELSEWHERE}");
            return Err(Status::failed_precondition(text));
        }
        Ok(())
    }

    /// Tries whether the backup can have hard links to the store's files. None lead to another mount, though it may be
    /// of the same disk, as two volumes of a container often are.
    fn can_link(&self) -> io::Result<bool> {
        // Every store has this file.
        let file = self.store.path().join("CURRENT");
        let link = self.partial.join("CURRENT");
        match fs::hard_link(file, &link) {
            Ok(()) => fs::remove_file(link).map(|()| true),
            Err(_) => Ok(false),
        }
    }

    /// Copies the node's ids and keys, and its ledger of the other stores.
    fn copy_identity(&self) -> io::Result<()> {
        for file in self.identity_files.iter().filter(|file| file.exists()) {
            if let Some(name) = file.file_name() {
                let copy = self.partial.join(name);
                fs::copy(file, &copy)?;
                File::open(copy)?.sync_all()?;
            }
        }
        backup::copy_known_stores(self.data_dir.path(), &self.node, &self.partial)
    }

    /// Reads all files for their checksums. This counts as the second half of the `estimate` of all bytes.
    async fn write_list(&self, sender: &ProgressSender, estimate: u64) -> Result<(), Status> {
        let partial = self.partial.clone();
        let sender = sender.clone();
        let stop = self.stop.clone();
        let listing = tokio::task::spawn_blocking(move || {
            let mut reported = Instant::now();
            backup::write_list(&partial, &mut |progress| {
                if let Progress::Files { done, .. } = progress
                    && reported.elapsed() >= REPORT_INTERVAL
                {
                    reported = Instant::now();
                    report(&sender, estimate.midpoint(done.min(estimate)), estimate);
                }
                !stop.is_cancelled()
            })
        });
        let listed = listing.await.map_err(|_| Status::aborted("listing the files failed"))?;
        listed.map_err(|error| Status::aborted(error.to_string()))
    }

    /// Syncs the backup to disk, and renames it to its final name.
    fn finish(&self, target: &Path) -> io::Result<()> {
        File::open(&self.partial)?.sync_all()?;
        fs::rename(&self.partial, target)?;
        match target.parent() {
            Some(root) => File::open(root)?.sync_all(),
            None => Ok(()),
        }
    }
}

/// Reports progress. If the reader is slow, the report is dropped; a later one replaces it.
fn report(sender: &ProgressSender, bytes: u64, bytes_total: u64) {
    drop(sender.try_send(Ok(BackupProgress { bytes, bytes_total, ..BackupProgress::default() })));
}

/// Whether this entry of the data directory holds what a restore has replaced.
fn is_replaced(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(backup::REPLACED)) && path.is_dir()
}

fn list(root: &Path, data_dir: &Path) -> io::Result<Vec<BackupInfo>> {
    let (mut found, replaced) = (find(root, backup::is_backup)?, find(data_dir, is_replaced)?);
    // The data directory may be the directory of the backups too.
    found.retain(|backup| replaced.iter().all(|replaced| replaced.file_name() != backup.file_name()));
    describe(&[found, replaced].concat())
}

/// Returns the wanted entries of a directory that have a valid name, in order.
fn find(directory: &Path, is_wanted: fn(&Path) -> bool) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let paths = entries.filter_map(Result::ok).map(|entry| entry.path());
    let named = |path: &PathBuf| path.file_name().and_then(|name| name.to_str()).is_some_and(|n| check_name(n).is_ok());
    let mut found: Vec<_> = paths.filter(|path| named(path) && is_wanted(path)).collect();
    found.sort();
    Ok(found)
}

/// Describes the first [`MAX_LISTED`] of these backups, without those that have been deleted meanwhile.
fn describe(backups: &[PathBuf]) -> io::Result<Vec<BackupInfo>> {
    let is_gone = |info: &io::Result<_>| info.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
    backups.iter().map(|path| info(path)).filter(|info| !is_gone(info)).take(MAX_LISTED).collect()
}

fn info(path: &Path) -> io::Result<BackupInfo> {
    let (bytes, files) = size(path)?;
    let made = fs::metadata(path)?.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    Ok(BackupInfo { name, bytes, files, made_ms: u64::try_from(made.as_millis()).unwrap_or(u64::MAX) })
}

/// Returns the total size and the number of the files below a directory. Files deleted meanwhile do not count.
fn size(folder: &Path) -> io::Result<(u64, u64)> {
    let mut bytes = 0;
    let mut files = 0;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let Ok(metadata) = entry.metadata() else { continue };
        let name = entry.file_name();
        if metadata.is_dir() {
            let inside = size(&entry.path()).unwrap_or_default();
            (bytes, files) = (bytes + inside.0, files + inside.1);
        } else if !FILES_WITHOUT_DATA.iter().any(|start| name.to_string_lossy().starts_with(start)) {
            (bytes, files) = (bytes + metadata.len(), files + 1);
        }
    }
    Ok((bytes, files))
}

/// Says why RocksDB has not copied the store, and what helps.
fn explain_checkpoint(error: &StoreError) -> String {
    let elsewhere = ["No space left", "quota exceeded", "Read-only file system", "Permission denied", "File too large"];
    match error {
        // RocksDB copies a file only if the link fails with EXDEV or ENOTSUP, and exFAT for one answers EPERM.
        StoreError::Read { detail } if detail.contains("while link file") => format!(
            "cannot make hard links to the store's files: {detail}; set RELAY_BACKUP_DIR to a directory on another \
             volume, to which the files are copied instead"
        ),
        StoreError::Read { detail } if elsewhere.iter().any(|cause| detail.contains(cause)) => {
            format!("cannot copy the store: {detail}; {ELSEWHERE}")
        }
        error => error.to_string(),
    }
}

fn unwritable(path: &str, error: &io::Error) -> Status {
    Status::aborted(format!("{path}: {error}; {ELSEWHERE}"))
}

fn failed(what: &str, error: &io::Error) -> Status {
    Status::aborted(format!("{what}: {error}"))
}

#[cfg(test)]
mod tests;
