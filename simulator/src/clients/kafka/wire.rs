//! Decodes the primitives of the Kafka protocol and uncompressed record batches.

use std::io;

/// Reads from the front of a response. Every method fails on truncated or invalid input.
pub struct KafkaDecoder<'a>(pub &'a [u8]);

#[derive(Debug, PartialEq)]
pub struct FetchedRecord<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    pub message_id: Option<&'a str>,
}

fn malformed() -> io::Error {
    io::Error::other("the broker sent a malformed response")
}

impl<'a> KafkaDecoder<'a> {
    /// A negative length encodes null, which is returned as empty.
    pub fn take(&mut self, length: i64) -> io::Result<&'a [u8]> {
        self.0
            .split_off(..usize::try_from(length).unwrap_or(0))
            .ok_or_else(malformed)
    }

    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        self.take(N as i64)?.try_into().map_err(|_| malformed())
    }

    pub fn i16(&mut self) -> io::Result<i16> {
        self.array().map(i16::from_be_bytes)
    }

    pub fn i32(&mut self) -> io::Result<i32> {
        self.array().map(i32::from_be_bytes)
    }

    pub fn i64(&mut self) -> io::Result<i64> {
        self.array().map(i64::from_be_bytes)
    }

    pub fn string(&mut self) -> io::Result<&'a str> {
        let length = self.i16()?;
        std::str::from_utf8(self.take(length.into())?).map_err(|_| malformed())
    }

    pub fn bytes(&mut self) -> io::Result<&'a [u8]> {
        let length = self.i32()?;
        self.take(length.into())
    }

    pub fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> io::Result<T>) -> io::Result<Vec<T>> {
        (0..self.i32()?).map(|_| item(self)).collect()
    }

    /// Reads the partitions of a response with one topic.
    pub fn partitions<T>(&mut self, item: impl FnMut(&mut Self) -> io::Result<T>) -> io::Result<Vec<T>> {
        self.i32()?;
        self.string()?;
        self.list(item)
    }

    /// Reads an error code, and fails unless it is 0.
    pub fn success(&mut self, request: &str) -> io::Result<()> {
        match self.i16()? {
            0 => Ok(()),
            code => Err(io::Error::other(format!("{request} failed with Kafka error {code}"))),
        }
    }

    fn varint(&mut self) -> io::Result<i64> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((value >> 1) as i64 ^ -((value & 1) as i64));
            }
        }
        Err(malformed())
    }

    fn varint_bytes(&mut self) -> io::Result<&'a [u8]> {
        let length = self.varint()?;
        self.take(length)
    }
}

/// Returns the records at or after offset `from`, and the next offset to fetch. A truncated last batch is ignored.
pub fn records(batches: &[u8], from: i64) -> io::Result<(Vec<FetchedRecord<'_>>, i64)> {
    let (mut batches, mut records, mut next) = (KafkaDecoder(batches), Vec::new(), from);
    while let (Ok(base), Ok(batch)) = (batches.i64(), batches.bytes()) {
        let mut batch = KafkaDecoder(batch);
        let (_leader_epoch, [magic], crc) = (batch.i32()?, batch.array()?, batch.i32()? as u32);
        if magic != 2 || crc != crc32c::crc32c(batch.0) || batch.i16()? & 0b111 != 0 {
            return Err(io::Error::other("the broker sent a corrupt or compressed record batch"));
        }
        next = next.max(base.saturating_add(i64::from(batch.i32()?) + 1));
        batch.take(30)?; // timestamps and producer
        for _ in 0..batch.i32()? {
            let mut record = KafkaDecoder(batch.varint_bytes()?);
            let (_attributes, _time, delta) = (record.take(1)?, record.varint()?, record.varint()?);
            let (key, value, mut message_id) = (record.varint_bytes()?, record.varint_bytes()?, None);
            for _ in 0..record.varint()? {
                if let (b"hf-message-id", id) = (record.varint_bytes()?, record.varint_bytes()?) {
                    message_id = std::str::from_utf8(id).ok();
                }
            }
            if base.saturating_add(delta) >= from {
                records.push(FetchedRecord { key, value, message_id });
            }
        }
    }
    Ok((records, next))
}

/// Counts the records from the batch headers alone, and returns the next offset to fetch.
pub fn count_records(batches: &[u8], from: i64) -> io::Result<(u64, i64)> {
    let mut batches = KafkaDecoder(batches);
    let mut count = 0;
    let mut next = from;
    while let (Ok(base), Ok(mut batch)) = (batches.i64(), batches.bytes().map(KafkaDecoder)) {
        batch.take(11)?; // leader epoch, magic, checksum and attributes
        next = base.saturating_add(i64::from(batch.i32()?) + 1);
        batch.take(30)?; // timestamps and producer
        count += u64::try_from(batch.i32()?).unwrap_or(0);
    }
    Ok((count, next))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payloads::SeededRng;

    /// The checksummed part of a batch with one record.
    fn content() -> Vec<u8> {
        [&[0; 39][..], b"\x01\x34\0\0\0\x02d\x02v\x02\x1ahf-message-id\x061-2"].concat()
    }

    fn batch(content: &[u8]) -> Vec<u8> {
        let (length, crc) = (content.len() as u32 + 9, crc32c::crc32c(content));
        [
            &7i64.to_be_bytes()[..],
            &length.to_be_bytes(),
            &[0, 0, 0, 0, 2],
            &crc.to_be_bytes(),
            content,
        ]
        .concat()
    }

    #[test]
    fn only_complete_intact_and_requested_records_are_returned() {
        let mut bytes = batch(&content());
        let record = FetchedRecord {
            key: b"d",
            value: b"v",
            message_id: Some("1-2"),
        };
        assert_eq!(records(&bytes, 7).unwrap(), (vec![record], 8));
        assert_eq!(records(&bytes, 8).unwrap(), (vec![], 8));
        assert_eq!(records(&bytes[..40], 7).unwrap(), (vec![], 7));
        assert_eq!(count_records(&bytes.repeat(2), 7).unwrap(), (2, 8));
        assert_eq!(count_records(&bytes[..40], 7).unwrap(), (0, 7));
        bytes[40] ^= 1;
        assert!(records(&bytes, 7).is_err());
    }

    #[test]
    fn mutated_batches_never_rewind_the_offset() {
        for seed in 0..20_000 {
            let (mut rng, mut content) = (SeededRng::new(seed), content());
            for _ in 0..=rng.below(4) {
                let at = rng.below(content.len() as u64) as usize;
                content[at] = rng.below(256) as u8;
            }
            assert!(
                records(&batch(&content), 7).ok().is_none_or(|(_, next)| next >= 7),
                "seed {seed}"
            );
        }
    }
}
