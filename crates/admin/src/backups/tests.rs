//! Tests of the names, the list and the leftovers of backups.

use super::*;
use waystation_config::Config;

/// Makes empty backups below `root`, and returns their paths.
fn create_backups(root: &Path, names: impl Iterator<Item = usize>) -> Vec<PathBuf> {
    let paths: Vec<_> = names.map(|name| root.join(format!("{name:04}"))).collect();
    paths.iter().for_each(|path| fs::create_dir_all(path.join(STORE)).unwrap());
    paths
}

#[test]
fn a_list_that_is_too_long_has_the_first_by_name() {
    let root = tempfile::tempdir().unwrap();
    // Folders list their entries in an order of their own.
    create_backups(root.path(), (0..MAX_LISTED + 50).rev());
    let listed: Vec<_> = list(root.path(), root.path()).unwrap().into_iter().map(|backup| backup.name).collect();
    let expected: Vec<_> = (0..MAX_LISTED).map(|name| format!("{name:04}")).collect();
    assert_eq!(listed, expected);
}

#[test]
fn a_backup_that_is_deleted_meanwhile_is_left_out_of_the_list() {
    let root = tempfile::tempdir().unwrap();
    let found = create_backups(root.path(), 0..3);
    fs::remove_dir_all(&found[1]).unwrap();
    let listed: Vec<_> = describe(&found).unwrap().into_iter().map(|backup| backup.name).collect();
    assert_eq!(listed, ["0000", "0002"]);
}

#[tokio::test]
async fn a_backup_replaces_the_partial_one_that_a_killed_node_has_left() {
    let folder = tempfile::tempdir().unwrap();
    let store = Arc::new(RocksStore::open(&folder.path().join(STORE)).unwrap());
    let root = folder.path().join("backups");
    let cluster = Config::from_pairs([]).unwrap().cluster;
    let backup = |name| {
        let (_, partial) = paths(&root, name, &"node".parse().unwrap(), &cluster);
        let stop = CancellationToken::new();
        Backup {
            store: store.clone(),
            data_dir: folder.path().into(),
            node: "node".parse().unwrap(),
            identity_files: Vec::new(),
            partial,
            reserve: 0,
            stop,
        }
    };
    backup("monday").prepare().unwrap();
    backup("tuesday").make(&root.join("tuesday"), &mpsc::channel(1).0).await.unwrap();
    let left: Vec<_> = fs::read_dir(&root).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left, ["tuesday"]);
}

#[test]
fn nodes_of_two_clusters_with_the_same_id_do_not_replace_each_others_partial_backup() {
    let partial = |region: &str| {
        let cluster = Config::from_pairs([("RELAY_REGION", region)]).unwrap().cluster;
        paths(Path::new("backups"), "monday", &"node".parse().unwrap(), &cluster).1
    };
    assert_ne!(partial("eu"), partial("us"));
}

#[test]
fn a_volume_without_hard_links_is_not_taken_for_a_broken_disk() {
    let detail = "IO error: while link file to b/000009.sst: store/000009.sst: Operation not permitted".to_owned();
    let said = explain_checkpoint(&StoreError::Read { detail });
    assert!(said.contains("RELAY_BACKUP_DIR") && !said.contains("restart"), "{said}");
}

#[test]
fn names_are_no_paths() {
    for good in ["a", "2026-11-21", "b_1.old", &"x".repeat(64)] {
        assert!(check_name(good).is_ok(), "{good}");
    }
    for bad in ["", ".", "..", ".hidden", "../x", "a/b", "/a", "a b", "é", "-a", &"x".repeat(65)] {
        assert!(check_name(bad).is_err(), "{bad}");
    }
}
