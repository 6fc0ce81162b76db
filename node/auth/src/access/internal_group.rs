//! Names of the consumer groups that the cluster manages. Clients cannot choose these names on any protocol.

/// The offsets of a route.
pub const ROUTE: &str = cluster::api::ROUTE_GROUP_PREFIX;
/// A persistent MQTT session, by client id.
pub const MQTT_SESSION: &str = "mqtt/";
/// A shared MQTT subscription, by its filter.
pub const MQTT_SHARE: &str = "$share/";
/// The readers of an Event Hubs consumer group.
pub const EVENT_HUB: &str = "eventhub/";
/// The AMQP feedback queue.
pub const FEEDBACK: &str = "eventhub/$feedback";

/// Whether a route, an MQTT subscription or an AMQP link owns the group of this name.
pub fn is_reserved(name: &str) -> bool {
    let prefixes = [ROUTE, MQTT_SESSION, MQTT_SHARE, EVENT_HUB];
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_internal_names_are_reserved() {
        for name in [
            "route/all",
            "mqtt/lake",
            "$share/g/devices/#",
            "eventhub/$Default",
            FEEDBACK,
        ] {
            assert!(is_reserved(name), "{name}");
        }
        for name in ["billing", "route", "routes/all", "team/route/all", "mqtt-bridge"] {
            assert!(!is_reserved(name), "{name}");
        }
    }
}
