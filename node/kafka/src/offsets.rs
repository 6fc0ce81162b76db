//! Handles ListOffsets, OffsetCommit and OffsetFetch.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::feed::{DecodedFeedRecord, FeedTopic};
use actors::time::Timestamp;
use cluster::api::{
    FeedCursor, FeedGroup, FeedGroupKey, FeedPartition, FeedQuery, FeedStart, CURSOR_METADATA_BYTES_MAX,
};
use futures::future::join_all;
use node_auth::access::operation::Operation;

use super::connection::KafkaClient;
use super::error::KafkaErrorCode;
use super::groups::MemberIdentity;
use super::parse::{self, OffsetCommitRequest};
use super::wire::{KafkaReader, KafkaWriter, MalformedKafkaRequest};

pub const DEADLINE: Duration = Duration::from_secs(5);
/// Special timestamps of ListOffsets.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

pub async fn list(
    client: &KafkaClient,
    version: i16,
    reader: &mut KafkaReader<'_>,
) -> Result<KafkaWriter, MalformedKafkaRequest> {
    let topics = parse::list_offsets(version, reader)?;
    client.check_partition_count(topics.iter().map(|(_, partitions)| partitions.len()).sum())?;
    let mut out = KafkaWriter::default();
    if version >= 2 {
        out.i32(0);
    }
    let mut responses = Vec::new();
    for (name, partitions) in topics {
        let topic = FeedTopic::from_name(&name);
        let found = join_all(
            partitions
                .iter()
                .map(|(index, time)| offset_at(client, topic, *index, *time)),
        )
        .await;
        responses.push((
            name,
            partitions
                .into_iter()
                .map(|(index, _)| index)
                .zip(found)
                .collect::<Vec<_>>(),
        ));
    }
    out.list(responses, |out, (name, partitions)| {
        out.text(&name);
        out.list(partitions, |out, (index, (code, time, offset))| {
            if code == KafkaErrorCode::UnknownTopicOrPartition {
                client.report_unknown_partition(&name, index);
            }
            out.i32(index);
            out.i16(code as i16);
            out.i64(time);
            out.i64(offset);
            if version >= 4 {
                out.i32(-1);
            }
        });
    });
    Ok(out)
}

/// Returns the error code, timestamp and offset.
async fn offset_at(
    client: &KafkaClient,
    topic: Option<FeedTopic>,
    partition: i32,
    time: i64,
) -> (KafkaErrorCode, i64, i64) {
    let Some((shard, topic)) = client.shard(partition).zip(topic) else {
        return (KafkaErrorCode::UnknownTopicOrPartition, -1, -1);
    };
    // A lookup by time also reads the record, because the response carries its timestamp.
    let (from, bytes_max) = match time {
        LATEST => (FeedStart::End, 0),
        EARLIEST => (FeedStart::Oldest, 0),
        time => match u64::try_from(time) {
            Ok(time) => (FeedStart::Time(Timestamp(time)), 1),
            // Such as -3 (MAX_TIMESTAMP), which needs version 7 of the request.
            Err(_) => return (KafkaErrorCode::UnsupportedVersion, -1, -1),
        },
    };
    let query = FeedQuery::new(shard, client.feed(topic), from, bytes_max);
    match client.shared.backend.feed(query, 0).await {
        Ok(page) => {
            let offset = i64::try_from(page.from).unwrap_or(i64::MAX);
            match page.records().next() {
                _ if bytes_max == 0 => (KafkaErrorCode::None, -1, offset),
                // No record is at or after that time.
                None => (KafkaErrorCode::None, -1, -1),
                Some((_, record)) => {
                    let timestamp = DecodedFeedRecord::decode(topic, record).map(|record| record.at().0);
                    let timestamp = timestamp.ok().and_then(|timestamp| i64::try_from(timestamp).ok());
                    (KafkaErrorCode::None, timestamp.unwrap_or(time), offset)
                }
            }
        }
        Err(error) => (KafkaErrorCode::from_shard_error(&error), -1, -1),
    }
}

pub async fn commit(
    client: &KafkaClient,
    version: i16,
    reader: &mut KafkaReader<'_>,
) -> Result<KafkaWriter, MalformedKafkaRequest> {
    let OffsetCommitRequest {
        group,
        identity,
        topics,
    } = parse::offset_commit(version, reader)?;
    let group = client.group(group);
    let mut cursors: BTreeMap<FeedPartition, FeedCursor> = BTreeMap::new();
    let mut codes = BTreeMap::new();
    for (name, partitions) in &topics {
        for (index, offset, metadata) in partitions {
            let part = FeedTopic::from_name(name).zip(client.shard(*index));
            let code = match part {
                None => KafkaErrorCode::UnknownTopicOrPartition,
                Some(_) if metadata.len() > CURSOR_METADATA_BYTES_MAX => KafkaErrorCode::OffsetMetadataTooLarge,
                Some(part) => {
                    // Clients commit -1 to clear an offset.
                    let (next, metadata) = (u64::try_from(*offset).unwrap_or(FeedCursor::UNSET), metadata.clone());
                    cursors.insert(part, FeedCursor { next, metadata });
                    KafkaErrorCode::None
                }
            };
            codes.insert((name.clone(), *index), code);
        }
    }
    let clears_offset = cursors.values().any(|cursor| cursor.next == FeedCursor::UNSET);
    let mut code = may_commit(client, &group, &identity, clears_offset);
    if code == KafkaErrorCode::None {
        let checks = cursors.iter().map(|(part, cursor)| {
            let check = check_offset(client, &group, *part, cursor.next);
            async move { (*part, check.await) }
        });
        let checked = join_all(checks).await;
        for (part, code) in checked.into_iter().filter(|(_, code)| *code != KafkaErrorCode::None) {
            cursors.remove(&part);
            codes.insert((part.0.name().to_owned(), i32::from(part.1 .0)), code);
        }
        // The group may have rebalanced during the reads.
        code = may_commit(client, &group, &identity, clears_offset);
    }
    let code = match code {
        KafkaErrorCode::None if cursors.is_empty() => KafkaErrorCode::None,
        KafkaErrorCode::None => match client
            .shared
            .backend
            .set_group_offsets(group.clone(), Some(cursors), DEADLINE)
            .await
        {
            Ok(Ok(())) => KafkaErrorCode::None,
            Ok(Err(rejection)) => {
                tracing::warn!(reason = rejection.0, "failed to commit consumer group offsets");
                KafkaErrorCode::GroupMaxSizeReached
            }
            Err(error) => KafkaErrorCode::from_group_error(&error),
        },
        code => code,
    };
    for code in codes.values().chain([&code]) {
        client.report_group_error(&group.name, *code);
    }
    let mut out = KafkaWriter::default();
    if version >= 3 {
        out.i32(0);
    }
    out.list(topics, |out, (name, partitions)| {
        out.text(&name);
        out.list(partitions, |out, (index, ..)| {
            out.i32(index);
            let partition_code = codes
                .get(&(name.clone(), index))
                .copied()
                .unwrap_or(KafkaErrorCode::None);
            out.i16(if partition_code == KafkaErrorCode::None {
                code
            } else {
                partition_code
            } as i16);
        });
    });
    Ok(out)
}

/// A group with an offset beyond the end of a partition would skip the records up to that offset without an error.
async fn check_offset(client: &KafkaClient, group: &FeedGroupKey, part: FeedPartition, offset: u64) -> KafkaErrorCode {
    if offset == FeedCursor::UNSET {
        return KafkaErrorCode::None;
    }
    let (backend, (topic, shard)) = (&client.shared.backend, part);
    let query = FeedQuery::new(shard, client.feed(topic), FeedStart::Number(offset), 0);
    match backend.feed(query, 0).await {
        Ok(page) if offset <= page.upcoming => KafkaErrorCode::None,
        Ok(page) => {
            tracing::warn!(
                peer = %client.peer, group = ?group.name, topic = topic.name(), %shard, offset, end = page.upcoming,
                "offset commit rejected: the offset is beyond the end of the partition"
            );
            KafkaErrorCode::OffsetOutOfRange
        }
        // Clients repeat unchanged offsets in every commit, so an unavailable shard must not fail those.
        Err(_) => {
            let stored = backend.feed_group(group.clone(), DEADLINE).await.ok().flatten();
            let committed = stored.and_then(|stored| stored.cursors.get(&part).map(|cursor| cursor.next));
            if committed.is_some_and(|committed| offset <= committed) {
                KafkaErrorCode::None
            } else {
                KafkaErrorCode::CoordinatorLoadInProgress
            }
        }
    }
}

/// A member commits its own progress. A commit from outside the group, or one that clears an offset, sets offsets as
/// `holdfast group reset` does.
fn may_commit(
    client: &KafkaClient,
    group: &FeedGroupKey,
    identity: &MemberIdentity,
    clears_offset: bool,
) -> KafkaErrorCode {
    if group.is_dot_segment() {
        return KafkaErrorCode::InvalidGroupId;
    }
    let groups = &client.shared.groups;
    let is_from_member = identity.generation >= 0;
    let operation = if is_from_member && !clears_offset {
        Operation::ConsumeInGroup
    } else {
        Operation::SetOffsets
    };
    if let Err(code) = client.authorize_group(operation, group) {
        return code;
    }
    match client.reader.authorize(Operation::SetOffsets) {
        Ok(()) => groups.may_commit(group, identity),
        Err(_) => groups.may_member_commit(group, identity),
    }
}

pub async fn fetch(
    client: &KafkaClient,
    version: i16,
    reader: &mut KafkaReader<'_>,
) -> Result<KafkaWriter, MalformedKafkaRequest> {
    let (name, requested) = parse::offset_fetch(reader)?;
    let found = client.shared.backend.feed_group(client.group(name), DEADLINE).await;
    let code = found
        .as_ref()
        .map_or_else(KafkaErrorCode::from_group_error, |_| KafkaErrorCode::None);
    let group: FeedGroup = found.ok().flatten().unwrap_or_default();
    let topics = requested.unwrap_or_else(|| committed_partitions(&group));
    let mut out = KafkaWriter::default();
    if version >= 3 {
        out.i32(0);
    }
    out.list(topics, |out, (name, partitions)| {
        out.text(&name);
        out.list(partitions, |out, index| {
            let part = FeedTopic::from_name(&name).zip(client.shard(index));
            let cursor = part.and_then(|part| group.cursors.get(&part));
            out.i32(index);
            out.i64(cursor.map_or(-1, |cursor| i64::try_from(cursor.next).unwrap_or(i64::MAX)));
            if version >= 5 {
                out.i32(-1);
            }
            out.text_or_none(Some(cursor.map_or("", |cursor| &cursor.metadata)));
            // Some clients check only the per-partition error code.
            out.i16(code as i16);
        });
    });
    if version >= 2 {
        out.i16(code as i16);
    }
    Ok(out)
}

fn committed_partitions(group: &FeedGroup) -> Vec<(String, Vec<i32>)> {
    let mut topics = BTreeMap::<&str, Vec<i32>>::new();
    for (topic, shard) in group.cursors.keys() {
        topics.entry(topic.name()).or_default().push(i32::from(shard.0));
    }
    topics
        .into_iter()
        .map(|(name, partitions)| (name.to_owned(), partitions))
        .collect()
}

impl KafkaClient {
    pub fn group(&self, name: String) -> FeedGroupKey {
        FeedGroupKey {
            tenant: self.tenant,
            name,
        }
    }
}
