//! Installs the drill's rule on its devices, and afterwards compares the rule's alarms and actions with a backtest.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::{json, Value};

use super::receiver::{WebhookReceiver, DESTINATION};
use crate::check::{AlarmEffects, AlarmEvidence};
use crate::target_cluster::{NodeHttpClient, TargetNode};

const DEADLINE: Duration = Duration::from_secs(20);
/// A backtest may read a million messages.
const BACKTEST_DEADLINE: Duration = Duration::from_secs(70);
/// Initial number of devices per backtest; halved until the backtest returns all their alarms.
const BACKTEST_DEVICES_MAX: usize = 400;
const CHANGES_FEED: &str = "/api/v1/feeds/changes";
/// Number of ended alarms that the cluster retains per device.
const ENDED_MAX: usize = 32;
/// Stop waiting for notifications when none has arrived for this long.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_secs(70);
const POLL: Duration = Duration::from_millis(300);

pub struct DrillRuleMonitor {
    name: String,
    prefix: String,
    rule: Value,
    /// The offsets of the changes feed before the rule existed; `None` if feeds are disabled.
    feed_starts: Option<BTreeMap<u64, u64>>,
}

/// The number of raised alarms and of ended alarms, by device.
type Crossings = BTreeMap<String, (u64, u64)>;

/// Whether the rule notifies the drill's own webhook.
pub fn notifies_drill(rule: &toml::Table) -> bool {
    let rule = json!(rule);
    count(&rule["then"], is_drill_webhook) + count(&rule["after"], is_drill_webhook) > 0
}

impl DrillRuleMonitor {
    pub fn rule_name(prefix: &str) -> String {
        format!("{prefix}-watch")
    }

    /// Creates the rule for the devices whose IDs start with `prefix`. Without a receiver, the actions that notify the
    /// drill's webhook are removed.
    pub fn install(
        (http, nodes): (&NodeHttpClient, &[TargetNode]),
        rule: &toml::Table,
        prefix: &str,
        receiver: Option<&WebhookReceiver>,
    ) -> Result<Self, String> {
        let mut rule = json!(rule);
        rule["where"] = restricted_where(&rule, &format!("id LIKE '{prefix}%'"));
        for key in ["then", "after"] {
            if let Some(actions) = rule.get_mut(key).and_then(Value::as_array_mut) {
                actions.retain(|action| receiver.is_some() || !is_drill_webhook(action));
            }
        }
        let monitor = Self {
            name: Self::rule_name(prefix),
            prefix: prefix.to_owned(),
            rule,
            feed_starts: feed_ends(http, nodes).ok(),
        };
        request(http, nodes, ("PUT", &monitor.path("")), Some(&monitor.rule))?;
        // Every node must have the rule before the first message arrives.
        for node in nodes.chunks(1) {
            request(http, node, ("GET", &monitor.path("")), None)?;
        }
        Ok(monitor)
    }

    fn path(&self, rest: &str) -> String {
        format!("/api/v1/rules/{}{rest}", self.name)
    }

    /// Compares the raised alarms, notifications and patches with a backtest over the stored messages, and deletes the
    /// rule.
    pub fn finish(
        self,
        (http, nodes): (&NodeHttpClient, &[TargetNode]),
        receiver: Option<&WebhookReceiver>,
    ) -> Result<AlarmEvidence, String> {
        let compared = self.compare((http, nodes), receiver);
        request(http, nodes, ("DELETE", &self.path("")), None)?;
        compared
    }

    fn compare(
        &self,
        (http, nodes): (&NodeHttpClient, &[TargetNode]),
        receiver: Option<&WebhookReceiver>,
    ) -> Result<AlarmEvidence, String> {
        let path = format!("/api/v1/devices?where=id LIKE '{}%25'", self.prefix);
        let devices = pages(http, nodes, &path)?;
        let mut devices: Vec<&str> = devices.iter().filter_map(|device| device["id"].as_str()).collect();
        devices.sort_unstable();
        let (mut alarms, mut crossings) = (AlarmEvidence::default(), Crossings::new());
        for alarm in self.backtest(http, nodes, &devices)? {
            let Some(at) = alarm_key(&alarm) else { continue };
            let (raised_count, ended) = crossings.entry(at.0.clone()).or_default();
            *raised_count += 1;
            *ended += u64::from(!alarm["ended_at"].is_null());
            *alarms.expected.entry(at).or_default() += 1;
        }
        let mut ended: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for state in ["pending,active,acknowledged,snoozed,latched", "cleared"] {
            let path = format!("/api/v1/alarms?rule={}&state={state}", self.name);
            for (device, at) in pages(http, nodes, &path)?.iter().filter_map(alarm_key) {
                if state == "cleared" {
                    ended.entry(device.clone()).or_default().push(at.clone());
                }
                *alarms.raised.entry((device, at)).or_default() += 1;
            }
        }
        // The cluster has evicted older alarms, so do not expect them.
        ended.retain(|_, all| all.len() >= ENDED_MAX);
        let oldest = |device: &String| ended.get(device).and_then(|all| all.iter().min());
        alarms.expected.retain(|(device, at), _| Some(at) >= oldest(device));
        alarms.patches = self.patches((http, nodes), &crossings)?;
        alarms.notifications = receiver.map(|receiver| self.notifications(receiver, &crossings));
        Ok(alarms)
    }

    /// Backtests the rule on the stored messages of `devices`, which must be sorted, and returns the alarms.
    fn backtest(
        &self,
        http: &NodeHttpClient,
        nodes: &[TargetNode],
        mut devices: &[&str],
    ) -> Result<Vec<Value>, String> {
        if self.rule.get("per").is_some() {
            return Err("alarms of rules that group devices (`per`) cannot be compared".to_owned());
        }
        let (mut found, mut batch_size) = (Vec::new(), BACKTEST_DEVICES_MAX);
        while !devices.is_empty() {
            let (batch, rest) = devices.split_at(batch_size.min(devices.len()));
            let mut rule = self.rule.clone();
            rule["where"] = restricted_where(
                &rule,
                &format!("id >= '{}' AND id <= '{}'", batch[0], batch[batch.len() - 1]),
            );
            let path = self.path("/test?from=-1d&timeout_ms=60000");
            let response = request(http, nodes, ("POST", &path), Some(&rule))?;
            if response["is_complete"] == true && response["alarms"] == items(&response).len() {
                found.extend_from_slice(items(&response));
                devices = rest;
            } else if batch.len() > 1 {
                batch_size = batch.len() / 2;
            } else {
                return Err("too many messages or alarms for a complete backtest".to_owned());
            }
        }
        Ok(found)
    }

    /// Counts tag patches in the changes feed. Twin versions cannot be used, because a new device continues the versions
    /// of deleted ones. `None` if the rule does not patch tags or the feed does not cover the drill.
    fn patches(
        &self,
        (http, nodes): (&NodeHttpClient, &[TargetNode]),
        crossings: &Crossings,
    ) -> Result<Option<AlarmEffects>, String> {
        let [then, after] = ["then", "after"].map(|key| count(&self.rule[key], |it| it["twin"]["tags"].is_object()));
        let Some(starts) = self.feed_starts.as_ref().filter(|_| then + after > 0) else {
            return Ok(None);
        };
        let mut effects = AlarmEffects::new(crossings, then, after);
        for (shard, end) in feed_ends(http, nodes)? {
            let mut offset = starts.get(&shard).copied().unwrap_or(0);
            while offset < end {
                let query = offset
                    .checked_sub(1)
                    .map_or(String::new(), |last| format!("?after={last}"));
                let page = request(http, nodes, ("GET", &format!("{CHANGES_FEED}/{shard}{query}")), None)?;
                if page["oldest"].as_u64() > Some(offset) {
                    return Ok(None);
                }
                let patches = items(&page).iter().filter(|item| item["event"]["section"] == "tags");
                let devices = patches.filter_map(|item| item["event"]["device"].as_str());
                for device in devices.filter(|device| device.starts_with(&self.prefix)) {
                    *effects.observed.entry(device.to_owned()).or_default() += 1;
                }
                offset = page["next"]
                    .as_u64()
                    .filter(|last| *last >= offset)
                    .map_or(end, |last| last + 1);
            }
        }
        Ok(Some(effects))
    }

    /// Counts notifications, waiting for those still in flight.
    fn notifications(&self, receiver: &WebhookReceiver, crossings: &Crossings) -> AlarmEffects {
        let [then, after] = ["then", "after"].map(|key| count(&self.rule[key], is_drill_webhook));
        let mut effects = AlarmEffects::new(crossings, then, then + after);
        let mut last_received_at = Instant::now();
        while effects.has_missing() && last_received_at.elapsed() < NOTIFICATION_TIMEOUT {
            std::thread::sleep(POLL);
            let mut received = receiver.received();
            // In a soak test, deleting the previous round's rule ends its alarms, which sends notifications.
            received.retain(|device, _| device.starts_with(&self.prefix));
            if received != effects.observed {
                (effects.observed, last_received_at) = (received, Instant::now());
            }
        }
        effects
    }
}

/// The end offset of the changes feed, by shard.
fn feed_ends(http: &NodeHttpClient, nodes: &[TargetNode]) -> Result<BTreeMap<u64, u64>, String> {
    let feed = request(http, nodes, ("GET", CHANGES_FEED), None)?;
    let parts = feed["parts"].as_array().into_iter().flatten();
    Ok(parts
        .filter_map(|part| part["shard"].as_u64().zip(part["end"].as_u64()))
        .collect())
}

fn is_drill_webhook(action: &Value) -> bool {
    action["webhook"] == DESTINATION
}

fn count(actions: &Value, is: impl Fn(&Value) -> bool) -> u64 {
    let actions = actions.as_array().into_iter().flatten();
    actions.filter(|action| is(action)).count() as u64
}

/// The rule's `where` clause, further restricted by `condition`.
fn restricted_where(rule: &Value, condition: &str) -> Value {
    let own = rule["where"].as_str().map(|own| format!(" AND ({own})"));
    format!("{condition}{}", own.unwrap_or_default()).into()
}

/// Fetches the items of all pages of a list.
fn pages(http: &NodeHttpClient, nodes: &[TargetNode], path: &str) -> Result<Vec<Value>, String> {
    let (mut all, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = request(http, nodes, ("GET", &format!("{path}&limit=1000{cursor}")), None)?;
        all.extend_from_slice(items(&page));
        match page["next"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return Ok(all),
        }
    }
}

fn items(reply: &Value) -> &[Value] {
    reply["items"].as_array().map_or(&[][..], Vec::as_slice)
}

/// The key by which raised and backtested alarms are matched.
fn alarm_key(alarm: &Value) -> Option<(String, String)> {
    let text = |name: &str| alarm[name].as_str().map(str::to_owned);
    Some((text("device")?, text("raised_at")?))
}

/// Sends the request to the nodes in turn until one succeeds or the deadline passes.
fn request(
    http: &NodeHttpClient,
    nodes: &[TargetNode],
    (method, path): (&str, &str),
    body: Option<&Value>,
) -> Result<Value, String> {
    let deadline = Instant::now() + DEADLINE;
    let timeout = if method == "POST" { BACKTEST_DEADLINE } else { DEADLINE };
    let mut reason = "no node is available".to_owned();
    for node in nodes.iter().cycle() {
        match http.call(method, &node.http, path, body, timeout) {
            Ok(reply) => return Ok(reply),
            Err(error) => reason = error.to_string(),
        }
        if Instant::now() >= deadline {
            break;
        }
        std::thread::sleep(POLL);
    }
    Err(format!("request for the drill's rule failed: {reason}"))
}
