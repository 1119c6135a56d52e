//! Shows the progress and the result of verifying a backup, whether a node reads it or the command itself.

use anyhow::bail;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use super::print::{bytes, printable};
use super::print_json;
use waystation_admin::proto::{VerifyProgress, VerifyReport};
use waystation_domain::text::counted;
use waystation_store::backup::BackupError;

const BYTES: &str = "{bar:40} {binary_bytes} of {binary_total_bytes} {msg}";
const ENTRIES: &str = "{bar:40} {human_pos} of {human_len} entries, {msg}";

/// A progress bar, or lines of JSON. The bar is hidden if standard error is no terminal.
pub struct VerifyDisplay {
    bar: ProgressBar,
    json: bool,
}

impl VerifyDisplay {
    pub fn new(json: bool) -> Self {
        Self { bar: if json { ProgressBar::hidden() } else { ProgressBar::new(0) }, json }
    }

    /// Shows a step of the verification.
    pub fn show(&self, progress: &VerifyProgress) -> anyhow::Result<()> {
        if self.json {
            return print_json(progress);
        }
        match progress.file_bytes_total {
            0 => self.draw(ENTRIES, progress.entries, progress.entries_total, bytes(progress.bytes)),
            total => self.draw(BYTES, progress.file_bytes, total, "checksums".to_owned()),
        }
        Ok(())
    }

    /// Shows how much of the verified backup is copied.
    pub fn show_copy(&self, done: u64, total: u64) {
        self.draw(BYTES, done, total, "copied".to_owned());
    }

    /// Prints the result. Damage is an error.
    pub fn finish(&self, name: &str, report: &VerifyReport) -> anyhow::Result<()> {
        self.bar.finish_and_clear();
        let name = printable(name);
        if !report.sound {
            let damage: Vec<_> = report.damage.iter().map(|line| format!("\n  {}", printable(line))).collect();
            bail!("{name} is damaged:{}", damage.concat());
        }
        if !self.json {
            let VerifyReport { records, blobs, mailboxes, .. } = report;
            let (blobs, mailboxes) = (counted(blobs, "blobs"), counted(mailboxes, "mailboxes"));
            say!("{name} is sound: {}, {blobs} in {mailboxes}, {}", counted(records, "records"), bytes(report.bytes));
            if !report.files_compared {
                eprintln!(
                    "warning: its files were not compared with a list, which earlier releases neither write nor read: \
                     a missing key or write-ahead log is not noticed"
                );
            }
        }
        Ok(())
    }

    /// Prints the result for an archive: the size of its files, or its damage. Its entries were not counted.
    pub fn finish_archive(&self, outcome: Result<u64, BackupError>) -> anyhow::Result<()> {
        self.bar.finish_and_clear();
        match (&outcome, self.json) {
            (Ok(size), false) => say!("the archive is sound: {} in files that match their checksums", bytes(*size)),
            (Ok(size), true) => print_json(&json!({"report": {"sound": true, "damage": [], "bytes": size}}))?,
            (Err(BackupError::Archive(why)), true) => {
                print_json(&json!({"report": {"sound": false, "damage": [why]}}))?
            }
            (Err(_), _) => {}
        }
        Ok(outcome.map(drop)?)
    }

    fn draw(&self, template: &str, done: u64, total: u64, message: String) {
        // A broken template falls back to the library's style.
        self.bar.set_style(ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()));
        self.bar.set_length(total);
        self.bar.set_position(done);
        self.bar.set_message(message);
    }
}

impl Drop for VerifyDisplay {
    fn drop(&mut self) {
        // Otherwise an error would be printed behind the bar.
        self.bar.finish_and_clear();
    }
}
