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
