//! What there is: topics, their partitions and who leads them; the same for every tenant.

use std::collections::BTreeMap;

use actors::feed::Topic;
use actors::id::{NodeId, ShardId};

use super::brokers::{number, Broker};
use super::connection::Client;
use super::error::Code;
use super::wire::{Malformed, Reader, Writer, APIS};

/// No set of permissions was asked for.
const NOT_ASKED: i32 = i32::MIN;

/// Which requests are understood. Whoever asks in a version that is not hears the same in the oldest one.
pub fn api_versions(version: i16, code: Code) -> Writer {
    let mut out = Writer::default();
    out.i16(code as i16);
    let version = if code == Code::None { version } else { 0 };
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

pub async fn metadata(client: &Client, version: i16, reader: &mut Reader<'_>) -> Result<Writer, Malformed> {
    let asked = reader.list_or_none(Reader::text)?;
    // All topics: no list, and in the first version an empty one.
    let asked = asked.filter(|asked| version > 0 || !asked.is_empty());
    let every = || Topic::ALL.iter().map(|topic| topic.name().to_owned()).collect();
    let asked: Vec<String> = asked.unwrap_or_else(every);
    let brokers = client.shared.brokers.all(client.listener).await;
    let mut listed = client.shared.brokers.unreachable(client.listener);
    listed.extend(brokers.clone());
    let me = client.shared.backend.node();
    let shards: Vec<ShardId> = (0..client.shared.backend.shard_count()).map(ShardId).collect();
    // Whoever is not reachable lets others speak for its shards: each node can tell everything.
    let leader = |shard| number(client.shared.brokers.leader(shard, &brokers).unwrap_or(me));
    let told = Told {
        parts: shards.into_iter().map(|shard| (shard, leader(shard))).collect(),
        cluster_id: Some(client.shared.config.cluster_id.clone()),
        controller: number(me),
        brokers: listed,
    };
    let topic = |name: String| {
        let is_known = Topic::named(&name).is_some();
        let code = if is_known {
            Code::None
        } else {
            Code::UnknownTopicOrPartition
        };
        (name, code)
    };
    Ok(told.write(version, asked.into_iter().map(topic).collect()))
}

/// For whoever has not signed in.
pub fn nothing_without_a_token(version: i16, reader: &mut Reader<'_>) -> Result<Writer, Malformed> {
    let asked = reader.list(Reader::text)?;
    let refused = |name| (name, Code::TopicAuthorizationFailed);
    let told = Told {
        controller: -1,
        ..Told::default()
    };
    Ok(told.write(version, asked.into_iter().map(refused).collect()))
}

/// What somebody is told of the cluster.
#[derive(Default)]
struct Told {
    brokers: BTreeMap<NodeId, Broker>,
    cluster_id: Option<String>,
    controller: i32,
    /// The partitions of each topic that may be read, and who answers for them.
    parts: Vec<(ShardId, i32)>,
}

impl Told {
    fn write(&self, version: i16, topics: Vec<(String, Code)>) -> Writer {
        let mut out = Writer::default();
        if version >= 3 {
            out.i32(0);
        }
        out.list(&self.brokers, |out, (node, broker)| {
            out.i32(number(*node));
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
            let parts = self.parts.iter().filter(|_| code == Code::None);
            out.list(parts, |out, (shard, leader)| {
                out.i16(0);
                out.i32(i32::from(shard.0));
                out.i32(*leader);
                if version >= 7 {
                    out.i32(-1);
                }
                // Replicas, and those in sync.
                out.list([*leader], Writer::i32);
                out.list([*leader], Writer::i32);
                if version >= 5 {
                    out.list([], Writer::i32);
                }
            });
            if version >= 8 {
                out.i32(NOT_ASKED);
            }
        });
        if version >= 8 {
            out.i32(NOT_ASKED);
        }
        out
    }
}
