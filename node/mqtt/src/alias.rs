//! MQTT 5 topic aliases: a client sends a topic once and then refers to it by number.
//!
//! Aliases are per connection. `peek` detects alias 0 before decoding.

use actors::wire::topic::TOPIC_LEN_MAX;
use bytestring::ByteString;
use rmqtt_codec::types::Publish;

use super::reasons::ProtocolViolation;

/// The topics that a client has aliased. Allocates nothing until the first alias.
#[derive(Debug, Default)]
pub struct TopicAliases(Vec<Option<ByteString>>);

impl TopicAliases {
    /// Resolves the alias of `publish` to its topic and removes the alias. Up to `max` aliases are stored.
    pub fn resolve(&mut self, publish: &mut Publish, max: u16) -> Result<(), ProtocolViolation> {
        let alias = publish.properties.as_mut().and_then(|p| p.topic_alias.take());
        let Some(alias) = alias else {
            return Ok(());
        };
        if alias.get() > max {
            return Err(ProtocolViolation::TopicAlias);
        }
        let at = usize::from(alias.get() - 1);
        if publish.topic.is_empty() {
            let known = self.0.get(at).and_then(Option::as_ref);
            publish.topic = known.ok_or(ProtocolViolation::Protocol)?.clone();
            return Ok(());
        }
        if publish.topic.len() > TOPIC_LEN_MAX {
            return Err(ProtocolViolation::TopicName);
        }
        if self.0.len() <= at {
            self.0.resize(at + 1, None);
        }
        // Copies the topic, because it shares the memory of the entire packet.
        self.0[at] = Some(ByteString::from(publish.topic.to_string()));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rmqtt_codec::types::QoS;
    use rmqtt_codec::v5::PublishProperties;

    fn publish(topic: &'static str, alias: u16) -> Publish {
        Publish {
            dup: false,
            retain: false,
            qos: QoS::AtMostOnce,
            topic: topic.into(),
            packet_id: None,
            payload: bytes::Bytes::new(),
            properties: Some(PublishProperties {
                topic_alias: std::num::NonZeroU16::new(alias),
                ..PublishProperties::default()
            }),
        }
    }

    #[test]
    fn alias_resolves_to_its_latest_topic() {
        let mut aliases = TopicAliases::default();
        let mut resolve = |topic, alias| {
            let mut publish = publish(topic, alias);
            let resolved = aliases.resolve(&mut publish, 16).map(|()| publish.topic.to_string());
            assert!(resolved.is_err() || publish.properties.is_some_and(|p| p.topic_alias.is_none()));
            resolved
        };
        assert_eq!(resolve("", 3), Err(ProtocolViolation::Protocol), "no topic yet");
        assert_eq!(resolve("a", 3), Ok("a".into()));
        assert_eq!(resolve("", 3), Ok("a".into()));
        assert_eq!(resolve("", 2), Err(ProtocolViolation::Protocol));
        assert_eq!(resolve("b", 3), Ok("b".into()));
        assert_eq!(resolve("", 3), Ok("b".into()));
        assert_eq!(resolve("c", 16), Ok("c".into()));
        assert_eq!(resolve("d", 17), Err(ProtocolViolation::TopicAlias));
        assert_eq!(resolve("e", 0), Ok("e".into()));
    }

    #[test]
    fn overlong_topic_is_not_stored() {
        let mut aliases = TopicAliases::default();
        let mut long = publish("", 1);
        long.topic = "x".repeat(TOPIC_LEN_MAX + 1).into();
        assert_eq!(aliases.resolve(&mut long, 16), Err(ProtocolViolation::TopicName));
        assert!(aliases.0.is_empty());
    }
}
