//! The `waystation` binary: the whole relay, or without the feature `server` the small client.

use std::process::ExitCode;

/// jemalloc also replaces `malloc`, so RocksDB and the relay reuse each other's freed memory, and its background threads
/// return what neither needs. `make soak` shows whether an allocator keeps a node's memory level.
///
/// macOS keeps its own allocator, because jemalloc has no background threads there. The choice is not in `platform`,
/// where it would replace `malloc` in every program that embeds a node.
#[cfg(all(feature = "server", target_os = "linux"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[cfg(not(feature = "server"))]
fn main() -> ExitCode {
    waystation_shell::small_client::run(std::env::args_os())
}

#[cfg(feature = "server")]
fn main() -> ExitCode {
    // A huge page of which a few KiB are used is resident as a whole, and idle connections are many and small.
    waystation_platform::disable_huge_pages();
    if rustls::crypto::aws_lc_rs::default_provider().install_default().is_err() {
        eprintln!("a TLS provider is installed already");
        return ExitCode::FAILURE;
    }
    waystation::cli::run(std::env::args_os(), waystation::config::process_environment())
}
