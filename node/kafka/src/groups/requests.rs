//! Handles consumer group requests and encodes their responses.

use cluster::api::FeedGroupKey;
use node_auth::access::operation::Operation;

use super::group::{JoinGroupRequest, JoinGroupResponse, KafkaGroupDescription};
use crate::brokers::broker_id;
use crate::connection::KafkaClient;
use crate::error::KafkaErrorCode;
use crate::offsets::DEADLINE;
use crate::parse;
use crate::wire::{KafkaReader, KafkaWriter, MalformedKafkaRequest};

/// Starts a response, with the throttle time from version `throttle_since` on.
fn start_response(version: i16, throttle_since: i16) -> KafkaWriter {
    let mut out = KafkaWriter::default();
    if version >= throttle_since {
        out.i32(0);
    }
    out
}

/// Handles FindCoordinator.
pub async fn find(
    client: &KafkaClient,
    version: i16,
    reader: &mut KafkaReader<'_>,
) -> Result<KafkaWriter, MalformedKafkaRequest> {
    let (name, is_group) = parse::find_coordinator(version, reader)?;
    let key = client.group(name);
    let shared = &client.shared;
    let brokers = shared.brokers.all(client.listener).await;
    let leader = shared.brokers.leader(shared.backend.shard_of_group(&key), &brokers);
    let found = leader
        .filter(|_| is_group)
        .and_then(|leader| Some((leader, brokers.get(&leader)?)));
    let mut out = start_response(version, 1);
    let code = match (&found, is_group) {
        (Some(_), _) => KafkaErrorCode::None,
        (None, true) => KafkaErrorCode::CoordinatorNotAvailable,
        (None, false) => KafkaErrorCode::InvalidRequest,
    };
    out.i16(code as i16);
    if version >= 1 {
        let reason = (!is_group).then_some("transactions are not supported");
        out.text_or_none(reason);
    }
    match found {
        Some((node, broker)) => {
            out.i32(broker_id(node));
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

pub async fn join(
    client: &KafkaClient,
    version: i16,
    reader: &mut KafkaReader<'_>,
) -> Result<KafkaWriter, MalformedKafkaRequest> {
    let (name, join) = parse::join_group(version, reader)?;
    let key = client.group(name);
    let join = JoinGroupRequest {
        client: client.name.borrow().clone(),
        host: client.peer.ip().to_string(),
        ..join
    };
    let member = join.member.clone();
    let failed = |code: KafkaErrorCode| JoinGroupResponse {
        code: Some(code as i16),
        member: member.clone(),
        generation: -1,
        ..JoinGroupResponse::default()
    };
    let authorized = client.authorize_group(Operation::ConsumeInGroup, &key);
    let joined = match authorized.and_then(|()| client.shared.groups.join(&key, join)) {
        Ok(response) => response
            .await
            .unwrap_or_else(|_| failed(KafkaErrorCode::NotCoordinator)),
        Err(code) => {
            client.report_group_error(&key.name, code);
            failed(code)
        }
    };
    let mut out = start_response(version, 2);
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

pub async fn sync(
    client: &KafkaClient,
    version: i16,
    reader: &mut KafkaReader<'_>,
) -> Result<KafkaWriter, MalformedKafkaRequest> {
    let request = parse::sync_group(version, reader)?;
    let key = client.group(request.group);
    let synced = match client.shared.groups.sync(&key, &request.identity, request.assignments) {
        Ok(response) => response.await.unwrap_or(Err(KafkaErrorCode::NotCoordinator)),
        Err(code) => Err(code),
    };
    let mut out = start_response(version, 1);
    out.i16(synced.as_ref().map_or_else(|code| *code, |_| KafkaErrorCode::None) as i16);
    out.bytes(&synced.unwrap_or_default());
    Ok(out)
}

pub fn heartbeat(
    client: &KafkaClient,
    version: i16,
    reader: &mut KafkaReader<'_>,
) -> Result<KafkaWriter, MalformedKafkaRequest> {
    let (name, claim) = parse::heartbeat(version, reader)?;
    let key = client.group(name);
    let mut out = start_response(version, 1);
    out.i16(client.shared.groups.heartbeat(&key, &claim) as i16);
    Ok(out)
}

pub fn leave(
    client: &KafkaClient,
    version: i16,
    reader: &mut KafkaReader<'_>,
) -> Result<KafkaWriter, MalformedKafkaRequest> {
    let (name, members) = parse::leave_group(version, reader)?;
    let key = client.group(name);
    let groups = &client.shared.groups;
    let mut out = start_response(version, 1);
    if version < 3 {
        for (member, _) in members {
            out.i16(groups.leave(&key, &member, None) as i16);
        }
        return Ok(out);
    }
    out.i16(0);
    out.list(members, |out, (member, instance)| {
        let code = groups.leave(&key, &member, instance.as_deref());
        out.text(&member);
        out.text_or_none(instance.as_deref());
        out.i16(code as i16);
    });
    Ok(out)
}

pub async fn describe(
    client: &KafkaClient,
    version: i16,
    reader: &mut KafkaReader<'_>,
) -> Result<KafkaWriter, MalformedKafkaRequest> {
    let names = parse::distinct(reader.list(KafkaReader::text)?);
    let mut results = Vec::new();
    for name in names {
        let key = client.group(name);
        let description = match client.shared.groups.describe_group(&key) {
            Ok(Some(description)) => Ok(description),
            Ok(None) => describe_empty(client, &key).await,
            Err(code) => Err(code),
        };
        results.push((key.name, description));
    }
    let mut out = start_response(version, 1);
    out.list(results, |out, (name, description)| {
        let code = description.as_ref().map_or_else(|code| *code, |_| KafkaErrorCode::None);
        let description = description.unwrap_or_default();
        out.i16(code as i16);
        out.text(&name);
        [description.state, &description.protocol_type, &description.protocol]
            .into_iter()
            .for_each(|text| out.text(text));
        out.list(description.members, |out, member| {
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

/// A group without members may still have committed offsets.
async fn describe_empty(client: &KafkaClient, key: &FeedGroupKey) -> Result<KafkaGroupDescription, KafkaErrorCode> {
    let found = client.shared.backend.feed_group(key.clone(), DEADLINE).await;
    let found = found.map_err(|error| KafkaErrorCode::from_group_error(&error))?;
    Ok(KafkaGroupDescription {
        state: if found.is_some() { "Empty" } else { "Dead" },
        protocol_type: if found.is_some() {
            "consumer".to_owned()
        } else {
            String::new()
        },
        ..KafkaGroupDescription::default()
    })
}

/// Lists the groups that this node coordinates. Clients query every node for the complete list.
pub async fn list(client: &KafkaClient, version: i16) -> KafkaWriter {
    let (tenant, shared) = (client.tenant, &client.shared);
    let mut groups = shared.groups.names(tenant);
    let stored = shared.backend.feed_groups(tenant, DEADLINE).await;
    let code = stored
        .as_ref()
        .map_or_else(KafkaErrorCode::from_group_error, |_| KafkaErrorCode::None);
    let me = Some(shared.backend.node());
    for (key, _) in stored.unwrap_or_default() {
        let is_coordinator = shared.backend.leader(shared.backend.shard_of_group(&key)) == me;
        if is_coordinator && !groups.iter().any(|(name, _)| *name == key.name) {
            groups.push((key.name, "consumer".to_owned()));
        }
    }
    let mut out = start_response(version, 1);
    out.i16(code as i16);
    out.list(groups, |out, (name, kind)| {
        out.text(&name);
        out.text(&kind);
    });
    out
}

pub async fn delete(
    client: &KafkaClient,
    _: i16,
    reader: &mut KafkaReader<'_>,
) -> Result<KafkaWriter, MalformedKafkaRequest> {
    let mut results = Vec::new();
    for name in parse::distinct(reader.list(KafkaReader::text)?) {
        let key = client.group(name.clone());
        let authorized = client.authorize_group(Operation::DeleteGroup, &key);
        let code = match authorized.and_then(|()| client.shared.groups.describe_group(&key)) {
            Ok(Some(_)) => KafkaErrorCode::NonEmptyGroup,
            Ok(None) => delete_offsets(client, key).await,
            Err(code) => code,
        };
        results.push((name, code));
    }
    let mut out = KafkaWriter::default();
    out.i32(0);
    out.list(results, |out, (name, code)| {
        out.text(&name);
        out.i16(code as i16);
    });
    Ok(out)
}

async fn delete_offsets(client: &KafkaClient, key: FeedGroupKey) -> KafkaErrorCode {
    let backend = &client.shared.backend;
    match backend.feed_group(key.clone(), DEADLINE).await {
        Ok(None) => KafkaErrorCode::GroupIdNotFound,
        Ok(Some(_)) => match backend.set_group_offsets(key, None, DEADLINE).await {
            Ok(_) => KafkaErrorCode::None,
            Err(error) => KafkaErrorCode::from_group_error(&error),
        },
        Err(error) => KafkaErrorCode::from_group_error(&error),
    }
}
