//! The file in the data directory that keeps the ledger while the node is down.

use std::io;
use std::time::Duration;

use tokio::task::JoinHandle;

use waystation_platform::directory::Directory;
use waystation_platform::file;
use waystation_runtime::simulator;
use waystation_store::data_dir::KNOWN_STORES;

/// Most bytes that are read: more than the largest ledger has.
const MAX_BYTES: u64 = 1 << 20;

/// Timeout for a write. A disk that hangs must not keep the node from reporting lost nodes.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The file, with a copy of its contents to avoid needless writes.
pub(super) struct LedgerFile {
    /// `None` if the node keeps nothing on disk.
    data_dir: Option<Directory>,
    saved: String,
    /// The write in progress, which may have outlasted its timeout. The task returns the text that it has written.
    writing: Option<JoinHandle<io::Result<String>>>,
}

impl LedgerFile {
    /// Reads the file. A missing or damaged file counts as empty, because the other nodes gossip the same entries.
    pub fn open(data_dir: Option<Directory>) -> Self {
        let bytes = data_dir.as_ref().and_then(|path| file::read_up_to(&path.join(KNOWN_STORES), MAX_BYTES).ok());
        Self { data_dir, saved: String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned(), writing: None }
    }

    /// The contents of the file.
    pub fn text(&self) -> &str {
        &self.saved
    }

    /// Makes `text` durable, unless the file has it already.
    pub async fn save(&mut self, text: String) -> io::Result<()> {
        self.finish_write().await?;
        if let Some(data_dir) = self.data_dir.clone().filter(|_| text != self.saved) {
            let unfinished = format!(".{KNOWN_STORES}");
            let write = move || data_dir.write_private(KNOWN_STORES, &unfinished, text.as_bytes()).map(|()| text);
            self.writing = Some(simulator::spawn_blocking(write));
        }
        self.finish_write().await
    }

    async fn finish_write(&mut self) -> io::Result<()> {
        let Some(writing) = &mut self.writing else { return Ok(()) };
        let ended = tokio::time::timeout(WRITE_TIMEOUT, writing).await?;
        self.writing = None;
        self.saved = ended??;
        Ok(())
    }
}
