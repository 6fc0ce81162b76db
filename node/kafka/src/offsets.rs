//! Where partitions begin and end, and how far groups have come with them.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::feed::{Record, Topic};
use actors::time::Timestamp;
use cluster::api::{FeedCursor, FeedFrom, FeedGroup, FeedGroupKey, FeedPart, FeedQuery, CURSOR_NOTE_BYTES_MAX};
use futures::future::join_all;
use node_base::access::operation::Operation;

use super::connection::Client;
use super::error::Code;
use super::groups::Claim;
use super::wire::{Malformed, Reader, Writer};

pub const DEADLINE: Duration = Duration::from_secs(5);
/// Times with a meaning of their own.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

pub async fn list(client: &Client, version: i16, reader: &mut Reader<'_>) -> Result<Writer, Malformed> {
    reader.i32()?;
    if version >= 2 {
        reader.i8()?;
    }
    let topics = reader.list(|reader| {
        let name = reader.text()?;
        let parts = reader.list(|reader| {
            let index = reader.i32()?;
            if version >= 4 {
                reader.i32()?;
            }
            Ok((index, reader.i64()?))
        })?;
        Ok((name, parts))
    })?;
    client.check_parts(topics.iter().map(|(_, parts)| parts.len()).sum())?;
    let mut out = Writer::default();
    if version >= 2 {
        out.i32(0);
    }
    let mut answers = Vec::new();
    for (name, parts) in topics {
        let topic = Topic::named(&name);
        let found = join_all(
            parts
                .iter()
                .map(|(index, time)| offset_at(client, topic, *index, *time)),
        )
        .await;
        answers.push((
            name,
            parts.into_iter().map(|(index, _)| index).zip(found).collect::<Vec<_>>(),
        ));
    }
    out.list(answers, |out, (name, parts)| {
        out.text(&name);
        out.list(parts, |out, (index, (code, time, offset))| {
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

/// Code, time and offset.
async fn offset_at(client: &Client, topic: Option<Topic>, partition: i32, time: i64) -> (Code, i64, i64) {
    let Some((shard, topic)) = client.shard(partition).zip(topic) else {
        return (Code::UnknownTopicOrPartition, -1, -1);
    };
    // Of a moment, also the record: its own time is told.
    let (from, bytes_max) = match time {
        LATEST => (FeedFrom::End, 0),
        EARLIEST => (FeedFrom::Oldest, 0),
        time => match u64::try_from(time) {
            Ok(time) => (FeedFrom::Time(Timestamp(time)), 1),
            // Such as -3 (MAX_TIMESTAMP), which needs version 7 of the request.
            Err(_) => return (Code::UnsupportedVersion, -1, -1),
        },
    };
    let query = FeedQuery {
        shard,
        feed: client.feed(topic),
        from,
        bytes_max,
        wait_ms: 0,
    };
    match client.shared.backend.feed(query, 0).await {
        Ok(page) => {
            let offset = i64::try_from(page.from).unwrap_or(i64::MAX);
            match page.records().next() {
                _ if bytes_max == 0 => (Code::None, -1, offset),
                // Nothing is as young as that.
                None => (Code::None, -1, -1),
                Some((_, record)) => {
                    let own = Record::read(topic, record).map(|record| record.at().0);
                    let own = own.ok().and_then(|own| i64::try_from(own).ok());
                    (Code::None, own.unwrap_or(time), offset)
                }
            }
        }
        Err(error) => (Code::of_shard(&error), -1, -1),
    }
}

pub async fn commit(client: &Client, version: i16, reader: &mut Reader<'_>) -> Result<Writer, Malformed> {
    let name = reader.text()?;
    let (generation, member) = (reader.i32()?, reader.text()?);
    if version <= 4 {
        reader.i64()?;
    }
    let instance = if version >= 7 { reader.text_or_none()? } else { None };
    let topics = reader.list(|reader| {
        let name = reader.text()?;
        let parts = reader.list(|reader| {
            let (index, offset) = (reader.i32()?, reader.i64()?);
            if version >= 6 {
                reader.i32()?;
            }
            Ok((index, offset, reader.text_or_none()?.unwrap_or_default()))
        })?;
        Ok((name, parts))
    })?;
    let group = client.group(name);
    let claim = Claim {
        generation,
        member,
        instance,
    };
    let mut cursors: BTreeMap<FeedPart, FeedCursor> = BTreeMap::new();
    let mut codes = BTreeMap::new();
    for (name, parts) in &topics {
        for (index, offset, note) in parts {
            let part = Topic::named(name).zip(client.shard(*index));
            let code = match part {
                None => Code::UnknownTopicOrPartition,
                Some(_) if note.len() > CURSOR_NOTE_BYTES_MAX => Code::OffsetMetadataTooLarge,
                Some(part) => {
                    // Clients commit -1 to clear an offset.
                    let (next, note) = (u64::try_from(*offset).unwrap_or(FeedCursor::UNSET), note.clone());
                    cursors.insert(part, FeedCursor { next, note });
                    Code::None
                }
            };
            codes.insert((name.clone(), *index), code);
        }
    }
    let clears_offset = cursors.values().any(|cursor| cursor.next == FeedCursor::UNSET);
    let mut code = may_commit(client, &group, &claim, clears_offset);
    if code == Code::None {
        let checks = cursors.iter().map(|(part, cursor)| {
            let check = check_offset(client, &group, *part, cursor.next);
            async move { (*part, check.await) }
        });
        let checked = join_all(checks).await;
        for (part, code) in checked.into_iter().filter(|(_, code)| *code != Code::None) {
            cursors.remove(&part);
            codes.insert((part.0.name().to_owned(), i32::from(part.1 .0)), code);
        }
        // The group may have rebalanced during the reads.
        code = may_commit(client, &group, &claim, clears_offset);
    }
    let code = match code {
        Code::None if cursors.is_empty() => Code::None,
        Code::None => match client.shared.backend.move_group(group, Some(cursors), DEADLINE).await {
            Ok(Ok(())) => Code::None,
            Ok(Err(refused)) => {
                tracing::warn!(reason = refused.0, "the place of a consumer group is not kept");
                Code::GroupMaxSizeReached
            }
            Err(error) => Code::of_group(&error),
        },
        code => code,
    };
    let mut out = Writer::default();
    if version >= 3 {
        out.i32(0);
    }
    out.list(topics, |out, (name, parts)| {
        out.text(&name);
        out.list(parts, |out, (index, ..)| {
            out.i32(index);
            let own = codes.get(&(name.clone(), index)).copied().unwrap_or(Code::None);
            out.i16(if own == Code::None { code } else { own } as i16);
        });
    });
    Ok(out)
}

/// A group with an offset beyond the end of a partition would skip the records up to that offset without an error.
async fn check_offset(client: &Client, group: &FeedGroupKey, part: FeedPart, offset: u64) -> Code {
    if offset == FeedCursor::UNSET {
        return Code::None;
    }
    let (backend, (topic, shard)) = (&client.shared.backend, part);
    let query = FeedQuery {
        shard,
        feed: client.feed(topic),
        from: FeedFrom::Number(offset),
        bytes_max: 0,
        wait_ms: 0,
    };
    match backend.feed(query, 0).await {
        Ok(page) if offset <= page.upcoming => Code::None,
        Ok(page) => {
            tracing::warn!(
                peer = %client.peer, group = ?group.name, topic = topic.name(), %shard, offset, end = page.upcoming,
                "offset commit rejected: the offset is beyond the end of the partition"
            );
            Code::OffsetOutOfRange
        }
        // Clients repeat unchanged offsets in every commit, so an unavailable shard must not fail those.
        Err(_) => {
            let stored = backend.feed_group(group.clone(), DEADLINE).await.ok().flatten();
            let committed = stored.and_then(|stored| stored.cursors.get(&part).map(|cursor| cursor.next));
            match committed.is_some_and(|committed| offset <= committed) {
                true => Code::None,
                false => Code::CoordinatorLoadInProgress,
            }
        }
    }
}

/// A member commits its own progress. A commit from outside the group, or one that clears an offset, sets offsets as
/// `holdfast group reset` does.
fn may_commit(client: &Client, group: &FeedGroupKey, claim: &Claim, clears_offset: bool) -> Code {
    if group.is_dot_segment() {
        return Code::InvalidGroupId;
    }
    let groups = &client.shared.groups;
    let is_from_member = claim.generation >= 0;
    let operation = match is_from_member && !clears_offset {
        true => Operation::ConsumeInGroup,
        false => Operation::SetOffsets,
    };
    if let Err(code) = client.authorize_group(operation, group) {
        return code;
    }
    match client.reader.authorize(Operation::SetOffsets) {
        Ok(()) => groups.may_commit(group, claim),
        Err(_) => groups.may_member_commit(group, claim),
    }
}

pub async fn fetch(client: &Client, version: i16, reader: &mut Reader<'_>) -> Result<Writer, Malformed> {
    let name = reader.text()?;
    let asked = reader.list_or_none(|reader| Ok((reader.text()?, reader.list(Reader::i32)?)))?;
    let found = client.shared.backend.feed_group(client.group(name), DEADLINE).await;
    let code = found.as_ref().map_or_else(Code::of_group, |_| Code::None);
    let group: FeedGroup = found.ok().flatten().unwrap_or_default();
    let topics = asked.unwrap_or_else(|| all_of(&group));
    let mut out = Writer::default();
    if version >= 3 {
        out.i32(0);
    }
    out.list(topics, |out, (name, parts)| {
        out.text(&name);
        out.list(parts, |out, index| {
            let part = Topic::named(&name).zip(client.shard(index));
            let cursor = part.and_then(|part| group.cursors.get(&part));
            out.i32(index);
            out.i64(cursor.map_or(-1, |cursor| i64::try_from(cursor.next).unwrap_or(i64::MAX)));
            if version >= 5 {
                out.i32(-1);
            }
            out.text_or_none(Some(cursor.map_or("", |cursor| &cursor.note)));
            // Some clients look at nothing else.
            out.i16(code as i16);
        });
    });
    if version >= 2 {
        out.i16(code as i16);
    }
    Ok(out)
}

fn all_of(group: &FeedGroup) -> Vec<(String, Vec<i32>)> {
    let mut topics = BTreeMap::<&str, Vec<i32>>::new();
    for (topic, shard) in group.cursors.keys() {
        topics.entry(topic.name()).or_default().push(i32::from(shard.0));
    }
    topics
        .into_iter()
        .map(|(name, parts)| (name.to_owned(), parts))
        .collect()
}

impl Client {
    pub fn group(&self, name: String) -> FeedGroupKey {
        FeedGroupKey {
            tenant: self.tenant,
            name,
        }
    }
}
