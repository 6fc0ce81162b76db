//! DescribeConfigs: the retention of the topics, under Kafka's names. Clients cannot change it.

use actors::feed::FeedTopic;
use cluster::config::FeedLimits;

use super::error::KafkaErrorCode;
use super::parse;
use super::wire::{KafkaReader, KafkaWriter, MalformedKafkaRequest};

const RESOURCE_TOPIC: i8 = 2;
const SOURCE_STATIC_BROKER_CONFIG: i8 = 4;
const TYPE_LONG: i8 = 5;
const TYPE_LIST: i8 = 7;

pub fn describe(
    retention: FeedLimits,
    version: i16,
    reader: &mut KafkaReader<'_>,
) -> Result<KafkaWriter, MalformedKafkaRequest> {
    let resources =
        reader.list(|reader| Ok((reader.i8()?, reader.text()?, reader.list_or_none(KafkaReader::text)?)))?;
    let topic_configs = [
        ("cleanup.policy", "delete".to_owned(), TYPE_LIST),
        ("retention.bytes", retention.bytes.to_string(), TYPE_LONG),
        ("retention.ms", retention.age.as_millis().to_string(), TYPE_LONG),
    ];
    let mut out = KafkaWriter::default();
    out.i32(0);
    out.list(parse::distinct(resources), |out, (kind, name, keys)| {
        let (code, message, configs) = match (kind, FeedTopic::from_name(&name)) {
            (RESOURCE_TOPIC, Some(_)) => (KafkaErrorCode::None, None, &topic_configs[..]),
            (RESOURCE_TOPIC, None) => (KafkaErrorCode::UnknownTopicOrPartition, Some("no such topic"), &[][..]),
            _ => (KafkaErrorCode::None, None, &[][..]),
        };
        out.i16(code as i16);
        out.text_or_none(message);
        out.i8(kind);
        out.text(&name);
        let keys = keys.unwrap_or_default();
        let wanted = configs
            .iter()
            .filter(|(key, ..)| keys.is_empty() || keys.iter().any(|wanted| wanted == key));
        out.list(wanted, |out, (key, value, config_type)| {
            let (is_read_only, is_default, is_sensitive) = (true, false, false);
            out.text(key);
            out.text(value);
            out.flag(is_read_only);
            match version {
                0 => out.flag(is_default),
                _ => out.i8(SOURCE_STATIC_BROKER_CONFIG),
            }
            out.flag(is_sensitive);
            if version >= 1 {
                // No synonyms.
                out.i32(0);
            }
            if version >= 3 {
                out.i8(*config_type);
                out.text_or_none(None);
            }
        });
    });
    Ok(out)
}
