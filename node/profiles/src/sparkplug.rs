//! The topics that Sparkplug B nodes publish to: `spBv1.0/{group}/{type}/{node}[/{device}]`.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SparkplugKind {
    Birth,
    Data,
    Death,
}

/// A topic that a node publishes to.
#[derive(Debug, PartialEq, Eq)]
pub struct SparkplugTopic<'a> {
    pub group: &'a str,
    /// Such as `NBIRTH`.
    pub message_type: &'a str,
    pub kind: SparkplugKind,
    pub node: &'a str,
    pub device: Option<&'a str>,
}

impl<'a> SparkplugTopic<'a> {
    pub fn parse(topic: &'a str) -> Option<Self> {
        let mut levels = topic.strip_prefix("spBv1.0/")?.splitn(4, '/');
        let (group, message_type, node, device) = (levels.next()?, levels.next()?, levels.next()?, levels.next());
        let kind = match (message_type, device) {
            ("NBIRTH", None) | ("DBIRTH", Some(_)) => SparkplugKind::Birth,
            ("NDATA", None) | ("DDATA", Some(_)) => SparkplugKind::Data,
            ("NDEATH", None) | ("DDEATH", Some(_)) => SparkplugKind::Death,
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
}
