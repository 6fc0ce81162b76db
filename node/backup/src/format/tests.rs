//! Round-trip and corruption detection tests for the backup object formats.

use std::sync::Arc;

use actors::id::ShardId;
use actors::level::Level;
use actors::time::Timestamp;
use bytes::Bytes;
use cluster::services::backup::{BackupRow, FullBackupHeader, PlainLogEntry, RaftPosition};
use futures::executor::block_on;
use node_objectstore::{BlobStore, BlobStoreError};
use object_store::memory::InMemory;
use proptest::prelude::*;

use super::base::{FullBackupReader, FullBackupWriter};
use super::log::{
    contents, decode_span, encode_entries, encode_footer, LogEntrySpan, LogObjectFooter, LogObjectReader,
};

fn memory_store() -> BlobStore {
    BlobStore::from_store(Arc::new(InMemory::new()), "memory")
}

fn head() -> FullBackupHeader {
    FullBackupHeader {
        shard: ShardId(3),
        position: RaftPosition { term: 2, index: 77 },
        terms: vec![(1, 1), (2, 50)],
        level: Level::MAX_SUPPORTED,
    }
}

fn encode_full_backup(pieces: &[Vec<BackupRow>]) -> Vec<Bytes> {
    let mut writer = FullBackupWriter::default();
    let mut parts = vec![writer.head(&head()).unwrap()];
    parts.extend(pieces.iter().map(|rows| writer.rows(rows, None).unwrap()));
    parts.extend(writer.end("digest".into()).unwrap().0);
    parts
}

async fn read_full_backup(store: &BlobStore) -> Result<Vec<BackupRow>, BlobStoreError> {
    let mut reader = FullBackupReader::open(store, "object").await?;
    let mut all = Vec::new();
    loop {
        let rows = reader.rows().await?;
        if rows.is_empty() {
            assert_eq!(reader.head, head());
            assert_eq!(reader.end().unwrap().digest, "digest");
            return Ok(all);
        }
        all.extend(rows);
    }
}

/// Builds a log object whose entries start at index 10.
fn encode_log(frames: &[Vec<Option<Vec<u8>>>]) -> (Vec<Bytes>, Vec<PlainLogEntry>) {
    let (mut parts, mut contents, mut all) = (Vec::new(), LogObjectFooter::default(), Vec::new());
    let mut offset = 0;
    for frame in frames.iter().filter(|frame| !frame.is_empty()) {
        let from = 10 + all.len() as u64;
        let entries = (from..).zip(frame).map(|(index, payload)| PlainLogEntry {
            index,
            term: 4,
            payload: payload.clone().map(Bytes::from),
        });
        let entries: Vec<PlainLogEntry> = entries.collect();
        let sealed = encode_entries(ShardId(3), &entries, None).unwrap();
        let bytes = sealed.len() as u64;
        contents.spans.push(LogEntrySpan {
            shard: ShardId(3),
            first: from,
            last: from + entries.len() as u64 - 1,
            offset,
            bytes,
        });
        offset += bytes;
        parts.push(sealed);
        all.extend(entries);
    }
    contents.written = Timestamp(9);
    parts.extend(encode_footer(&contents).unwrap());
    (parts, all)
}

async fn read_log(store: &BlobStore) -> Result<Vec<PlainLogEntry>, BlobStoreError> {
    let mut reader = LogObjectReader::open(store, "object").await?;
    let mut all = Vec::new();
    while let Some((shard, entries)) = reader.next().await? {
        assert_eq!(shard, ShardId(3));
        all.extend(entries);
    }
    Ok(all)
}

async fn read_by_spans(store: &BlobStore) -> Result<Vec<PlainLogEntry>, BlobStoreError> {
    let mut all = Vec::new();
    for span in contents(store, "object").await?.spans {
        let frame = store.ranges("object", &[span.range()]).await?.remove(0);
        let entries = decode_span(&span, &frame, None);
        all.extend(entries.map_err(|damage| BlobStoreError::damaged("object", span.offset, damage))?);
    }
    Ok(all)
}

fn rows() -> impl Strategy<Value = Vec<Vec<BackupRow>>> {
    let bytes = || prop::collection::vec(any::<u8>(), 0..200);
    let piece = prop::collection::vec((bytes(), bytes()), 0..20);
    prop::collection::vec(piece, 0..6)
}

fn frames() -> impl Strategy<Value = Vec<Vec<Option<Vec<u8>>>>> {
    let payload = prop::option::of(prop::collection::vec(any::<u8>(), 0..300));
    prop::collection::vec(prop::collection::vec(payload, 0..8), 0..6)
}

/// Flips bits in one byte, or truncates the object.
fn corrupt(parts: Vec<Bytes>, (at, bits, cut): (prop::sample::Index, u8, Option<prop::sample::Index>)) -> Vec<u8> {
    let mut object = parts.concat();
    match cut {
        Some(cut) => object.truncate(cut.index(object.len())),
        None => {
            let at = at.index(object.len());
            object[at] ^= bits;
        }
    }
    object
}

fn corruption_strategy() -> impl Strategy<Value = (prop::sample::Index, u8, Option<prop::sample::Index>)> {
    (
        any::<prop::sample::Index>(),
        1..=255u8,
        any::<Option<prop::sample::Index>>(),
    )
}

fn is_corrupt<T: std::fmt::Debug>(read: Result<T, BlobStoreError>) -> bool {
    matches!(read, Err(BlobStoreError::Damaged { object, .. }) if object == "object")
}

proptest! {
    #[test]
    fn objects_round_trip(rows in rows(), frames in frames()) {
        block_on(async {
            let store = memory_store();
            store.put("object", encode_full_backup(&rows)).await.unwrap();
            assert_eq!(read_full_backup(&store).await.unwrap(), rows.concat());
            let (log, entries) = encode_log(&frames);
            store.put("object", log).await.unwrap();
            assert_eq!(read_log(&store).await.unwrap(), entries);
            assert_eq!(read_by_spans(&store).await.unwrap(), entries);
        });
    }

    #[test]
    fn corruption_is_detected_anywhere(rows in rows(), frames in frames(), corruption in corruption_strategy()) {
        block_on(async {
            let store = memory_store();
            store.put("object", vec![corrupt(encode_full_backup(&rows), corruption).into()]).await.unwrap();
            assert!(is_corrupt(read_full_backup(&store).await));
            store.put("object", vec![corrupt(encode_log(&frames).0, corruption).into()]).await.unwrap();
            assert!(is_corrupt(read_log(&store).await));
        });
    }

    #[test]
    fn arbitrary_bytes_are_rejected_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..400), frame in any::<bool>()) {
        block_on(async {
            let store = memory_store();
            // A valid header prefix makes the reader trust its lengths until the data runs out.
            let begin: &[u8] = if frame { b"HFBK\x01\x02\x01\x00\xff\xff\xff\x03\xff\xff\xff\x03" } else { b"" };
            store.put("object", vec![[begin, &bytes].concat().into()]).await.unwrap();
            assert!(is_corrupt(read_full_backup(&store).await));
            assert!(is_corrupt(read_log(&store).await));
            assert!(is_corrupt(contents(&store, "object").await));
        });
    }
}

#[test]
fn log_offsets_stay_valid_when_object_grows() {
    block_on(async {
        let store = memory_store();
        let frames = vec![vec![Some(vec![1; 50])], vec![None, Some(vec![2; 500])]];
        store.put("object", encode_log(&frames[..1]).0).await.unwrap();
        let before = contents(&store, "object").await.unwrap();
        store.put("object", encode_log(&frames).0).await.unwrap();
        let frame = store
            .ranges("object", &[before.spans[0].range()])
            .await
            .unwrap()
            .remove(0);
        assert_eq!(decode_span(&before.spans[0], &frame, None).unwrap().len(), 1);
    });
}
