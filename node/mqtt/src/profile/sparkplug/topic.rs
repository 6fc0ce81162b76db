//! The topics of Sparkplug B: `spBv1.0/{group}/{type}/{node}[/{device}]`, and the state of a host application.

use actors::time::Timestamp;

const NAMESPACE: &str = "spBv1.0/";
/// The host ID for a subscription that has a wildcard in its place.
const DEFAULT_HOST: &str = "holdfast";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MessageKind {
    Birth,
    Data,
    Death,
}

/// A topic that a node publishes to.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::profile) struct SparkplugTopic<'a> {
    pub(super) group: &'a str,
    /// Such as `NBIRTH`.
    pub(super) message_type: &'a str,
    pub(super) kind: MessageKind,
    pub(super) node: &'a str,
    pub(super) device: Option<&'a str>,
}

impl<'a> SparkplugTopic<'a> {
    pub(in crate::profile) fn parse(topic: &'a str) -> Option<Self> {
        let mut levels = topic.strip_prefix(NAMESPACE)?.splitn(4, '/');
        let (group, message_type, node, device) = (levels.next()?, levels.next()?, levels.next()?, levels.next());
        let kind = match (message_type, device) {
            ("NBIRTH", None) | ("DBIRTH", Some(_)) => MessageKind::Birth,
            ("NDATA", None) | ("DDATA", Some(_)) => MessageKind::Data,
            ("NDEATH", None) | ("DDEATH", Some(_)) => MessageKind::Death,
            _ => return None,
        };
        Some(Self {
            group,
            message_type,
            kind,
            node,
            device,
        })
    }
}

pub(super) fn command_topic((group, node): &(String, String), device: Option<&str>) -> String {
    match device {
        None => format!("{NAMESPACE}{group}/NCMD/{node}"),
        Some(device) => format!("{NAMESPACE}{group}/DCMD/{node}/{device}"),
    }
}

/// The topic and the payload that report the host application online, if the filter asks for its state.
pub(super) fn host_state(filter: &str, now: Timestamp) -> Option<(String, String)> {
    // Before version 3.0, the topic had no namespace.
    let (namespace, rest) = filter
        .strip_prefix(NAMESPACE)
        .map_or(("", filter), |rest| (NAMESPACE, rest));
    let host = match rest.strip_prefix("STATE/")? {
        "+" | "#" => DEFAULT_HOST,
        host if host.contains('/') => return None,
        host => host,
    };
    let payload = match namespace {
        "" => "ONLINE".to_owned(),
        _ => format!(r#"{{"online":true,"timestamp":{}}}"#, now.0),
    };
    Some((format!("{namespace}STATE/{host}"), payload))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_messages_of_nodes_and_devices_are_recognized() {
        let device = SparkplugTopic::parse("spBv1.0/Plant 1/DDATA/n/PLC 2").unwrap();
        assert_eq!(
            (device.group, device.node, device.device),
            ("Plant 1", "n", Some("PLC 2"))
        );
        for other in [
            "g/NDATA/n",
            "spBv1.0/g/NDATA/n/d",
            "spBv1.0/g/DDATA/n",
            "spBv1.0/g/NCMD/n",
            "spBv1.0/STATE/h",
        ] {
            assert_eq!(SparkplugTopic::parse(other), None, "{other}");
        }
    }

    #[test]
    fn the_host_is_online_in_both_versions() {
        let online = r#"{"online":true,"timestamp":5}"#;
        for (filter, expected) in [
            ("spBv1.0/STATE/scada", Some(("spBv1.0/STATE/scada", online))),
            ("spBv1.0/STATE/#", Some(("spBv1.0/STATE/holdfast", online))),
            ("STATE/scada", Some(("STATE/scada", "ONLINE"))),
            ("spBv1.0/STATE/NCMD/n", None),
            ("spBv1.0/#", None),
        ] {
            let expected = expected.map(|(topic, payload)| (topic.to_owned(), payload.to_owned()));
            assert_eq!(host_state(filter, Timestamp(5)), expected);
        }
    }
}
