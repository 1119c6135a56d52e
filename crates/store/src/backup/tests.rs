//! Tests of what needs no node. Those of the commands are in `tests/it/admin/restore.rs`.

use std::fs;

use tempfile::TempDir;

use super::*;

/// Writes files with this many bytes each, and their directories.
fn write(root: &Path, files: &[(&str, usize)]) {
    for (name, bytes) in files {
        fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
        fs::write(root.join(name), vec![0; *bytes]).unwrap();
    }
}

#[test]
fn only_a_store_in_the_data_directory_or_one_level_down_stops_a_first_start() {
    for (file, found, stops) in [
        ("CURRENT", "", true),
        ("monday/store/CURRENT", "monday", true),
        ("monday/BACKUP_LIST", "monday", true),
        ("store.damaged/CURRENT", "store.damaged", false),
        ("backups/monday/store/CURRENT", "backups/monday", false),
        ("var/lib/waystation/data/store/CURRENT", "var/lib/waystation/data", false),
    ] {
        let data = TempDir::new().unwrap();
        let check = || check_data_dir(data.path(), &data.path().join("backups"));
        write(data.path(), &[(file, 1)]);
        assert_eq!(stores_in(data.path(), None), [data.path().join(found)]);
        assert_eq!(matches!(check(), Err(BackupError::Misplaced { .. })), stops, "{file}");
        fs::create_dir(data.path().join(STORE)).unwrap();
        check().unwrap();
    }
}

#[test]
fn no_node_starts_while_a_restore_has_not_ended() {
    let data = TempDir::new().unwrap();
    write(data.path(), &[(RESTORING, 0), ("store/CURRENT", 1)]);
    assert!(matches!(check_data_dir(data.path(), Path::new("backups")), Err(BackupError::Interrupted { .. })));
}

#[test]
fn backups_keep_the_space_of_files_that_the_store_has_deleted() {
    let data = TempDir::new().unwrap();
    let (store, backups) = (data.path().join(STORE), data.path().join("backups"));
    write(&store, &[("000001.blob", 1000)]);
    for backup in ["monday/store", "tuesday/store"].map(|name| backups.join(name)) {
        fs::create_dir_all(&backup).unwrap();
        fs::hard_link(store.join("000001.blob"), backup.join("000001.blob")).unwrap();
    }
    assert_eq!(kept_bytes(&[&backups], &store), 0);
    fs::remove_file(store.join("000001.blob")).unwrap();
    assert_eq!(kept_bytes(&[&backups], &store), 1000);
}

/// An archive with a key, and with files of these sizes in its store. They are zeros, like the end of an archive.
fn archive_of(sizes: &[usize]) -> Vec<u8> {
    let (backup, mut bytes) = (TempDir::new().unwrap(), Vec::new());
    write(backup.path(), &[("p2p_keypair", 1)]);
    sizes.iter().for_each(|size| write(backup.path(), &[(&format!("store/{size}.sst"), *size)]));
    archive::pack(backup.path(), &list::FileList::of(backup.path(), &mut |_| true).unwrap(), &mut bytes).unwrap();
    bytes
}

fn refusal(mut archive: &[u8]) -> String {
    verify_archive(&mut archive, &mut |_| true).unwrap_err().to_string()
}

#[test]
fn every_byte_of_an_archive_counts() {
    let whole = archive_of(&[0, 1024]);
    assert_eq!(verify_archive(&mut &whole[..], &mut |_| true).unwrap(), 1025);
    for at in 0..whole.len() {
        assert!(refusal(&whole[..at]).contains(if at == 0 { "empty" } else { "cut short" }), "{at}");
        refusal(&[&whole[..at], &[whole[at] ^ 1], &whole[at + 1..]].concat());
    }
}

proptest::proptest! {
    #[test]
    fn an_archive_that_has_lost_blocks_is_refused(
        sizes in proptest::collection::vec(0..2000_usize, 0..4),
        first: proptest::sample::Index,
        count in 1..6_usize,
    ) {
        let mut bytes = archive_of(&sizes);
        verify_archive(&mut &bytes[..], &mut |_| true).unwrap();
        let from = first.index(bytes.len() / 512) * 512;
        bytes.drain(from..bytes.len().min(from + count * 512));
        refusal(&bytes);
    }
}

#[test]
fn the_cause_of_a_mangled_archive_is_named() {
    let whole = archive_of(&[1]);
    let lines: Vec<_> = whole.split(|byte| *byte == b'\n').collect();
    for (bytes, cause) in [
        (lines.join(&b"\r\n"[..]), "line ends"),
        (b"\xff\xfeB\0A\0".to_vec(), "PowerShell"),
        (b"\x1f\x8b\x08\0".to_vec(), "gzip"),
        (b"an archive cannot go to a terminal\r\n".to_vec(), "exec -t"),
        (whole.repeat(2), "follows its end"),
        ([whole.clone(), vec![0; 1 << 20]].concat(), "follows its end"),
        ([&whole[..1024], &whole].concat(), "twice"),
        (vec![0; 1024], "no BACKUP_LIST"),
    ] {
        assert!(refusal(&bytes).contains(cause), "{cause}: {}", refusal(&bytes));
    }
}

#[test]
fn an_archive_with_too_many_entries_is_refused() {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Directory);
    header.set_size(0);
    header.set_cksum();
    let error = verify_archive(&mut &header.as_bytes().repeat(500_002)[..], &mut |_| true).unwrap_err();
    assert!(error.to_string().contains("too many entries"), "{error}");
}

#[test]
fn links_and_foreign_paths_are_not_restored() {
    use tar::EntryType::{Directory, Fifo, GNULongName, Link, Regular, Symlink};
    let root = TempDir::new().unwrap();
    let (data, absolute) = (root.path().join("data"), root.path().join("x"));
    let paths = ["../x", "store/../../x", absolute.to_str().unwrap(), "store/a/b", STORE, RESTORING];
    let kinds = [Symlink, Link, Fifo, Directory, GNULongName].map(|kind| ("store/x", kind));
    for (name, kind) in paths.map(|name| (name, Regular)).into_iter().chain(kinds) {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(kind);
        header.set_size(0);
        header.set_cksum();
        let error = restore_archive(&mut &header.as_bytes()[..], &data, &mut |_| true).unwrap_err();
        assert!(error.to_string().contains("not a plain file"), "{name}: {error}");
        assert!(data.read_dir().unwrap().next().is_none() && !absolute.exists());
    }
}
