//! Handles ApiVersions and Metadata. Topics, partitions and leaders are the same for every tenant.

use std::collections::BTreeMap;

use actors::feed::FeedTopic;
use actors::id::{NodeId, ShardId, ShardMap};
use cluster::requests::stamps::StampListeners;

use super::brokers::{self, broker_id, BrokerEndpoint};
use super::connection::KafkaClient;
use super::error::KafkaErrorCode;
use super::parse;
use super::wire::{KafkaReader, KafkaWriter, MalformedKafkaRequest, APIS};

/// The value of `authorized_operations` when it was not requested.
const OPERATIONS_OMITTED: i32 = i32::MIN;

/// Lists the supported APIs. A request in an unsupported version gets the same list in version 0.
pub fn api_versions(version: i16, code: KafkaErrorCode) -> KafkaWriter {
    let mut out = KafkaWriter::default();
    out.i16(code as i16);
    let version = if code == KafkaErrorCode::None { version } else { 0 };
    if version < 3 {
        out.list(APIS, |out, (_, key, first, last)| {
            [*key, *first, *last].into_iter().for_each(|number| out.i16(number));
        });
        if version >= 1 {
            out.i32(0);
        }
        return out;
    }
    out.varint(APIS.len() as u32 + 1);
    for (_, key, first, last) in APIS {
        [*key, *first, *last].into_iter().for_each(|number| out.i16(number));
        out.varint(0);
    }
    out.i32(0);
    out.varint(0);
    out
}

pub async fn metadata(
    client: &KafkaClient,
    version: i16,
    reader: &mut KafkaReader<'_>,
) -> Result<KafkaWriter, MalformedKafkaRequest> {
    let brokers = client.shared.brokers.all(client.listener).await;
    let mut listed = client.shared.brokers.unreachable(client.listener);
    listed.extend(brokers.clone());
    let me = client.shared.backend.node();
    let shards: Vec<ShardId> = ShardMap::new(client.shared.backend.shard_count()).shards().collect();
    // This node is listed in place of an unreachable leader, because any node can serve any partition.
    let leader = |shard| broker_id(client.shared.brokers.leader(shard, &brokers).unwrap_or(me));
    let response = KafkaClusterMetadata {
        partitions: shards.into_iter().map(|shard| (shard, leader(shard))).collect(),
        cluster_id: Some(client.shared.config.cluster_id.clone()),
        controller: broker_id(me),
        brokers: listed,
    };
    let topics = requested_topics(version, reader)?;
    for (name, _) in topics.iter().filter(|(_, code)| *code != KafkaErrorCode::None) {
        client.report_unknown_topic(name);
    }
    Ok(response.write(version, topics))
}

/// The Metadata response of a standby, which names the brokers of the active stamp. The partitions are spread over
/// them, because any node can serve any partition.
pub fn redirect_metadata(
    (active, listener): (StampListeners, &str),
    version: i16,
    reader: &mut KafkaReader<'_>,
) -> Result<Option<KafkaWriter>, MalformedKafkaRequest> {
    let brokers = brokers::brokers(active.nodes, listener);
    let Some(controller) = brokers.keys().next().copied().map(broker_id) else {
        return Ok(None);
    };
    let leaders = brokers.keys().copied().map(broker_id).cycle();
    let response = KafkaClusterMetadata {
        partitions: ShardMap::new(active.shards).shards().zip(leaders).collect(),
        cluster_id: Some(active.cluster_id),
        controller,
        brokers,
    };
    Ok(Some(response.write(version, requested_topics(version, reader)?)))
}

/// The topics that a Metadata request names, each with its error code.
fn requested_topics(
    version: i16,
    reader: &mut KafkaReader<'_>,
) -> Result<Vec<(String, KafkaErrorCode)>, MalformedKafkaRequest> {
    let requested = reader.list_or_none(KafkaReader::text)?.map(parse::distinct);
    // A null list, or an empty one in version 0, requests all topics.
    let requested = requested.filter(|requested| version > 0 || !requested.is_empty());
    let every = || FeedTopic::ALL.iter().map(|topic| topic.name().to_owned()).collect();
    let requested: Vec<String> = requested.unwrap_or_else(every);
    let topic = |name: String| {
        let is_known = FeedTopic::from_name(&name).is_some();
        let code = if is_known {
            KafkaErrorCode::None
        } else {
            KafkaErrorCode::UnknownTopicOrPartition
        };
        (name, code)
    };
    Ok(requested.into_iter().map(topic).collect())
}

/// The Metadata response for an unauthenticated client.
pub fn unauthenticated_metadata(
    version: i16,
    reader: &mut KafkaReader<'_>,
) -> Result<KafkaWriter, MalformedKafkaRequest> {
    let requested = parse::distinct(reader.list(KafkaReader::text)?);
    let unauthorized = |name| (name, KafkaErrorCode::TopicAuthorizationFailed);
    let response = KafkaClusterMetadata {
        controller: -1,
        ..KafkaClusterMetadata::default()
    };
    Ok(response.write(version, requested.into_iter().map(unauthorized).collect()))
}

/// The contents of a Metadata response.
#[derive(Default)]
struct KafkaClusterMetadata {
    brokers: BTreeMap<NodeId, BrokerEndpoint>,
    cluster_id: Option<String>,
    controller: i32,
    /// The partitions of each readable topic, with their leaders.
    partitions: Vec<(ShardId, i32)>,
}

impl KafkaClusterMetadata {
    fn write(&self, version: i16, topics: Vec<(String, KafkaErrorCode)>) -> KafkaWriter {
        let mut out = KafkaWriter::default();
        if version >= 3 {
            out.i32(0);
        }
        out.list(&self.brokers, |out, (node, broker)| {
            out.i32(broker_id(*node));
            out.text(&broker.host);
            out.i32(i32::from(broker.port));
            if version >= 1 {
                out.text_or_none(None);
            }
        });
        if version >= 2 {
            out.text_or_none(self.cluster_id.as_deref());
        }
        if version >= 1 {
            out.i32(self.controller);
        }
        out.list(topics, |out, (name, code)| {
            out.i16(code as i16);
            out.text(&name);
            if version >= 1 {
                out.flag(false);
            }
            let partitions = self.partitions.iter().filter(|_| code == KafkaErrorCode::None);
            out.list(partitions, |out, (shard, leader)| {
                out.i16(0);
                out.i32(i32::from(shard.0));
                out.i32(*leader);
                if version >= 7 {
                    out.i32(-1);
                }
                // Replicas and in-sync replicas.
                out.list([*leader], KafkaWriter::i32);
                out.list([*leader], KafkaWriter::i32);
                if version >= 5 {
                    out.list([], KafkaWriter::i32);
                }
            });
            if version >= 8 {
                out.i32(OPERATIONS_OMITTED);
            }
        });
        if version >= 8 {
            out.i32(OPERATIONS_OMITTED);
        }
        out
    }
}
