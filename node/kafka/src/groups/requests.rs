//! Requests about groups, and how they are answered.

use std::time::Duration;

use cluster::api::FeedGroupKey;
use node_base::access::operation::Operation;

use super::group::{Claim, Join, Joined, Standing};
use crate::brokers::number;
use crate::connection::Client;
use crate::error::Code;
use crate::offsets::DEADLINE;
use crate::wire::{Malformed, Reader, Writer};

fn millis(reader: &mut Reader<'_>) -> Result<Duration, Malformed> {
    Ok(Duration::from_millis(u64::try_from(reader.i32()?).unwrap_or(0)))
}

/// Answers of all but the first version begin so.
fn begin(version: i16, first_with: i16) -> Writer {
    let mut out = Writer::default();
    if version >= first_with {
        out.i32(0);
    }
    out
}

/// Which node coordinates a group.
pub async fn find(client: &Client, version: i16, reader: &mut Reader<'_>) -> Result<Writer, Malformed> {
    let key = client.group(reader.text()?);
    let is_group = version == 0 || reader.i8()? == 0;
    let shared = &client.shared;
    let brokers = shared.brokers.all(client.listener).await;
    let leader = shared.brokers.leader(shared.backend.shard_of_group(&key), &brokers);
    let found = leader
        .filter(|_| is_group)
        .and_then(|leader| Some((leader, brokers.get(&leader)?)));
    let mut out = begin(version, 1);
    let code = match (&found, is_group) {
        (Some(_), _) => Code::None,
        (None, true) => Code::CoordinatorNotAvailable,
        (None, false) => Code::InvalidRequest,
    };
    out.i16(code as i16);
    if version >= 1 {
        let why = (!is_group).then_some("there are no transactions here");
        out.text_or_none(why);
    }
    match found {
        Some((node, broker)) => {
            out.i32(number(node));
            out.text(&broker.host);
            out.i32(i32::from(broker.port));
        }
        None => {
            out.i32(-1);
            out.text("");
            out.i32(-1);
        }
    }
    Ok(out)
}

pub async fn join(client: &Client, version: i16, reader: &mut Reader<'_>) -> Result<Writer, Malformed> {
    let key = client.group(reader.text()?);
    let session = millis(reader)?;
    let join = Join {
        session,
        rebalance: if version >= 1 { millis(reader)? } else { session },
        member: reader.text()?,
        instance: if version >= 5 { reader.text_or_none()? } else { None },
        kind: reader.text()?,
        protocols: reader.list(|reader| Ok((reader.text()?, reader.bytes()?)))?,
        client: client.name.borrow().clone(),
        host: client.peer.ip().to_string(),
    };
    let member = join.member.clone();
    let failed = |code: Code| Joined {
        code: Some(code as i16),
        member: member.clone(),
        generation: -1,
        ..Joined::default()
    };
    let authorized = client.authorize_group(Operation::ConsumeInGroup, &key);
    let joined = match authorized.and_then(|()| client.shared.groups.join(&key, join)) {
        Ok(answer) => answer.await.unwrap_or_else(|_| failed(Code::NotCoordinator)),
        Err(code) => failed(code),
    };
    let mut out = begin(version, 2);
    out.i16(joined.code.unwrap_or(0));
    out.i32(joined.generation);
    out.text(&joined.protocol);
    out.text(&joined.leader);
    out.text(&joined.member);
    out.list(&joined.members, |out, (id, instance, metadata)| {
        out.text(id);
        if version >= 5 {
            out.text_or_none(instance.as_deref());
        }
        out.bytes(metadata);
    });
    Ok(out)
}

fn claim(reader: &mut Reader<'_>, has_instance: bool) -> Result<Claim, Malformed> {
    Ok(Claim {
        generation: reader.i32()?,
        member: reader.text()?,
        instance: if has_instance { reader.text_or_none()? } else { None },
    })
}

pub async fn sync(client: &Client, version: i16, reader: &mut Reader<'_>) -> Result<Writer, Malformed> {
    let key = client.group(reader.text()?);
    let claim = claim(reader, version >= 3)?;
    let assignments = reader.list(|reader| Ok((reader.text()?, reader.bytes()?)))?;
    let synced = match client.shared.groups.sync(&key, &claim, assignments) {
        Ok(answer) => answer.await.unwrap_or(Err(Code::NotCoordinator)),
        Err(code) => Err(code),
    };
    let mut out = begin(version, 1);
    out.i16(synced.as_ref().map_or_else(|code| *code, |_| Code::None) as i16);
    out.bytes(&synced.unwrap_or_default());
    Ok(out)
}

pub fn heartbeat(client: &Client, version: i16, reader: &mut Reader<'_>) -> Result<Writer, Malformed> {
    let key = client.group(reader.text()?);
    let claim = claim(reader, version >= 3)?;
    let mut out = begin(version, 1);
    out.i16(client.shared.groups.heartbeat(&key, &claim) as i16);
    Ok(out)
}

pub fn leave(client: &Client, version: i16, reader: &mut Reader<'_>) -> Result<Writer, Malformed> {
    let key = client.group(reader.text()?);
    let groups = &client.shared.groups;
    let mut out = begin(version, 1);
    if version < 3 {
        out.i16(groups.leave(&key, &reader.text()?, None) as i16);
        return Ok(out);
    }
    let members = reader.list(|reader| Ok((reader.text()?, reader.text_or_none()?)))?;
    out.i16(0);
    out.list(members, |out, (member, instance)| {
        let code = groups.leave(&key, &member, instance.as_deref());
        out.text(&member);
        out.text_or_none(instance.as_deref());
        out.i16(code as i16);
    });
    Ok(out)
}

pub async fn describe(client: &Client, version: i16, reader: &mut Reader<'_>) -> Result<Writer, Malformed> {
    let names = reader.list(Reader::text)?;
    let mut told = Vec::new();
    for name in names {
        let key = client.group(name);
        let standing = match client.shared.groups.standing(&key) {
            Ok(Some(standing)) => Ok(standing),
            Ok(None) => without_members(client, &key).await,
            Err(code) => Err(code),
        };
        told.push((key.name, standing));
    }
    let mut out = begin(version, 1);
    out.list(told, |out, (name, standing)| {
        let code = standing.as_ref().map_or_else(|code| *code, |_| Code::None);
        let standing = standing.unwrap_or_default();
        out.i16(code as i16);
        out.text(&name);
        [standing.state, &standing.kind, &standing.protocol]
            .into_iter()
            .for_each(|text| out.text(text));
        out.list(standing.members, |out, member| {
            out.text(&member.id);
            if version >= 4 {
                out.text_or_none(member.instance.as_deref());
            }
            out.text(&member.client);
            out.text(&member.host);
            out.bytes(&member.metadata);
            out.bytes(&member.assignment);
        });
        if version >= 3 {
            out.i32(i32::MIN);
        }
    });
    Ok(out)
}

/// It may have a place all the same.
async fn without_members(client: &Client, key: &FeedGroupKey) -> Result<Standing, Code> {
    let found = client.shared.backend.feed_group(key.clone(), DEADLINE).await;
    let found = found.map_err(|error| Code::of_group(&error))?;
    Ok(Standing {
        state: if found.is_some() { "Empty" } else { "Dead" },
        kind: if found.is_some() {
            "consumer".to_owned()
        } else {
            String::new()
        },
        ..Standing::default()
    })
}

/// Those that this node coordinates: whoever wants all asks each node.
pub async fn list(client: &Client, version: i16) -> Writer {
    let (tenant, shared) = (client.tenant, &client.shared);
    let mut groups = shared.groups.names(tenant);
    let stored = shared.backend.feed_groups(tenant, DEADLINE).await;
    let code = stored.as_ref().map_or_else(Code::of_group, |_| Code::None);
    let me = Some(shared.backend.node());
    for (key, _) in stored.unwrap_or_default() {
        let is_mine = shared.backend.leader(shared.backend.shard_of_group(&key)) == me;
        if is_mine && !groups.iter().any(|(name, _)| *name == key.name) {
            groups.push((key.name, "consumer".to_owned()));
        }
    }
    let mut out = begin(version, 1);
    out.i16(code as i16);
    out.list(groups, |out, (name, kind)| {
        out.text(&name);
        out.text(&kind);
    });
    out
}

pub async fn delete(client: &Client, _: i16, reader: &mut Reader<'_>) -> Result<Writer, Malformed> {
    let mut told = Vec::new();
    for name in reader.list(Reader::text)? {
        let key = client.group(name.clone());
        let authorized = client.authorize_group(Operation::DeleteGroup, &key);
        let code = match authorized.and_then(|()| client.shared.groups.standing(&key)) {
            Ok(Some(_)) => Code::NonEmptyGroup,
            Ok(None) => forget(client, key).await,
            Err(code) => code,
        };
        told.push((name, code));
    }
    let mut out = Writer::default();
    out.i32(0);
    out.list(told, |out, (name, code)| {
        out.text(&name);
        out.i16(code as i16);
    });
    Ok(out)
}

async fn forget(client: &Client, key: FeedGroupKey) -> Code {
    let backend = &client.shared.backend;
    match backend.feed_group(key.clone(), DEADLINE).await {
        Ok(None) => Code::GroupIdNotFound,
        Ok(Some(_)) => match backend.move_group(key, None, DEADLINE).await {
            Ok(_) => Code::None,
            Err(error) => Code::of_group(&error),
        },
        Err(error) => Code::of_group(&error),
    }
}
