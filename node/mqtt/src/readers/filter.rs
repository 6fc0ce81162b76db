//! What a back end subscribes to, and in which feeds that can be.

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use actors::feed::Topic;
use actors::id::{DeviceId, ShardId};
use actors::wire::topic::{filter_matches, TOPIC_LEN_MAX};
use cluster::api::{FeedPart, GROUP_NAME_BYTES_MAX};
use node_base::access::internal_group::MQTT_SHARE;
use rmqtt_codec::v5::SubscribeAckReason;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    pub text: String,
    pub at_least_once: bool,
    /// The client's number for it.
    pub id: Option<NonZeroU32>,
}

/// A filter without what says that it is shared, and the whole as it was given if it is.
///
/// # Errors
/// It is none; how to say so.
pub fn read(given: &str) -> Result<(&str, Option<&str>), SubscribeAckReason> {
    let invalid = SubscribeAckReason::TopicFilterInvalid;
    let Some(rest) = given.strip_prefix(MQTT_SHARE) else {
        return is_lawful(given).then_some((given, None)).ok_or(invalid);
    };
    let (group, filter) = rest.split_once('/').ok_or(invalid)?;
    let is_group = !group.is_empty() && !group.contains(['+', '#']);
    match is_group && is_lawful(filter) {
        // It is kept under this name.
        true if given.len() > GROUP_NAME_BYTES_MAX => Err(SubscribeAckReason::ImplementationSpecificError),
        true => Ok((filter, Some(given))),
        false => Err(invalid),
    }
}

fn is_lawful(filter: &str) -> bool {
    let mut levels = filter.split('/').peekable();
    let mut is_level = || {
        let level = levels.next()?;
        Some(!level.contains(['+', '#']) || level == "+" || (level == "#" && levels.peek().is_none()))
    };
    let are_levels = std::iter::from_fn(&mut is_level).all(|is| is);
    are_levels && !filter.is_empty() && filter.len() <= TOPIC_LEN_MAX && !filter.contains('\0')
}

impl Filter {
    pub fn matches(&self, topic: &str) -> bool {
        filter_matches(&self.text, topic)
    }

    /// Where there may be something for it: topics are `devices/ID/FEED/…`. None for other trees.
    pub fn parts(&self, shards: u16, shard_of: impl Fn(DeviceId) -> ShardId) -> BTreeSet<FeedPart> {
        let mut levels = self.text.split('/');
        let is_root = match levels.next() {
            Some("#") => return every(Topic::ALL, shards),
            Some(root) => root == "devices" || root == "+",
            None => false,
        };
        let device = if is_root { levels.next() } else { None };
        let topics: Vec<Topic> = match (device, levels.next()) {
            (None, _) | (Some(_), None) if device != Some("#") => Vec::new(),
            (Some("#"), _) | (_, Some("+" | "#")) => Topic::ALL.into(),
            (_, name) => name.and_then(Topic::named).into_iter().collect(),
        };
        match device {
            Some("+" | "#") => every(topics, shards),
            Some(id) => {
                let shard = DeviceId::parse(id).ok().map(shard_of);
                shard.map_or_else(BTreeSet::new, |shard| {
                    topics.into_iter().map(|topic| (topic, shard)).collect()
                })
            }
            None => BTreeSet::new(),
        }
    }
}

fn every(topics: impl IntoIterator<Item = Topic>, shards: u16) -> BTreeSet<FeedPart> {
    let shards = |topic| (0..shards).map(move |shard| (topic, ShardId(shard)));
    topics.into_iter().flat_map(shards).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_subscriptions_name_a_group_and_a_filter() {
        for (given, expected) in [
            ("devices/+/telemetry/#", Some(("devices/+/telemetry/#", None))),
            ("$share/g/devices/#", Some(("devices/#", Some("$share/g/devices/#")))),
            ("$share/g", None),
            ("$share//devices/#", None),
            ("$share/g/", None),
            ("$share/+/devices/#", None),
            ("devices/#/x", None),
            ("devices/a+/x", None),
            ("", None),
        ] {
            assert_eq!(read(given).ok(), expected, "{given}");
        }
        assert!(read(&format!("$share/{}/#", "g".repeat(300))).is_err());
    }

    #[test]
    fn only_feeds_that_can_hold_something_are_read() {
        use Topic::{Changes, Telemetry};
        let all = |topics: &[Topic]| every(topics.iter().copied(), 3);
        for (text, expected) in [
            ("#", all(&[Telemetry, Changes])),
            ("+/+/telemetry", all(&[Telemetry])),
            ("devices/#", all(&[Telemetry, Changes])),
            ("devices/+/telemetry/#", all(&[Telemetry])),
            ("devices/+/+", all(&[Telemetry, Changes])),
            ("devices/+/changes/twin", all(&[Changes])),
            ("devices/lamp/telemetry", [(Telemetry, ShardId(2))].into()),
            (
                "devices/lamp/#",
                [(Telemetry, ShardId(2)), (Changes, ShardId(2))].into(),
            ),
            ("devices/lamp", BTreeSet::new()),
            ("devices/+", BTreeSet::new()),
            ("devices/+/twin/#", BTreeSet::new()),
            ("homeassistant/#", BTreeSet::new()),
        ] {
            let filter = Filter {
                text: text.into(),
                at_least_once: false,
                id: None,
            };
            assert_eq!(filter.parts(3, |_| ShardId(2)), expected, "{text}");
        }
    }
}
