//! Templates for MQTT topics and topic filters, compiled once per stream.

use crate::credentials::DeviceLogin;
use crate::scenario::ScenarioFleet;

#[derive(Clone, Debug)]
enum TopicPart {
    Text(String),
    Device,
    ClientId,
    /// With the fleet's `username`, split at each `${device}`, for devices whose credentials have none.
    Username(Option<Vec<String>>),
}

#[derive(Clone, Debug)]
pub struct TopicTemplate(Vec<TopicPart>);

/// The values that differ between the devices of a fleet.
#[derive(Clone, Copy)]
pub struct TopicInputs<'a> {
    /// The sender: the connected device, or its child.
    pub subject: &'a str,
    pub connected: &'a str,
    pub login: Option<&'a DeviceLogin>,
}

impl TopicTemplate {
    /// Unknown placeholders are kept as text.
    pub fn new(text: &str, fleet: &ScenarioFleet, stream: &str) -> Self {
        let text = text.replace("${fleet}", &fleet.name).replace("${stream}", stream);
        let split_name = |name: &str| name.split("${device}").map(str::to_owned).collect::<Vec<_>>();
        let mut pieces = text.split("${");
        let mut parts = Vec::from_iter(pieces.next().map(|first| TopicPart::Text(first.into())));
        for piece in pieces {
            let (part, rest) = match piece.split_once('}') {
                Some(("device", rest)) => (TopicPart::Device, rest),
                Some(("client_id", rest)) => (TopicPart::ClientId, rest),
                Some(("username", rest)) => (TopicPart::Username(fleet.username.as_deref().map(split_name)), rest),
                _ => (TopicPart::Text("${".into()), piece),
            };
            parts.extend([part, TopicPart::Text(rest.into())]);
        }
        Self(parts)
    }

    /// Appends the topic to `out`.
    pub fn write(&self, inputs: TopicInputs<'_>, out: &mut Vec<u8>) {
        let of_login = |field: fn(&DeviceLogin) -> &Option<String>| field(inputs.login?).as_deref();
        let client_id = || of_login(|login| &login.client_id).unwrap_or(inputs.connected);
        for part in &self.0 {
            match part {
                TopicPart::Text(text) => out.extend_from_slice(text.as_bytes()),
                TopicPart::Device => out.extend_from_slice(inputs.subject.as_bytes()),
                TopicPart::ClientId => out.extend_from_slice(client_id().as_bytes()),
                TopicPart::Username(of_fleet) => match (of_login(|login| &login.username), of_fleet) {
                    (Some(name), _) => out.extend_from_slice(name.as_bytes()),
                    (None, Some(pieces)) => {
                        for (at, piece) in pieces.iter().enumerate() {
                            out.extend_from_slice(if at > 0 { inputs.connected } else { "" }.as_bytes());
                            out.extend_from_slice(piece.as_bytes());
                        }
                    }
                    (None, None) => out.extend_from_slice(client_id().as_bytes()),
                },
            }
        }
    }

    pub fn render(&self, inputs: TopicInputs<'_>) -> String {
        let mut out = Vec::new();
        self.write(inputs, &mut out);
        String::from_utf8(out).expect("only complete strings were copied")
    }

    /// The levels of a filter that matches the topics of all devices.
    fn filter_levels(&self) -> Vec<String> {
        let texts = self.0.iter().map(|part| match part {
            TopicPart::Text(text) => text.as_str(),
            _ => "+",
        });
        let any: String = texts.collect();
        let levels = any
            .split('/')
            .map(|level| if level.contains('+') { "+" } else { level });
        levels.map(str::to_owned).collect()
    }
}

/// Returns filters that match all these topics. They do not overlap, because a broker may deliver once per filter.
pub fn covering_filters<'a>(topics: impl Iterator<Item = &'a TopicTemplate>) -> Vec<String> {
    let overlap =
        |a: &[String], b: &[String]| a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a == b || a == "+" || b == "+");
    let mut filters: Vec<Vec<String>> = Vec::new();
    for mut levels in topics.map(TopicTemplate::filter_levels) {
        while let Some(at) = filters.iter().position(|other| overlap(other, &levels)) {
            for (level, other) in levels.iter_mut().zip(filters.remove(at)) {
                if *level != other {
                    *level = "+".into();
                }
            }
        }
        filters.push(levels);
    }
    filters.iter().map(|levels| levels.join("/")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn template(text: &str) -> TopicTemplate {
        let fleet = toml::from_str("name = 'f'\nprofile = 'p'\ncount = 1\nusername = 'u-${device}'").unwrap();
        TopicTemplate::new(text, &fleet, "s")
    }

    #[test]
    fn placeholders_are_replaced() {
        let inputs = TopicInputs {
            subject: "hub-c1",
            connected: "hub",
            login: None,
        };
        let topic = template("${fleet}/${device}/${stream}/${client_id}/${username}/${other}");
        assert_eq!(topic.render(inputs), "f/hub-c1/s/hub/u-hub/${other}");
    }

    #[test]
    fn filters_cover_all_topics_once() {
        let topics = ["a/${device}/x", "b/id-${username}", "a/y/${device}", "a/${device}/x/z"].map(template);
        assert_eq!(covering_filters(topics.iter()), ["b/+", "a/+/+", "a/+/x/z"]);
    }
}
