//! The topics that a Sparkplug B host application publishes to: commands, and its own state.

use actors::time::Timestamp;

const NAMESPACE: &str = "spBv1.0/";
/// The host ID for a subscription that has a wildcard in its place.
const DEFAULT_HOST: &str = "holdfast";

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
