//! History block format: a header with length and checksum, followed by the payload.

/// Header size in bytes: magic, kind, record count, length, base time and checksum.
pub const HEADER_BYTES: usize = 28;
const MAGIC: u32 = 0x4248_4648; // "HFHB"
/// Maximum payload size. A block that declares more is corrupt.
pub const PAYLOAD_BYTES_MAX: u32 = 4 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum BlockKind {
    /// Run metadata as JSON; the first block of each segment.
    Header = 1,
    Records = 2,
    /// Marks a part as closed cleanly. Contains its counts as JSON.
    End = 3,
}

#[derive(Clone, Copy, Debug)]
pub struct BlockHeader {
    pub kind: BlockKind,
    pub records: u32,
    pub length: u32,
    pub base_us: u64,
    checksum: u32,
}

/// Encodes a block and appends it to `out`.
pub fn encode_block(kind: BlockKind, records: u32, base_us: u64, payload: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&MAGIC.to_le_bytes());
    out.extend_from_slice(&[kind as u8, 0, 0, 0]);
    out.extend_from_slice(&records.to_le_bytes());
    out.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    out.extend_from_slice(&base_us.to_le_bytes());
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&out[start..]), payload);
    out.extend_from_slice(&checksum.to_le_bytes());
    out.extend_from_slice(payload);
}

impl BlockHeader {
    /// Returns `None` if the bytes are not a valid header.
    pub fn read(bytes: &[u8; HEADER_BYTES]) -> Option<Self> {
        let word = |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
        let kind = match bytes[4] {
            1 => BlockKind::Header,
            2 => BlockKind::Records,
            3 => BlockKind::End,
            _ => return None,
        };
        let header = Self {
            kind,
            records: word(8),
            length: word(12),
            base_us: u64::from(word(16)) | u64::from(word(20)) << 32,
            checksum: word(24),
        };
        (word(0) == MAGIC && header.length <= PAYLOAD_BYTES_MAX).then_some(header)
    }

    pub fn checksum_matches(&self, bytes: &[u8; HEADER_BYTES], payload: &[u8]) -> bool {
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&bytes[..HEADER_BYTES - 4]), payload);
        checksum == self.checksum
    }
}
