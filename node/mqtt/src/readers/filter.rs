//! Parses an application's topic filters and maps them to feed partitions.

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use actors::feed::FeedTopic;
use actors::id::{DeviceId, ShardId, ShardMap};
use actors::wire::topic::{filter_matches, TOPIC_LEN_MAX};
use cluster::api::{FeedPartition, GROUP_NAME_BYTES_MAX};
use node_auth::access::internal_group::MQTT_SHARE;
use rmqtt_codec::v5::SubscribeAckReason;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscriptionFilter {
    pub text: String,
    pub at_least_once: bool,
    /// The MQTT 5 subscription identifier.
    pub id: Option<NonZeroU32>,
}

/// Returns the filter without its `$share/GROUP/` prefix and, for a shared subscription, the full text.
///
/// # Errors
/// Returns the SUBACK reason if the filter is invalid or too long.
pub fn read(input: &str) -> Result<(&str, Option<&str>), SubscribeAckReason> {
    let invalid = SubscribeAckReason::TopicFilterInvalid;
    let Some(rest) = input.strip_prefix(MQTT_SHARE) else {
        return is_valid(input).then_some((input, None)).ok_or(invalid);
    };
    let (group, filter) = rest.split_once('/').ok_or(invalid)?;
    let is_group = !group.is_empty() && !group.contains(['+', '#']);
    match is_group && is_valid(filter) {
        // The full text is the consumer group's name.
        true if input.len() > GROUP_NAME_BYTES_MAX => Err(SubscribeAckReason::ImplementationSpecificError),
        true => Ok((filter, Some(input))),
        false => Err(invalid),
    }
}

fn is_valid(filter: &str) -> bool {
    let mut levels = filter.split('/').peekable();
    let mut is_level = || {
        let level = levels.next()?;
        Some(!level.contains(['+', '#']) || level == "+" || (level == "#" && levels.peek().is_none()))
    };
    let are_levels = std::iter::from_fn(&mut is_level).all(|is| is);
    are_levels && !filter.is_empty() && filter.len() <= TOPIC_LEN_MAX && !filter.contains('\0')
}

impl SubscriptionFilter {
    pub fn matches(&self, topic: &str) -> bool {
        filter_matches(&self.text, topic)
    }

    /// Returns the partitions that can hold matching records. Only topics of the form `devices/ID[/modules/ID]/FEED/…` have any.
    pub fn partitions(&self, shards: u16, shard_of: impl Fn(DeviceId) -> ShardId) -> BTreeSet<FeedPartition> {
        let mut levels = self.text.split('/');
        let is_root = match levels.next() {
            Some("#") => return all_partitions(FeedTopic::ALL, shards),
            Some(root) => root == "devices" || root == "+",
            None => false,
        };
        let device = if is_root { levels.next() } else { None };
        let topics: Vec<FeedTopic> = match (device, levels.next()) {
            (None, _) | (Some(_), None) if device != Some("#") => Vec::new(),
            (Some("#"), _) | (_, Some("+" | "#" | "modules")) => FeedTopic::ALL.into(),
            (_, name) => name.and_then(FeedTopic::from_name).into_iter().collect(),
        };
        match device {
            Some("+" | "#") => all_partitions(topics, shards),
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

fn all_partitions(topics: impl IntoIterator<Item = FeedTopic>, shards: u16) -> BTreeSet<FeedPartition> {
    let shards = |topic| ShardMap::new(shards).shards().map(move |shard| (topic, shard));
    topics.into_iter().flat_map(shards).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_subscriptions_name_a_group_and_a_filter() {
        for (input, expected) in [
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
            assert_eq!(read(input).ok(), expected, "{input}");
        }
        assert!(read(&format!("$share/{}/#", "g".repeat(300))).is_err());
    }

    #[test]
    fn filter_selects_only_matching_partitions() {
        use FeedTopic::{Changes, Telemetry};
        let all = |topics: &[FeedTopic]| all_partitions(topics.iter().copied(), 3);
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
            let filter = SubscriptionFilter {
                text: text.into(),
                at_least_once: false,
                id: None,
            };
            assert_eq!(filter.partitions(3, |_| ShardId(2)), expected, "{text}");
        }
    }
}
