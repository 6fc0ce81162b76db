//! What is in the objects of a backup: frames, each with its own checksum.
//!
//! A [base](base) holds the rows of one shard at one moment, a [log object](log) committed entries of some shards. Both
//! end with a frame that tells their contents, and with its length, so that the end can be read first. Knows nothing
//! of depots but how to read one from the beginning.
//!
//! ```text
//! frame:   "HFBK" | version u8 | kind u8 | packing u8 | 0 | stored u32 | content u32 | xxh3 u64 | stored bytes
//! object:  frame… | frame of the contents | its length u32 | "HEND"                        integers little-endian
//! ```

pub mod base;
mod footer;
mod frame;
pub mod log;
mod stream;
#[cfg(test)]
mod tests;

pub use footer::read_footer;
pub(crate) use frame::BackupFormatError;
