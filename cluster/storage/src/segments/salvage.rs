//! Reads what is intact in a damaged log, and replaces a log. For a node that no other replica can repair.

use std::collections::BTreeMap;
use std::io;

use actor_types::id::ShardId;
use bytes::Bytes;

use super::batch::{self, LogMark, SegmentBatch, SegmentPosition, PAGE};
use super::files::SegmentDirectory;
use super::index::SegmentIndex;
use crate::encryption::ValueCipher;
use crate::file::read_intact_pages;
use crate::LogOp;

/// The readable entries of `shards` that were not purged, by index. There may be gaps. Without a `salt`, it is derived
/// from the first write of each segment.
pub fn salvage_entries(
    dir: &dyn SegmentDirectory,
    salt: Option<u32>,
    cipher: &ValueCipher,
    shards: &[ShardId],
) -> io::Result<BTreeMap<(ShardId, u64), Bytes>> {
    let (mut index, mut files) = (SegmentIndex::default(), BTreeMap::new());
    for segment in dir.segments()? {
        let file = dir.open(segment)?;
        let bytes = read_intact_pages(&*file, 0..file.size()? as usize);
        let mut at = SegmentPosition { segment, offset: 0 };
        let salt = salt.or_else(|| batch::salt_of(&bytes)).unwrap_or(0);
        while (at.offset as usize) < bytes.len() {
            match batch::read(&bytes, at, salt) {
                Some(write) => {
                    at.offset = write.end;
                    write.changes.into_iter().for_each(|change| index.apply(change));
                }
                None => at.offset += PAGE as u32,
            }
        }
        files.insert(segment, file);
    }
    let mut entries = BTreeMap::new();
    for shard in shards {
        for (number, location) in index.locations(*shard, 0..u64::MAX, usize::MAX) {
            let Some(file) = files.get(&location.at.segment) else {
                continue;
            };
            let start = location.at.offset as usize;
            let stored = read_intact_pages(&**file, start..start + location.len as usize);
            if let Ok(entry) = cipher.decode(&batch::entry_context(*shard, number), &stored) {
                entries.insert((*shard, number), Bytes::from(entry.into_owned()));
            }
        }
    }
    Ok(entries)
}

/// Deletes all segments, and writes a log that contains only `ops`, which must not append entries.
pub fn replace_log(dir: &dyn SegmentDirectory, salt: u32, ops: &[LogOp]) -> io::Result<()> {
    dir.segments()?
        .into_iter()
        .try_for_each(|segment| dir.remove(segment))?;
    let mut first = SegmentBatch::new(Vec::new(), SegmentPosition { segment: 1, offset: 0 });
    ops.iter().for_each(|op| first.push(op, &ValueCipher::default()));
    let file = dir.create(1)?;
    file.write_at(&first.finish(LogMark::default(), salt).0, 0)?;
    file.sync()?;
    dir.sync()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::super::files::{self, LogDirectory};
    use super::*;
    use crate::segments::{LogOptions, SegmentLog};
    use crate::submit_and_wait;

    #[test]
    fn a_damaged_write_costs_only_its_entries_even_without_the_salt() {
        let (dir, shard) = (tempfile::tempdir().unwrap(), ShardId(0));
        let options = LogOptions {
            salt: 0xfeed_beef,
            ..LogOptions::default()
        };
        let log = SegmentLog::open(dir.path(), options.clone(), Box::new(drop)).unwrap();
        for first_index in 0..5 {
            let entries = vec![Bytes::from_static(b"entry")];
            let append = LogOp::Append {
                shard,
                first_index,
                entries,
            };
            submit_and_wait(&log, append).unwrap();
        }
        drop(log);
        // The first page has the checkpoint.
        let segment = files::open(dir.path(), 1).unwrap();
        segment.write_all_at(&[0; 512], 3 * PAGE as u64).unwrap();
        let segments = LogDirectory::new(dir.path(), u64::MAX);
        for salt in [Some(options.salt), None] {
            let entries = salvage_entries(&segments, salt, &options.cipher, &[shard]).unwrap();
            assert_eq!(Vec::from_iter(entries.keys().map(|(_, index)| *index)), [0, 1, 3, 4]);
        }
        replace_log(&segments, options.salt, &[]).unwrap();
        SegmentLog::open(dir.path(), options, Box::new(drop)).unwrap();
    }
}
