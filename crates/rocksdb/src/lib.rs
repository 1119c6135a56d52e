//! This crate has no Rust code. It links the RocksDB that its build script compiles.
