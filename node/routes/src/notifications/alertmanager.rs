//! Re-sends open alarms to an Alertmanager, which keeps alerts only in memory and expects its clients to repeat them.
//!
//! A refresh runs in the destination's own turn, so it cannot overtake the notification that resolves an alert.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::rules::{AlarmTransition, PendingNotification, Rule};
use cluster::api::AlarmQuery;
use node_backend::RuleApi;
use node_base::clock::now;
use tokio::time::Instant;

use super::delivery::{DueNotification, NotificationBatch, DEADLINE};
use super::history::action_of;

const INTERVAL: Duration = Duration::from_secs(30);
/// Devices per turn.
const PAGE_DEVICES: u32 = 500;
/// A younger alarm may have a pending notification that was not collected yet.
const AGE_MIN_MS: u64 = 10_000;

/// The input of one turn.
pub struct RefreshRequest {
    pub tenant: TenantId,
    /// The rules that send to this destination in Alertmanager format.
    pub rules: Vec<Arc<Rule>>,
    /// Alarms whose notification is still pending, for example during quiet hours, by device and rule.
    pub pending: BTreeSet<(DeviceId, Box<str>)>,
}

/// The position in the list of open alarms.
#[derive(Clone, Default)]
pub struct RefreshCursor {
    after: Option<DeviceId>,
    not_before: Option<Instant>,
}

impl RefreshCursor {
    pub fn is_due(&self) -> bool {
        self.not_before.is_none_or(|at| at <= Instant::now())
    }

    /// The next pass starts from the beginning, after the interval.
    pub fn end_pass(&mut self) {
        (self.after, self.not_before) = (None, Some(Instant::now() + INTERVAL));
    }

    /// Reads the next page of open alarms and returns one batch per rule. `to` is the destination's kind and name.
    pub async fn next_page(
        &mut self,
        backend: &dyn RuleApi,
        to: &str,
        request: &RefreshRequest,
    ) -> Vec<NotificationBatch> {
        let query = AlarmQuery {
            tenant: request.tenant,
            device: None,
            after: self.after.take(),
            limit: PAGE_DEVICES,
            ended: false,
            states: Vec::new(),
            severities: Vec::new(),
            rule: None,
            since: None,
            filter: String::new(),
        };
        // After a failure, the next pass starts from the beginning.
        let page = backend.alarms(query, DEADLINE).await.unwrap_or_default();
        self.after = page.next;
        if self.after.is_none() {
            self.end_pass();
        }
        let (now, mut batches) = (now(), Vec::new());
        for rule in &request.rules {
            let dues = page.devices.iter().filter_map(|device| {
                let open = device.alarms.iter().find(|open| open.rule == rule.name)?;
                // `raised_at` may be an event time; steps have the server's time.
                let raised = open
                    .alarm
                    .steps
                    .iter()
                    .rfind(|step| step.change == AlarmTransition::Raised);
                let at = raised.map(|step| step.at).or(open.alarm.raised_at);
                let at = at.filter(|at| at.plus_millis(AGE_MIN_MS) <= now)?;
                let key: (DeviceId, Box<str>) = (device.device.clone(), rule.name.as_str().into());
                if open.alarm.shadow || request.pending.contains(&key) {
                    return None;
                }
                let notification = PendingNotification {
                    number: 0,
                    at,
                    rule: key.1,
                    revision: rule.revision,
                    action: 0,
                    to: to.into(),
                    change: AlarmTransition::Raised,
                    alarm: Box::new(open.alarm.clone()),
                    merged: 0,
                };
                let device = DeviceKey::new(request.tenant, key.0);
                Some(DueNotification { device, notification })
            });
            let dues: Vec<DueNotification> = dues.collect();
            if let Some(action) = dues.first().map(|due| action_of(rule, &due.notification)) {
                batches.push(NotificationBatch::new(action, dues));
            }
        }
        batches
    }
}
