//! Installs the drill's rule on its devices, and afterwards compares the rule's alarms and actions with a backtest.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::{json, Value};
use simulator::drive::ingest::escape;

use super::devices::{quoted, DrillDevices, TenantDevices};
use super::receiver::{WebhookReceiver, DESTINATION};
use crate::check::{AlarmEffects, AlarmEvidence};
use crate::target_cluster::{NodeHttpClient, TargetCluster, TargetNode};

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
/// Maximum number of other devices that the rule excludes by name. The cluster limits the size of a condition.
const EXCLUDED_MAX: usize = 100;

/// The drill's rule in each tenant of its devices.
pub struct DrillRuleMonitor(Vec<TenantRule>);

struct TenantRule {
    name: String,
    http: NodeHttpClient,
    devices: TenantDevices,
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

    /// Creates the rule for the drill's devices. Without a receiver, the actions that notify the drill's webhook are
    /// removed.
    pub fn install(
        site: &TargetCluster,
        (name, rule): (&str, &toml::Table),
        devices: &DrillDevices,
        receiver: Option<&WebhookReceiver>,
    ) -> Result<Self, String> {
        let install = |devices| TenantRule::install(site, (name, rule), devices, receiver);
        devices.tenants.iter().map(install).collect::<Result<_, _>>().map(Self)
    }

    /// Compares the raised alarms, notifications and patches with a backtest over the stored messages, and deletes the
    /// rule. Devices of different tenants that have the same ID are counted together.
    pub fn finish(self, nodes: &[TargetNode], receiver: Option<&WebhookReceiver>) -> Result<AlarmEvidence, String> {
        let compared = self.compare(nodes, receiver);
        for rule in &self.0 {
            request(&rule.http, nodes, ("DELETE", &rule.path("")), None)?;
        }
        compared
    }

    fn compare(&self, nodes: &[TargetNode], receiver: Option<&WebhookReceiver>) -> Result<AlarmEvidence, String> {
        let (mut alarms, mut crossings) = (AlarmEvidence::default(), Crossings::new());
        let mut patches = Some(BTreeMap::new());
        for rule in &self.0 {
            rule.add_alarms(nodes, &mut alarms, &mut crossings)?;
            patches = patches
                .map(|counts| rule.add_patches(nodes, counts))
                .transpose()?
                .flatten();
        }
        if let Some(first) = self.0.first() {
            let [then, after] = first.action_counts(is_tag_patch);
            alarms.patches = patches.filter(|_| then + after > 0).map(|observed| AlarmEffects {
                observed,
                ..AlarmEffects::new(&crossings, then, after)
            });
            let [then, after] = first.action_counts(is_drill_webhook);
            let expected = AlarmEffects::new(&crossings, then, then + after);
            alarms.notifications = receiver.map(|receiver| self.notifications(receiver, expected));
        }
        Ok(alarms)
    }

    /// Counts notifications, waiting for those still in flight.
    fn notifications(&self, receiver: &WebhookReceiver, mut effects: AlarmEffects) -> AlarmEffects {
        let mut last_received_at = Instant::now();
        while effects.has_missing() && last_received_at.elapsed() < NOTIFICATION_TIMEOUT {
            std::thread::sleep(POLL);
            let mut received = receiver.received();
            // In a soak test, deleting the previous round's rule ends its alarms, which sends notifications.
            received.retain(|device, _| self.0.iter().any(|rule| rule.devices.ids.contains(device)));
            if received != effects.observed {
                (effects.observed, last_received_at) = (received, Instant::now());
            }
        }
        effects
    }
}

impl TenantRule {
    fn install(
        site: &TargetCluster,
        (name, rule): (&str, &toml::Table),
        devices: &TenantDevices,
        receiver: Option<&WebhookReceiver>,
    ) -> Result<Self, String> {
        let nodes = &site.current_nodes()[..];
        let http = NodeHttpClient::new(site).and_then(|http| http.for_tenant(devices.tenant.as_deref()));
        let (http, mut rule) = (http.map_err(|error| error.to_string())?, json!(rule));
        rule["where"] = restricted_where(&rule, &exact_condition(&http, nodes, devices)?);
        for key in ["then", "after"] {
            if let Some(actions) = rule.get_mut(key).and_then(Value::as_array_mut) {
                actions.retain(|action| receiver.is_some() || !is_drill_webhook(action));
            }
        }
        let mut monitor = Self {
            name: name.to_owned(),
            devices: devices.clone(),
            rule,
            feed_starts: feed_ends(&http, nodes).ok(),
            http,
        };
        monitor.http.test_run.clone_from(&site.test_run);
        request(&monitor.http, nodes, ("PUT", &monitor.path("")), Some(&monitor.rule))?;
        monitor.http.test_run = None;
        // Every node must have the rule before the first message arrives.
        for node in nodes.chunks(1) {
            request(&monitor.http, node, ("GET", &monitor.path("")), None)?;
        }
        Ok(monitor)
    }

    fn path(&self, rest: &str) -> String {
        format!("/api/v1/rules/{}{rest}", self.name)
    }

    /// The number of matching actions in `then` and in `after`.
    fn action_counts(&self, is: fn(&Value) -> bool) -> [u64; 2] {
        ["then", "after"].map(|key| count(&self.rule[key], is))
    }

    /// Adds the alarms that the backtest expects and those that were raised.
    fn add_alarms(
        &self,
        nodes: &[TargetNode],
        alarms: &mut AlarmEvidence,
        crossings: &mut Crossings,
    ) -> Result<(), String> {
        let (http, mut expected) = (&self.http, Vec::new());
        let devices: Vec<&str> = self.devices.ids.iter().map(String::as_str).collect();
        for alarm in self.backtest(http, nodes, &devices)? {
            let Some(at) = alarm_key(&alarm) else { continue };
            let (raised_count, ended) = crossings.entry(at.0.clone()).or_default();
            *raised_count += 1;
            *ended += u64::from(!alarm["ended_at"].is_null());
            expected.push(at);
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
        for key in expected.into_iter().filter(|(device, at)| Some(at) >= oldest(device)) {
            *alarms.expected.entry(key).or_default() += 1;
        }
        Ok(())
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
                &format!(
                    "id >= {} AND id <= {}",
                    quoted(batch[0]),
                    quoted(batch[batch.len() - 1])
                ),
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

    /// Adds the tag patches in the changes feed to `counts`. Twin versions cannot be used, because a new device continues
    /// the versions of deleted ones. `None` if the rule does not patch tags or the feed does not cover the drill.
    fn add_patches(
        &self,
        nodes: &[TargetNode],
        mut counts: BTreeMap<String, u64>,
    ) -> Result<Option<BTreeMap<String, u64>>, String> {
        let (http, has_patches) = (&self.http, self.action_counts(is_tag_patch) != [0, 0]);
        let Some(starts) = self.feed_starts.as_ref().filter(|_| has_patches) else {
            return Ok(None);
        };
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
                for device in devices.filter(|device| self.devices.ids.contains(*device)) {
                    *counts.entry(device.to_owned()).or_default() += 1;
                }
                offset = page["next"]
                    .as_u64()
                    .filter(|last| *last >= offset)
                    .map_or(end, |last| last + 1);
            }
        }
        Ok(Some(counts))
    }
}

/// A condition that matches the drill's devices and no other device that exists now. The rule's actions must not reach
/// real devices whose IDs lie between those of a fleet.
fn exact_condition(http: &NodeHttpClient, nodes: &[TargetNode], devices: &TenantDevices) -> Result<String, String> {
    let condition = devices.condition();
    let listed = pages(http, nodes, &format!("/api/v1/devices?where={}", escape(&condition)))?;
    let ids = listed.iter().filter_map(|device| device["id"].as_str());
    let others: Vec<String> = ids.filter(|id| !devices.ids.contains(*id)).map(quoted).collect();
    match others.len() {
        0 => Ok(condition),
        1..=EXCLUDED_MAX => Ok(format!("{condition} AND id NOT IN ({})", others.join(", "))),
        count => Err(format!(
            "the drill's rule would also apply to {count} other devices, such as {}; give the fleet another `id` \
             pattern, or set workload.target.temporary_tenant = true",
            others[0]
        )),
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

fn is_tag_patch(action: &Value) -> bool {
    action["twin"]["tags"].is_object()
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
