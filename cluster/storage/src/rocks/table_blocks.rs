//! Finds the intact blocks of a table file without its index or its footer, which RocksDB needs to read any of them.
//!
//! ```text
//! block:  contents | compression u8 | checksum u32
//! LZ4:    varint original length | LZ4 block
//! plain:  (varint shared key bytes | varint other key bytes | varint value bytes | key | value)… | restart offsets
//! key:    user key | sequence number u56, kind u8 as one u64 LE
//! ```

use std::collections::BTreeMap;
use std::ops::Range;

use crate::sealed;

const UNCOMPRESSED: u8 = 0;
const LZ4: u8 = 4;
const TRAILER_BYTES: usize = 5;
/// Far above the largest row. It bounds the allocation for a damaged length.
const BLOCK_BYTES_MAX: usize = 64 << 20;
/// The upper bits of the number of restart offsets are flags.
const RESTARTS_MASK: u32 = (1 << 28) - 1;
/// Mixes the compression byte into a checksum.
const CHECKSUM_PRIME: u32 = 0x6b90_83d9;
const FOOTER_BYTES: usize = 53;
/// The position of the checksum base in the footer.
const FOOTER_BASE: usize = 9;
const TABLE_MAGIC: u64 = 0x88e2_41b7_85f4_cff7;

#[derive(Debug, PartialEq, Eq)]
pub enum TableChange {
    Put(Vec<u8>),
    Delete,
    /// With the exclusive end.
    DeleteRange(Vec<u8>),
}

#[derive(Debug)]
pub struct TableEntry {
    pub key: Vec<u8>,
    pub sequence: u64,
    pub change: TableChange,
}

/// What is intact in one file.
#[derive(Default)]
pub struct TableContents {
    /// The positions of the blocks with rows, in key order.
    pub blocks: Vec<Range<usize>>,
    pub deleted_ranges: Vec<TableEntry>,
}

pub struct TableBlock {
    pub entries: Vec<TableEntry>,
    bytes: usize,
    /// The stored checksum minus the computed one. That is a random base of the file, XOR the block's offset.
    checksum_difference: u32,
}

/// Searches every offset of the decrypted file at which no block is known to be.
pub fn find_blocks(file: &[u8]) -> TableContents {
    let (mut found, mut votes, mut at) = (Vec::new(), BTreeMap::<u32, usize>::new(), 0);
    while at < file.len() {
        let Some(mut block) = read_block(&file[at..]) else {
            at += 1;
            continue;
        };
        let base = block.checksum_difference ^ at as u32;
        *votes.entry(base).or_default() += 2;
        block
            .entries
            .retain(|it| matches!(it.change, TableChange::DeleteRange(_)));
        found.push((at..at + block.bytes, base, block.entries));
        at += block.bytes;
    }
    // The footer outvotes one block, but not two that agree.
    if let Some(base) = base_in_footer(file) {
        *votes.entry(base).or_default() += 3;
    }
    let base = votes.into_iter().max_by_key(|(_, votes)| *votes).map(|(base, _)| base);
    let mut contents = TableContents::default();
    for (position, _, deleted_ranges) in found.into_iter().filter(|(_, own, _)| Some(*own) == base) {
        if deleted_ranges.is_empty() {
            contents.blocks.push(position);
        }
        contents.deleted_ranges.extend(deleted_ranges);
    }
    contents
}

fn base_in_footer(file: &[u8]) -> Option<u32> {
    let footer: &[u8; FOOTER_BYTES] = file.last_chunk()?;
    let base = u32::from_le_bytes(*footer[FOOTER_BASE..].first_chunk()?);
    footer.ends_with(&TABLE_MAGIC.to_le_bytes()).then_some(base)
}

/// The block at the start of `bytes`, if it has rows or deleted ranges whose own checksums match.
pub fn read_block(bytes: &[u8]) -> Option<TableBlock> {
    let (compression, (entries, length)) = if *bytes.first()? == 0 {
        (UNCOMPRESSED, read_entries(bytes)?)
    } else {
        (LZ4, read_compressed(bytes)?)
    };
    let (contents, rest) = bytes.split_at_checked(length)?;
    let stored = u32::from_le_bytes(*rest.strip_prefix(&[compression])?.first_chunk()?);
    let computed = xxhash_rust::xxh3::xxh3_64(contents) as u32 ^ u32::from(compression).wrapping_mul(CHECKSUM_PRIME);
    Some(TableBlock {
        entries,
        bytes: length + TRAILER_BYTES,
        checksum_difference: stored.wrapping_sub(computed),
    })
}

/// Also returns the compressed length.
fn read_compressed(bytes: &[u8]) -> Option<(Vec<TableEntry>, usize)> {
    let mut rest = bytes;
    let size = take_varint(&mut rest).filter(|size| *size <= BLOCK_BYTES_MAX)?;
    let length = lz4_length(rest, size).filter(|length| rest.get(*length) == Some(&LZ4))?;
    let mut plain = vec![0; size];
    lz4::block::decompress_to_buffer(&rest[..length], Some(i32::try_from(size).ok()?), &mut plain).ok()?;
    let (entries, _) = read_entries(&plain).filter(|(_, used)| *used == size)?;
    Some((entries, bytes.len() - rest.len() + length))
}

/// The length of the LZ4 block that expands to `size` bytes.
fn lz4_length(bytes: &[u8], size: usize) -> Option<usize> {
    let take_length = |rest: &mut &[u8], nibble: u8| {
        let (mut length, mut has_more) = (usize::from(nibble), nibble == 15);
        while has_more {
            let byte = take(rest, 1)?[0];
            (length, has_more) = (length + usize::from(byte), byte == u8::MAX);
        }
        Some(length)
    };
    let (mut rest, mut produced) = (bytes, 0);
    loop {
        let token = take(&mut rest, 1)?[0];
        let literals = take_length(&mut rest, token >> 4)?;
        produced += take(&mut rest, literals)?.len();
        if produced >= size {
            return (produced == size).then_some(bytes.len() - rest.len());
        }
        let distance = usize::from(u16::from_le_bytes(*take(&mut rest, 2)?.first_chunk()?));
        if !(1..=produced).contains(&distance) {
            return None;
        }
        produced += take_length(&mut rest, token & 15)? + 4;
    }
}

/// Also returns the length of the entries with their restart offsets.
fn read_entries(bytes: &[u8]) -> Option<(Vec<TableEntry>, usize)> {
    let (mut rest, mut entries, mut key) = (bytes, Vec::new(), Vec::new());
    // The first restart offset is zero, and no entry has an empty key.
    while !rest.starts_with(&[0; 4]) {
        let shared = take_varint(&mut rest).filter(|shared| *shared <= key.len())?;
        let (unshared, value_bytes) = (take_varint(&mut rest)?, take_varint(&mut rest)?);
        let (suffix, value) = (take(&mut rest, unshared)?, take(&mut rest, value_bytes)?);
        key.truncate(shared);
        key.extend_from_slice(suffix);
        let (user_key, trailer) = key.split_last_chunk::<8>()?;
        let change = match trailer[0] {
            0 if value.is_empty() => TableChange::Delete,
            1 => TableChange::Put(sealed::open_raw(value).ok()?.to_vec()),
            15 => TableChange::DeleteRange(value.to_vec()),
            _ => return None,
        };
        entries.push(TableEntry {
            key: user_key.to_vec(),
            sequence: u64::from_le_bytes(*trailer) >> 8,
            change,
        });
    }
    take(&mut rest, 4)?;
    for count in 1..=entries.len() {
        let word = u32::from_le_bytes(*take(&mut rest, 4)?.first_chunk()?);
        if (word & RESTARTS_MASK) as usize == count {
            return Some((entries, bytes.len() - rest.len()));
        }
    }
    None
}

fn take<'a>(rest: &mut &'a [u8], count: usize) -> Option<&'a [u8]> {
    rest.split_off(..count)
}

fn take_varint(rest: &mut &[u8]) -> Option<usize> {
    let mut value = 0;
    for shift in [0, 7, 14, 21] {
        let byte = take(rest, 1)?[0];
        value |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}
