//! Links the RocksDB archive that the build script compiles (`docs/internals/adr/0109`).
//!
//! `librocksdb-sys` compiles every source file separately, and again for each Cargo profile. If `ROCKSDB_LIB_DIR` is
//! set, as it is by `.cargo/config.toml`, it only generates the bindings, and this crate supplies the library.

// RocksDB calls LZ4, which must therefore follow it on the linker's command line.
use lz4_sys as _;

#[cfg(test)]
mod plan;
#[cfg(test)]
mod tests;
