//! Derives from the topics and filters of a scenario how many subscribed devices must receive each message.

use std::collections::BTreeMap;

use actor_types::wire::topic::filter_matches;

use super::topic::{TopicInputs, TopicTemplate};
use super::{names, LoadPlan};
use crate::scenario::TargetKind;

/// One entry of a fleet's `subscribe`, as each of its devices sends it.
#[derive(Default)]
struct FleetSubscription {
    is_shared: bool,
    /// Number of devices by filter. All filters have their wildcards at the same levels.
    devices: BTreeMap<String, u32>,
}

impl FleetSubscription {
    fn receivers(&self, topic: &str) -> u32 {
        let Some(example) = self.devices.keys().next() else {
            return 0;
        };
        let mut levels = topic.split('/');
        let masked = example.split('/').map(|level| match (level, levels.next()) {
            ("+" | "#", _) => level,
            (_, of_topic) => of_topic.unwrap_or_default(),
        });
        let filter = Vec::from_iter(masked).join("/");
        let devices = self.devices.get(&filter).filter(|_| filter_matches(&filter, topic));
        devices.copied().unwrap_or(0)
    }
}

impl LoadPlan {
    /// For each fleet, the lowest number of deliveries that any of its messages causes on a broker. Only subscribers
    /// that stay connected count. Empty if there are none.
    pub fn fan_out(&self) -> Vec<u32> {
        let scenario = &self.loaded.scenario;
        let fleets = 0..scenario.fleet.len();
        let subscribers: Vec<_> = fleets.clone().map(|at| self.subscriptions(at)).collect();
        if scenario.target.kind != TargetKind::Mqtt || subscribers.iter().all(Vec::is_empty) {
            return Vec::new();
        }
        let deliveries = |topic: &str| {
            // A broker may deliver once for several filters of a device, and several fleets may share a group.
            let of_fleet = |all: &Vec<FleetSubscription>| {
                let own = all.iter().filter(|it| !it.is_shared);
                own.map(|it| it.receivers(topic)).max().unwrap_or(0)
            };
            let mut shared = subscribers.iter().flatten().filter(|it| it.is_shared);
            subscribers.iter().map(of_fleet).sum::<u32>() + u32::from(shared.any(|it| it.receivers(topic) > 0))
        };
        let lowest = |at| {
            let mut lowest: Option<u32> = None;
            self.visit_topics(at, |_, topic| {
                lowest = Some(deliveries(topic).min(lowest.unwrap_or(u32::MAX)));
            });
            lowest.unwrap_or(0)
        };
        fleets.map(lowest).collect()
    }

    fn subscriptions(&self, at: usize) -> Vec<FleetSubscription> {
        let (fleet, profile) = (&self.loaded.scenario.fleet[at], self.loaded.profile(at));
        if fleet.joins.or(fleet.leaves).is_some() || profile.connectivity.is_some() || profile.misbehave.is_some() {
            return Vec::new();
        }
        let credentials = self.loaded.credentials.get(&at);
        let prepare = |text: &String| {
            let (template, mut subscription) = (TopicTemplate::new(text, fleet, ""), FleetSubscription::default());
            for index in 0..fleet.count {
                let id = names::device(fleet, fleet.first.saturating_add(index));
                let login = credentials.and_then(|all| all.login(&id, index));
                let filter = template.render(TopicInputs {
                    subject: &id,
                    connected: &id,
                    login: login.as_ref(),
                });
                let shared = filter.strip_prefix("$share/").and_then(|rest| rest.split_once('/'));
                subscription.is_shared = shared.is_some();
                let filter = shared.map_or(filter.as_str(), |(_, filter)| filter);
                *subscription.devices.entry(filter.to_owned()).or_default() += 1;
            }
            subscription
        };
        fleet.subscribe.iter().map(prepare).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row has the keys of a fleet of three publishers and of five other devices, and the deliveries per message.
    #[test]
    fn deliveries_follow_from_topics_and_filters() {
        for (publishers, others, expected) in [
            ("", "", None),
            ("", "subscribe = ['a/+/up', '#']", Some(5)),
            ("", "subscribe = ['a/+', 'a/+/up/x', 'a/${device}/up']", Some(0)),
            ("subscribe = ['a/${device}/#']", "subscribe = ['a/#']", Some(6)),
            ("subscribe = ['$share/g/#']", "subscribe = ['$share/g/#']", Some(1)),
            ("subscribe = ['#']", "subscribe = ['#']\nleaves = '1s'", Some(3)),
        ] {
            let text = format!(
                "name = 't'\ntarget.kind = 'mqtt'\nphase = [{{ kind = 'steady', for = '9s' }}]\n\
                 [[fleet]]\nname = 'p'\nprofile = 'constant'\ncount = 3\ntopic = 'a/${{device}}/up'\n{publishers}\n\
                 [[fleet]]\nname = 's'\nprofile = 'idle'\ncount = 5\n{others}"
            );
            let plan = LoadPlan::new(crate::scenario::parse("t.toml".as_ref(), text).unwrap().into());
            assert_eq!(plan.fan_out().first().copied(), expected, "{publishers} {others}");
        }
    }
}
