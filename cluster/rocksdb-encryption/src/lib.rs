//! A RocksDB environment that encrypts table files with AES-256-CTR, after RocksDB has compressed them
//! (`docs/internals/adr/0099`). The write-ahead log must be disabled, because it is not encrypted.

mod ffi;

use std::io;
use std::path::Path;

use rocksdb_build as _;

pub use ffi::{apply_keystream, environment};

/// One page, as direct I/O requires. Equal to `kHeaderBytes` in `file_system.cc`.
pub const HEADER_BYTES: usize = 4096;

pub type TableKey = [u8; 32];

/// Provides the key of each table file. `None` means that the file is not encrypted and has no header.
pub trait TableKeySource: Send + Sync + 'static {
    /// Generates the key of a new file, and fills in its header. A key must never be returned twice.
    fn create(&self, header: &mut [u8; HEADER_BYTES]) -> io::Result<Option<TableKey>>;

    /// Reads the key from a file's header. RocksDB reports `InvalidData` as corruption.
    fn open(&self, file: &Path) -> io::Result<Option<TableKey>>;
}
