//! What the addresses of links mean, as Azure's SDKs write them.

use actors::feed::FeedTopic;
use percent_encoding::percent_decode_str;

/// Where a link leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AmqpAddress {
    /// Takes tokens, and answers.
    Cbs,
    /// Says what hubs and partitions there are.
    Management,
    /// A partition, as a consumer group reads it.
    Partition {
        topic: FeedTopic,
        group: String,
        partition: u16,
    },
    /// A feed as a whole, to which programs of Azure's would write.
    Hub(FeedTopic),
    /// The endpoint of an IoT Hub, which sends clients on to its event hub.
    BuiltIn,
    /// Messages to any device.
    ToDevices,
    /// What became of them.
    Feedback,
    Device(String, AmqpDeviceEndpoint),
}

/// What one device sends or gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AmqpDeviceEndpoint {
    Telemetry,
    Messages,
    Twin,
    Methods,
}

/// `Err`: there is no such thing, and why.
pub fn parse(text: &str) -> Result<AmqpAddress, String> {
    let path = match text.split_once("://") {
        // Some write whole URLs.
        Some((_, rest)) => rest.split_once('/').map_or("", |(_, path)| path),
        None => text,
    };
    let path = path.split('?').next().unwrap_or_default().trim_matches('/');
    let segments: Vec<String> = path
        .split('/')
        .map(|segment| percent_decode_str(segment).decode_utf8_lossy().into_owned())
        .collect();
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
    let lower: Vec<String> = segments.iter().map(|segment| segment.to_ascii_lowercase()).collect();
    let lower: Vec<&str> = lower.iter().map(String::as_str).collect();
    let device = |id: &str, endpoint| Ok(AmqpAddress::Device(id.to_owned(), endpoint));
    match (&lower[..], &segments[..]) {
        (["$cbs"], _) => Ok(AmqpAddress::Cbs),
        (["$management"] | [_, "$management"], _) => Ok(AmqpAddress::Management),
        (["messages", "events", ..], _) => Ok(AmqpAddress::BuiltIn),
        (["messages", "devicebound"], _) => Ok(AmqpAddress::ToDevices),
        (["messages", "servicebound", "feedback"], _) => Ok(AmqpAddress::Feedback),
        (["messages", "servicebound", "filenotifications"], _) => Err("devices upload no files here".into()),
        (["devices", _, "messages", "events"], [_, id, ..]) => device(id, AmqpDeviceEndpoint::Telemetry),
        (["devices", _, "messages", "devicebound"], [_, id, ..]) => device(id, AmqpDeviceEndpoint::Messages),
        (["devices", _, "twin"], [_, id, ..]) => device(id, AmqpDeviceEndpoint::Twin),
        (["devices", _, "methods", "devicebound"], [_, id, ..]) => device(id, AmqpDeviceEndpoint::Methods),
        (["devices", _, "modules", ..], _) => Err("devices have no modules here".into()),
        ([hub, "consumergroups", _, "partitions", partition], [_, _, group, ..]) => Ok(AmqpAddress::Partition {
            topic: topic(hub)?,
            group: (*group).to_owned(),
            partition: partition.parse().map_err(|_| format!("{partition} is no partition"))?,
        }),
        ([hub] | [hub, "partitions", _], _) => Ok(AmqpAddress::Hub(topic(hub)?)),
        _ => Err(format!("there is no {path:?}")),
    }
}

fn topic(name: &str) -> Result<FeedTopic, String> {
    let names = FeedTopic::ALL.map(FeedTopic::name).join(" and ");
    FeedTopic::from_name(name).ok_or_else(|| format!("there is no event hub {name:?}; there are {names}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sdk_addresses_are_parsed() {
        let partition = |topic, group: &str, partition| {
            Ok(AmqpAddress::Partition {
                topic,
                group: group.into(),
                partition,
            })
        };
        let device = |id: &str, endpoint| Ok(AmqpAddress::Device(id.into(), endpoint));
        for (text, expected) in [
            ("$cbs", Ok(AmqpAddress::Cbs)),
            ("$management", Ok(AmqpAddress::Management)),
            (
                "amqps://hub.test/telemetry/ConsumerGroups/$Default/Partitions/3",
                partition(FeedTopic::Telemetry, "$Default", 3),
            ),
            (
                "changes/ConsumerGroups/a%20b/Partitions/0",
                partition(FeedTopic::Changes, "a b", 0),
            ),
            ("amqps://hub.test/telemetry", Ok(AmqpAddress::Hub(FeedTopic::Telemetry))),
            ("amqps://hub.test/messages/events/$management", Ok(AmqpAddress::BuiltIn)),
            ("/messages/devicebound", Ok(AmqpAddress::ToDevices)),
            ("amqps://hub.test/messages/devicebound", Ok(AmqpAddress::ToDevices)),
            ("/messages/serviceBound/feedback", Ok(AmqpAddress::Feedback)),
            (
                "/devices/Lamp/messages/events",
                device("Lamp", AmqpDeviceEndpoint::Telemetry),
            ),
            (
                "/devices/a%3Ab/messages/devicebound",
                device("a:b", AmqpDeviceEndpoint::Messages),
            ),
            ("/devices/lamp/twin", device("lamp", AmqpDeviceEndpoint::Twin)),
            (
                "/devices/lamp/methods/devicebound",
                device("lamp", AmqpDeviceEndpoint::Methods),
            ),
        ] {
            assert_eq!(parse(text), expected, "{text}");
        }
        for text in [
            "",
            "orders",
            "orders/ConsumerGroups/g/Partitions/0",
            "/devices/lamp/modules/m/twin",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
