//! Parses link addresses in the forms that Azure's SDKs use.

use actors::feed::FeedTopic;
use percent_encoding::percent_decode_str;

/// The node that a link attaches to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AmqpAddress {
    /// Claims-based security: accepts tokens.
    Cbs,
    /// Describes event hubs and partitions.
    Management,
    /// A partition, read through a consumer group.
    Partition {
        topic: FeedTopic,
        group: String,
        partition: u16,
    },
    /// An entire feed, which Event Hubs producers would write to.
    Hub(FeedTopic),
    /// The built-in endpoint of an IoT Hub, which redirects clients to its event hub.
    BuiltIn,
    /// Cloud-to-device messages for any device.
    ToDevices,
    /// Delivery feedback for cloud-to-device messages.
    Feedback,
    Device(String, AmqpDeviceEndpoint),
}

/// One of a device's endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AmqpDeviceEndpoint {
    Telemetry,
    Messages,
    Twin,
    Methods,
}

/// Fails with the reason if the address does not exist.
pub fn parse(text: &str) -> Result<AmqpAddress, String> {
    let path = match text.split_once("://") {
        // Some clients send a full URL.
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
        (["messages", "servicebound", "filenotifications"], _) => Err("file uploads are not supported".into()),
        (["devices", _, "messages", "events"], [_, id, ..]) => device(id, AmqpDeviceEndpoint::Telemetry),
        (["devices", _, "messages", "devicebound"], [_, id, ..]) => device(id, AmqpDeviceEndpoint::Messages),
        (["devices", _, "twin"], [_, id, ..]) => device(id, AmqpDeviceEndpoint::Twin),
        (["devices", _, "methods", "devicebound"], [_, id, ..]) => device(id, AmqpDeviceEndpoint::Methods),
        (["devices", _, "modules", ..], _) => Err("modules are not supported over AMQP; use MQTT".into()),
        ([hub, "consumergroups", _, "partitions", partition], [_, _, group, ..]) => Ok(AmqpAddress::Partition {
            topic: topic(hub)?,
            group: (*group).to_owned(),
            partition: partition
                .parse()
                .map_err(|_| format!("{partition} is not a valid partition"))?,
        }),
        ([hub] | [hub, "partitions", _], _) => Ok(AmqpAddress::Hub(topic(hub)?)),
        _ => Err(format!("unknown address {path:?}")),
    }
}

fn topic(name: &str) -> Result<FeedTopic, String> {
    let names = FeedTopic::ALL.map(FeedTopic::name).join(" and ");
    FeedTopic::from_name(name).ok_or_else(|| format!("unknown event hub {name:?}; the event hubs are {names}"))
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
