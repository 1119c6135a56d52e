//! Streams a list and then its changes.

use std::collections::BTreeMap;

use futures::{Stream, StreamExt, stream};
use tokio::sync::watch;
use tonic::Status;

/// The change of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// It existed when the stream began.
    Present,
    /// It was added.
    Added,
    /// Its value has changed.
    Changed,
    /// It was removed.
    Removed,
}

/// The entries by name.
pub(super) type Entries<T> = BTreeMap<String, T>;

/// Streams the entries that `read` returns, then the differences whenever `changed` changes. If the reader is slow,
/// changes that happen meanwhile are combined into one.
pub(super) fn watch<C, T, E>(
    mut changed: watch::Receiver<C>,
    mut read: impl FnMut(&mut watch::Receiver<C>) -> Entries<T> + Send + 'static,
    event: impl Fn(Change, T) -> E + Send + 'static,
) -> impl Stream<Item = Result<E, Status>> + Send + 'static
where
    C: Send + Sync + 'static,
    T: Clone + PartialEq + Send + 'static,
    E: Send + 'static,
{
    let first = read(&mut changed);
    let present: Vec<_> = first.values().map(|entry| (Change::Present, entry.clone())).collect();
    let later = stream::unfold((changed, read, first), |(mut changed, mut read, known)| async move {
        changed.changed().await.ok()?;
        let now = read(&mut changed);
        Some((stream::iter(differences(&known, &now)), (changed, read, now)))
    });
    stream::iter(present).chain(later.flatten()).map(move |(change, entry)| Ok(event(change, entry)))
}

fn differences<T: Clone + PartialEq>(before: &Entries<T>, now: &Entries<T>) -> Vec<(Change, T)> {
    let removed = before.iter().filter(|(name, _)| !now.contains_key(*name));
    let removed = removed.map(|(_, entry)| (Change::Removed, entry.clone()));
    let others = now.iter().filter_map(|(name, entry)| match before.get(name) {
        None => Some((Change::Added, entry.clone())),
        Some(known) if known != entry => Some((Change::Changed, entry.clone())),
        Some(_) => None,
    });
    removed.chain(others).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_entries_come_first_and_unchanged_ones_are_left_out() {
        let entries = |entries: &[(&str, u8)]| -> Entries<(String, u8)> {
            entries.iter().map(|(name, state)| ((*name).to_owned(), ((*name).to_owned(), *state))).collect()
        };
        let changes = differences(&entries(&[("a", 0), ("b", 0), ("c", 0)]), &entries(&[("a", 0), ("b", 1), ("d", 0)]));
        let changes: Vec<_> = changes.iter().map(|(change, (name, _))| (*change, name.as_str())).collect();
        assert_eq!(changes, [(Change::Removed, "c"), (Change::Changed, "b"), (Change::Added, "d")]);
    }
}
