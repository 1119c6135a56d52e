//! The `waystation` binary.

use std::process::ExitCode;

/// jemalloc also replaces `malloc`, so RocksDB and the relay reuse each other's freed memory, and its background threads
/// return what neither needs. `make soak` shows whether an allocator keeps a node's memory level.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    // A huge page of which a few KiB are used is resident as a whole, and idle connections are many and small. If a
    // sandbox refuses the call, the node only needs more memory.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    if rustls::crypto::aws_lc_rs::default_provider().install_default().is_err() {
        eprintln!("a TLS provider is installed already");
        return ExitCode::FAILURE;
    }
    waystation::cli::run(std::env::args_os(), waystation::config::process_environment())
}
