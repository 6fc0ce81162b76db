//! Decodes the bodies of fetch, offset and consumer group requests.
//!
//! The parsers need no connection or cluster, so that `wire::tests` can fuzz them. Each stops after the last field that
//! its handler uses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::groups::{JoinGroupRequest, MemberIdentity};
use crate::wire::{KafkaReader, MalformedKafkaRequest};

type Parsed<T> = Result<T, MalformedKafkaRequest>;

/// Topic names, each with the entries of its partitions.
pub type TopicPartitions<T> = Vec<(String, Vec<T>)>;

/// A member ID, and the instance ID of a static member.
pub type LeavingMember = (String, Option<String>);

#[derive(Debug)]
pub struct FetchRequest {
    pub wait_ms: i32,
    pub bytes_min: i32,
    pub bytes_max: i32,
    pub topics: TopicPartitions<FetchRequestPartition>,
}

#[derive(Debug)]
pub struct FetchRequestPartition {
    pub index: i32,
    pub offset: i64,
    pub bytes_max: i32,
}

#[derive(Debug)]
pub struct OffsetCommitRequest {
    pub group: String,
    pub identity: MemberIdentity,
    /// The index, offset and metadata of each partition.
    pub topics: TopicPartitions<(i32, i64, String)>,
}

#[derive(Debug)]
pub struct SyncGroupRequest {
    pub group: String,
    pub identity: MemberIdentity,
    /// Member IDs with their assignments. Only the group leader sends any.
    pub assignments: Vec<(String, Vec<u8>)>,
}

pub fn fetch(version: i16, reader: &mut KafkaReader<'_>) -> Parsed<FetchRequest> {
    let (_replica, wait_ms, bytes_min, bytes_max, _isolation) =
        (reader.i32()?, reader.i32()?, reader.i32()?, reader.i32()?, reader.i8()?);
    if version >= 7 {
        // Fetch sessions are not supported: every request lists all its partitions.
        reader.i32()?;
        reader.i32()?;
    }
    let topics = topic_partitions(reader, |reader| {
        let index = reader.i32()?;
        if version >= 9 {
            reader.i32()?; // leader epoch
        }
        let offset = reader.i64()?;
        if version >= 5 {
            reader.i64()?; // log start offset
        }
        Ok(FetchRequestPartition {
            index,
            offset,
            bytes_max: reader.i32()?,
        })
    })?;
    Ok(FetchRequest {
        wait_ms,
        bytes_min,
        bytes_max,
        topics,
    })
}

/// Returns the index and timestamp of each partition.
pub fn list_offsets(version: i16, reader: &mut KafkaReader<'_>) -> Parsed<TopicPartitions<(i32, i64)>> {
    reader.i32()?; // replica
    if version >= 2 {
        reader.i8()?; // isolation level
    }
    topic_partitions(reader, |reader| {
        let index = reader.i32()?;
        if version >= 4 {
            reader.i32()?; // leader epoch
        }
        Ok((index, reader.i64()?))
    })
}

pub fn offset_commit(version: i16, reader: &mut KafkaReader<'_>) -> Parsed<OffsetCommitRequest> {
    let group = reader.text()?;
    let identity = member_identity(reader, version >= 7)?;
    if version <= 4 {
        reader.i64()?; // retention time
    }
    let topics = topic_partitions(reader, |reader| {
        let (index, offset) = (reader.i32()?, reader.i64()?);
        if version >= 6 {
            reader.i32()?; // leader epoch
        }
        Ok((index, offset, reader.text_or_none()?.unwrap_or_default()))
    })?;
    Ok(OffsetCommitRequest {
        group,
        identity,
        topics,
    })
}

/// Returns the group and the requested partitions; `None` requests all that have an offset. Repeated topics are
/// merged, and each partition is returned once.
pub fn offset_fetch(reader: &mut KafkaReader<'_>) -> Parsed<(String, Option<TopicPartitions<i32>>)> {
    let group = reader.text()?;
    let requested = reader.list_or_none(|reader| Ok((reader.text()?, reader.list(KafkaReader::i32)?)))?;
    Ok((group, requested.map(distinct_partitions)))
}

/// Removes repeated entries and preserves the order. The response to an entry can be much larger than the entry, so
/// repetition would let a small request allocate a very large response.
pub fn distinct<T: Clone + Ord>(mut entries: Vec<T>) -> Vec<T> {
    let mut seen: BTreeSet<T> = BTreeSet::new();
    entries.retain(|entry| seen.insert(entry.clone()));
    entries
}

fn distinct_partitions(topics: TopicPartitions<i32>) -> TopicPartitions<i32> {
    let mut positions: BTreeMap<String, usize> = BTreeMap::new();
    let mut merged: TopicPartitions<i32> = Vec::new();
    for (name, partitions) in topics {
        let position = *positions.entry(name.clone()).or_insert(merged.len());
        if position == merged.len() {
            merged.push((name, partitions));
        } else {
            merged[position].1.extend(partitions);
        }
    }
    merged
        .into_iter()
        .map(|(name, partitions)| (name, distinct(partitions)))
        .collect()
}

/// Returns the key, and whether it names a group rather than a transaction.
pub fn find_coordinator(version: i16, reader: &mut KafkaReader<'_>) -> Parsed<(String, bool)> {
    Ok((reader.text()?, version == 0 || reader.i8()? == 0))
}

/// Returns the group and the request, without the client ID and host, which are not in the body.
pub fn join_group(version: i16, reader: &mut KafkaReader<'_>) -> Parsed<(String, JoinGroupRequest)> {
    let group = reader.text()?;
    let session = millis(reader)?;
    let join = JoinGroupRequest {
        session,
        rebalance: if version >= 1 { millis(reader)? } else { session },
        member: reader.text()?,
        instance: if version >= 5 { reader.text_or_none()? } else { None },
        protocol_type: reader.text()?,
        protocols: reader.list(|reader| Ok((reader.text()?, reader.bytes()?)))?,
        ..JoinGroupRequest::default()
    };
    Ok((group, join))
}

/// Returns the topics in a member's JoinGroup metadata. Every version of the consumer protocol begins with its version
/// and these topics.
pub fn subscription(reader: &mut KafkaReader<'_>) -> Parsed<Vec<String>> {
    reader.i16()?;
    reader.list(KafkaReader::text)
}

pub fn sync_group(version: i16, reader: &mut KafkaReader<'_>) -> Parsed<SyncGroupRequest> {
    Ok(SyncGroupRequest {
        group: reader.text()?,
        identity: member_identity(reader, version >= 3)?,
        assignments: reader.list(|reader| Ok((reader.text()?, reader.bytes()?)))?,
    })
}

/// Returns the group and the member.
pub fn heartbeat(version: i16, reader: &mut KafkaReader<'_>) -> Parsed<(String, MemberIdentity)> {
    Ok((reader.text()?, member_identity(reader, version >= 3)?))
}

/// Returns the group and the members. Before version 3, there is exactly one.
pub fn leave_group(version: i16, reader: &mut KafkaReader<'_>) -> Parsed<(String, Vec<LeavingMember>)> {
    let group = reader.text()?;
    let members = if version < 3 {
        vec![(reader.text()?, None)]
    } else {
        reader.list(|reader| Ok((reader.text()?, reader.text_or_none()?)))?
    };
    Ok((group, members))
}

fn topic_partitions<T>(
    reader: &mut KafkaReader<'_>,
    partition: impl Fn(&mut KafkaReader<'_>) -> Parsed<T>,
) -> Parsed<TopicPartitions<T>> {
    reader.list(|reader| Ok((reader.text()?, reader.list(&partition)?)))
}

fn member_identity(reader: &mut KafkaReader<'_>, has_instance: bool) -> Parsed<MemberIdentity> {
    Ok(MemberIdentity {
        generation: reader.i32()?,
        member: reader.text()?,
        instance: if has_instance { reader.text_or_none()? } else { None },
    })
}

fn millis(reader: &mut KafkaReader<'_>) -> Parsed<Duration> {
    Ok(Duration::from_millis(u64::try_from(reader.i32()?).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::KafkaWriter;

    #[test]
    fn offset_fetch_returns_each_partition_once() {
        let mut out = KafkaWriter::default();
        out.text("group");
        out.i32(3);
        for (name, partitions) in [("b", [2, 2, 0]), ("a", [0, 0, 0]), ("b", [0, 1, 2])] {
            out.text(name);
            out.list(partitions, KafkaWriter::i32);
        }
        let bytes = out.into_bytes();
        let (_, requested) = offset_fetch(&mut KafkaReader::new(&bytes)).unwrap();
        let expected: TopicPartitions<i32> = vec![("b".to_owned(), vec![2, 0, 1]), ("a".to_owned(), vec![0])];
        assert_eq!(requested, Some(expected));
    }

    #[test]
    fn distinct_keeps_the_first_occurrence_of_each_entry() {
        assert_eq!(distinct(vec!["b", "a", "b", "c", "a"]), vec!["b", "a", "c"]);
    }
}
