//! The process that runs a node: its output, log, signals, memory and open files.

use crate::support::{Process, SEED, TestMailbox, TestVault, VAULT, envelope, free_address, get, id, on_disk, post};

#[tokio::test]
async fn the_process_prints_its_address_and_drains_when_it_is_stopped() {
    let mut process = Process::start(&[]).await;
    assert_eq!(process.line().await.as_deref(), Some("Press Ctrl+C to stop"));
    let mut vault = TestVault::registered(process.public, VAULT, SEED).await;
    assert_eq!(post(process.public, "/relay/request", &envelope(VAULT, "req_1")).await.status, 202);
    vault.expect_request("req_1").await;
    vault.respond("req_1", "EjRW").await;
    process.sigterm();
    assert_eq!(vault.closed().await, (1012, "service restart".to_owned()));
    vault.ended().await;
    assert!(process.ended().await.success());
    assert_eq!(process.line().await.as_deref(), Some("DCP Relay stopped"));
}

#[tokio::test]
async fn the_log_has_the_configured_level() {
    let logged = async |level: &str| {
        let mut process = Process::start_with_log(&[("RELAY_LOG_LEVEL", level)]).await;
        process.sigterm();
        let mut lines = Vec::new();
        while let Some(line) = process.log_line().await {
            lines.push(line);
        }
        lines
    };
    let (quiet, text) = tokio::join!(logged("error"), logged("info"));
    assert!(quiet.is_empty(), "{quiet:?}");
    assert!(text.iter().any(|line| line.contains(" INFO ") && line.contains("serving")), "{text:?}");
}

#[tokio::test]
async fn a_setting_without_effect_is_logged_once() {
    let warnings = async |settings: &[(&str, &str)]| {
        let settings = [settings, &[("RELAY_LOG_LEVEL", "info")]].concat();
        let mut process = Process::start_with_log(&settings).await;
        process.sigterm();
        let mut count = 0;
        while let Some(line) = process.log_line().await {
            count += usize::from(line.contains("RELAY_TLS_VERIFIED has no effect"));
        }
        count
    };
    let (set, unset) = tokio::join!(warnings(&[("RELAY_TLS_VERIFIED", "1")]), warnings(&[]));
    assert_eq!((set, unset), (1, 0));
}

/// The environment cannot have changed, so the file decides.
#[tokio::test]
async fn sighup_reloads_the_log_level_from_the_settings_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let write = |text: &str| std::fs::write(file.path(), text).unwrap();
    write("log_level = \"error\"");
    let settings = [("RELAY_CONFIG", file.path().to_str().unwrap()), ("RELAY_LOG_LEVEL", "")];
    let mut process = Process::start_with_log(&settings).await;
    write("log_level = \"loud and clear\"");
    process.sighup();
    let refused = process.log_line().await.unwrap();
    assert!(refused.contains("nothing changes") && refused.contains("RELAY_LOG_LEVEL"), "{refused}");

    write("log_level = \"info\"\nregion = \"eu\"");
    process.sighup();
    let taken = process.log_line().await.unwrap();
    assert!(taken.contains("log level") && taken.contains("info"), "{taken}");
    let waits = process.log_line().await.unwrap();
    assert!(waits.contains("RELAY_REGION") && waits.contains("started again"), "{waits}");
    process.sigterm();
    let next = process.log_line().await.unwrap();
    assert!(next.contains("INFO"), "it still logs errors only: {next}");
    assert!(process.ended().await.success());
}

/// Collectors of JSON get nothing else, and the limit of open files is the highest that the system allows.
#[tokio::test]
async fn a_process_that_logs_json_prints_nothing_else() {
    let address = free_address().to_string();
    let settings = [("RELAY_LISTEN_ADDR", &*address), ("RELAY_LOG_FORMAT", "json"), ("RELAY_LOG_LEVEL", "info")];
    let mut process = Process::launch_with_log(&settings);
    let mut lines = Vec::new();
    while let Some(line) = process.log_line().await {
        let line: serde_json::Value = serde_json::from_str(&line).unwrap();
        if line["message"] == "serving" {
            assert_eq!(line["level"], "INFO");
            process.sighup();
        } else if line["message"] == "reloaded the settings: log level changed" {
            assert_eq!(line["level"], "WARN");
            process.sigterm();
        }
        lines.push(line);
    }
    assert!(process.ended().await.success());
    assert_eq!(process.line().await, None);
    let files = lines.iter().find(|line| line["message"].as_str().unwrap().starts_with("open files")).unwrap();
    let hard = hard_limit_of_open_files();
    assert_eq!(files["limit"].as_str(), Some(&*hard), "{files}");
}

#[tokio::test]
async fn a_process_that_logs_json_also_says_in_json_why_it_ends() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let mut process = Process::launch_with_log(&[("RELAY_LISTEN_ADDR", &address), ("RELAY_LOG_FORMAT", "json")]);
    let line: serde_json::Value = serde_json::from_str(&process.log_line().await.unwrap()).unwrap();
    assert_eq!(line["level"], "ERROR");
    assert!(line["message"].as_str().unwrap().contains("RELAY_LISTEN_ADDR"), "{line}");
    assert_eq!((process.log_line().await, process.ended().await.code()), (None, Some(1)));
}

/// If clients took all files, the store could open none, and the node would report a broken disk.
#[tokio::test]
async fn clients_leave_files_for_the_store_and_for_probes() {
    const FILES: u32 = 256;
    let folder = tempfile::tempdir().unwrap();
    let settings = [&on_disk(folder.path())[..], &[("RELAY_LOG_LEVEL", "warn")]].concat();
    let mut process = Process::start_with_files(FILES, &settings).await;
    let mut client = TestMailbox::plain(process.public, &id('a')).await;
    let mut connections = Vec::new();
    for _ in 0..FILES / 2 + 16 {
        connections.push(tokio::net::TcpStream::connect(process.public).await.unwrap());
    }
    assert!(get(process.public, "/health").await.expect(200)["blob_count"].is_u64());
    client.store("1", &id('b'), b"blob").await;
    assert_eq!(get(process.public, "/ready").await.status, 503);
    process.sigterm();
    let mut lines = Vec::new();
    while let Some(line) = process.log_line().await {
        lines.push(line);
    }
    assert!(lines.iter().all(|line| !line.contains("open files")), "{lines:?}");
}

#[tokio::test]
async fn defaults_take_no_files_from_a_limit_that_was_set_nor_does_turn_without_a_public_address() {
    let port = crate::support::free_port().to_string();
    let stun = [
        ("RELAY_TURN_EXTERNAL", "false"),
        ("RELAY_TURN_LISTEN_IPS", "127.0.0.1"),
        ("RELAY_TURN_UDP_PORT", &port),
        ("RELAY_TURN_TCP_PORT", &port),
        ("RELAY_LOG_LEVEL", "info"),
    ];
    let set = [crate::support::p2p::P2P, &[("RELAY_MAX_CONNECTIONS", "100")]].concat();
    for (more, expected) in [(&[][..], "clients=512 peers=0 allocations=0"), (&set[..], "clients=100 peers=412")] {
        let mut process = Process::start_with_files(1024, &[&stun[..], more].concat()).await;
        let line = loop {
            let line = process.log_line().await.expect("the limits are in the log");
            if line.contains("open files") {
                break line;
            }
        };
        assert!(line.contains(expected), "{line}");
        process.sigkill();
        process.ended().await;
    }
}

#[tokio::test]
async fn the_log_names_limits_that_do_not_fit_the_machine() {
    let (connections, reserve) = ("RELAY_MAX_CONNECTIONS", "RELAY_DISK_RESERVE_BYTES");
    let folder = tempfile::tempdir().unwrap();
    let more = [(connections, "1000"), (reserve, "100TiB"), ("RELAY_LOG_LEVEL", "warn")];
    let mut process = Process::start_with_files(256, &[&on_disk(folder.path())[..], &more].concat()).await;
    for setting in [connections, reserve] {
        while !process.log_line().await.expect("there is a warning").contains(setting) {}
    }
}

#[tokio::test]
async fn the_process_uses_no_transparent_huge_pages() {
    let status = Process::start(&[]).await.kernel_status();
    assert!(status.lines().any(|line| line == "THP_enabled:\t0"), "{status}");
}

/// The hard limit of open files of this process, which its children inherit.
fn hard_limit_of_open_files() -> String {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap();
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
    line.split_whitespace().nth(1).unwrap().replace("unlimited", "none")
}

#[tokio::test]
async fn the_log_names_the_setting_for_which_a_full_store_refuses_blobs() {
    let settings = [("RELAY_MAX_STORAGE_BYTES", "1048576"), ("RELAY_LOG_LEVEL", "warn")];
    let mut process = Process::start_with_log(&settings).await;
    let mut client = TestMailbox::plain(process.public, &id('a')).await;
    let blob = vec![1; 200_000];
    for number in 0..4 {
        client.store(&number.to_string(), &id('b'), &blob).await;
    }
    client.update("more", &id('b'), &blob).await;
    client.expect_status("more", "Failed").await;
    while !process.log_line().await.expect("the refusal is in the log").contains("RELAY_MAX_STORAGE_BYTES=1048576") {}
}
