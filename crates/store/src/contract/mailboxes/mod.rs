//! Tests of the contract of [`Mailboxes`]: random scripts against a simple model, and one test for each promise.

mod model;
mod promises;
mod races;
mod scripts;
mod sweeps;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::open_postgres;
use crate::{Mailboxes, MemoryMailboxes, Moment, NewBlob, RocksStore};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{MailboxKey, MessageKey, SenderKey};

/// A backend under test.
trait Backend {
    /// Whether a reopened store has its old content.
    const DURABLE: bool;
    /// Number of random scripts to run: fewer where opening a store syncs files.
    const SCRIPTS: u32;
    /// Whether several nodes may have one store open.
    const SHARED: bool = false;

    async fn open(directory: &Path) -> Arc<dyn Mailboxes>;

    /// Opens one store for two callers: as two nodes, if the backend allows that.
    async fn open_twice(directory: &Path) -> [Arc<dyn Mailboxes>; 2] {
        let first = Self::open(directory).await;
        [first.clone(), if Self::SHARED { Self::open(directory).await } else { first }]
    }
}

struct Memory;

impl Backend for Memory {
    const DURABLE: bool = false;
    const SCRIPTS: u32 = 512;

    async fn open(_: &Path) -> Arc<dyn Mailboxes> {
        Arc::new(MemoryMailboxes::new())
    }
}

struct Rocks;

impl Backend for Rocks {
    const DURABLE: bool = true;
    const SCRIPTS: u32 = 32;

    async fn open(directory: &Path) -> Arc<dyn Mailboxes> {
        Arc::new(RocksStore::open(directory).unwrap())
    }
}

struct Postgres;

impl Backend for Postgres {
    const DURABLE: bool = true;
    const SCRIPTS: u32 = 48;
    const SHARED: bool = true;

    async fn open(directory: &Path) -> Arc<dyn Mailboxes> {
        Arc::new(open_postgres(directory).await)
    }
}

fn mailbox(name: &str) -> MailboxKey {
    MailboxKey::blobs(name)
}

fn message(id: usize) -> MessageKey {
    MessageKey::of("sender", "recipient", &id.to_string())
}

/// A blob for scripts, with little data.
fn blob(mailbox: MailboxKey, message: MessageKey, from: u8, rank: u64, body: Bytes) -> NewBlob {
    let (header, receipt) = (Bytes::from(vec![from; 2]), Bytes::from(vec![b'r', from]));
    NewBlob { mailbox, message, rank, from: SenderKey([from; 16]), header, receipt, body, lifetime: None }
}

/// A time at which no blob has expired that was stored after 1970 began.
fn at(now: u64) -> Moment {
    Moment { now: Millis(now), horizon: Millis(0) }
}

/// Defines all tests of the contract for one backend. Those of PostgreSQL are `ignored`, because they need its server.
macro_rules! contract {
    ($name:ident, $backend:ty, $ignored:tt, [$($file:ident::$promise:ident),* $(,)?]) => {
        mod $name {
            use super::*;

            #[test]
            #[cfg_attr($ignored, ignore = "needs PostgreSQL")]
            fn random_scripts_match_the_model() {
                scripts::random_scripts_match_the_model::<$backend>();
            }

            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                #[cfg_attr($ignored, ignore = "needs PostgreSQL")]
                async fn $promise() {
                    $file::$promise::<$backend>().await;
                }
            )*
        }
    };
    ($($name:ident: $backend:ty, ignored: $ignored:tt;)*) => {
        $(
            contract!($name, $backend, $ignored, [
                races::of_concurrent_puts_of_one_message_one_stores_it,
                races::quotas_hold_for_concurrent_puts,
                races::a_message_is_marked_delivered_once,
                races::a_reader_that_continues_after_its_last_position_misses_no_blob,
                races::a_purge_also_covers_the_blobs_that_move_away_meanwhile,
                races::puts_to_a_mailbox_are_stored_in_the_order_in_which_they_start,
                races::counts_stay_right_under_concurrent_changes_of_all_kinds,
                races::concurrent_sweeps_delete_everything_once,
                promises::ranks_and_expiries_keep_their_order_up_to_the_largest_number,
                promises::usage_pages_list_every_mailbox_once,
                promises::a_summary_counts_what_has_not_expired,
                promises::tombstone_pages_list_the_mailboxes_with_tombstones,
                promises::expired_blobs_make_room_in_a_full_mailbox,
                promises::a_blob_ends_with_its_lifetime_and_then_makes_room,
                promises::expired_blobs_make_no_room_while_the_clock_may_be_ahead,
                promises::ids_grow_over_a_restart_even_if_the_clock_steps_back,
                promises::blobs_that_come_after_the_time_was_closed_have_a_later_one,
                sweeps::a_deep_mailbox_is_swept_and_purged_in_steps,
                sweeps::a_tombstone_that_expires_before_one_that_was_swept_is_swept_too,
                sweeps::a_blob_expires_in_time_although_the_clock_was_years_ahead_before,
                promises::a_message_counts_as_new_after_its_tombstone_expires,
                promises::a_purge_of_a_forwarded_blob_is_pending_until_forwarding_ends,
                promises::a_page_holds_at_least_one_blob_however_large,
                promises::oversized_parts_of_a_blob_are_rejected_by_name,
                promises::blobs_with_equal_ids_or_stamps_are_all_swept,
                promises::a_blob_older_than_a_swept_one_is_not_imported,
                promises::an_expiry_is_not_extended_within_the_tolerance,
                promises::a_repeated_import_extends_the_expiry_as_far_as_allowed,
            ]);
        )*
    };
}

contract! {
    memory: Memory, ignored: false;
    rocks: Rocks, ignored: false;
    postgres: Postgres, ignored: true;
}
