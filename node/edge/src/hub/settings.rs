//! Stores the settings that operators give an edge, and sends them when the edge is connected to this node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::id::DeviceKey;
use actors::level::Level;
use actors::time::Timestamp;
use cluster::catalog::{DefinitionChange, DefinitionKey, DefinitionType as _};
use futures::stream::{FuturesUnordered, StreamExt as _};
use node_config::edge_settings::{EdgeSetting, EdgeSettingValues, KEYS};
use tokio::time::Instant;

use super::EdgeHub;
use crate::calls::{administer, read_state};
use crate::protocol::{EdgeError, EdgeOperation, EdgeReport};
use crate::remote::{RequestedSettings, SettingsReport};
use crate::{Result, DEADLINE};

const TICK: Duration = Duration::from_secs(1);
/// The pause after a failed delivery, and after a successful one. A check sends nothing to an edge that is current.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
const RECHECK_PAUSE: Duration = Duration::from_secs(300);
/// How long a request for the devices of an edge waits for its first settings.
const FIRST_DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a poll waits for the catalog to store the state of a trial.
const TRIAL_STORE_TIMEOUT: Duration = Duration::from_secs(2);
const REASON_CHARS_MAX: usize = 300;

/// A change of validated settings.
pub struct SettingsChange {
    /// `None` returns a key to the edge's file.
    pub values: BTreeMap<String, Option<String>>,
    pub trial_secs: u64,
}

/// When the edge has connected, and when its settings were changed. Each new value causes a check.
type DeliveryTrigger = (Timestamp, Option<(u64, Timestamp)>);

impl EdgeHub {
    /// Returns once the change is stored. The edge need not be connected.
    pub async fn configure(&self, by: AuditOrigin, edge: &DeviceKey, change: SettingsChange) -> Result<()> {
        self.sync_catalog().await?;
        self.check_exists(edge)?;
        if self.cluster.level() < Level::UNATTENDED_EDGES {
            return Err(EdgeError::Invalid(
                "not every node supports the settings of edges yet; run `holdfast cluster upgrade --finish`".to_owned(),
            ));
        }
        let stored = self.cluster.definitions().borrow().get(&key_of(edge)).cloned();
        let mut settings = self.requested_settings(edge).unwrap_or_default();
        let report = self.last_report(edge).await?.and_then(|report| report.settings);
        track_trial(&mut settings, report.as_ref());
        if settings.revert_reason.take().is_some() {
            // Values that were reverted would make every later change fail too.
            settings.values.clone_from(&settings.proven);
        } else if is_proven(&settings) {
            (settings.proven, settings.proven_revision) = (settings.values.clone(), settings.revision);
        }
        for (key, value) in change.values {
            match value {
                Some(value) => settings.values.insert(key, value),
                None => settings.values.remove(&key),
            };
        }
        settings.revision = self.cluster.clock().now().0.max(settings.revision + 1);
        settings.trial_secs = change.trial_secs;
        let if_revision = Some(stored.map_or(0, |it| it.revision));
        let put = DefinitionChange::put(key_of(edge), serde_json::json!(settings).to_string(), if_revision);
        administer(&self.cluster, Some(by), Box::new(put)).await?;
        self.cluster.freshness().sync(DEADLINE).await;
        Ok(())
    }

    /// Stores the fallback and the outcome of a trial, so that a new disk continues with the same settings.
    pub(super) async fn record_trial(&self, edge: &DeviceKey, report: &EdgeReport) {
        let stored = self.cluster.definitions().borrow().get(&key_of(edge)).cloned();
        let Some((stored, mut settings)) = stored.zip(self.requested_settings(edge)) else {
            return;
        };
        if !track_trial(&mut settings, report.settings.as_ref()) {
            return;
        }
        let put = DefinitionChange::put(
            key_of(edge),
            serde_json::json!(settings).to_string(),
            Some(stored.revision),
        );
        // The next poll repeats it.
        let _ = tokio::time::timeout(TRIAL_STORE_TIMEOUT, administer(&self.cluster, None, Box::new(put))).await;
    }

    pub(super) fn requested_settings(&self, edge: &DeviceKey) -> Option<RequestedSettings> {
        let definitions = self.cluster.definitions().borrow().clone();
        let stored = definitions.find::<RequestedSettings>(edge.tenant, edge.device.as_str())?;
        stored.read().ok()
    }

    /// A later edge with the same name must not inherit the settings.
    pub(super) async fn delete_settings(&self, by: AuditOrigin, edge: &DeviceKey) -> Result<()> {
        let at = key_of(edge);
        if self.cluster.definitions().borrow().get(&at).is_none() {
            return Ok(());
        }
        administer(&self.cluster, Some(by), Box::new(DefinitionChange::Remove { at })).await
    }

    /// `None` if the edge has never connected.
    pub(super) async fn last_report(&self, edge: &DeviceKey) -> Result<Option<EdgeReport>> {
        let state = read_state(&self.cluster, edge).await?;
        Ok(state
            .edge_identity()
            .and_then(|it| serde_json::from_str(&it.report).ok()))
    }

    pub(super) async fn deliver_settings(&self) {
        let mut checks: BTreeMap<DeviceKey, (DeliveryTrigger, Instant)> = BTreeMap::new();
        let (mut deliveries, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            let definitions = self.cluster.definitions().borrow().clone();
            let mut earlier = std::mem::take(&mut checks);
            let links = self.cluster.edge_links().local_summaries().into_iter();
            for (edge, link) in links.filter(|(_, link)| link.is_connected) {
                let stored = definitions.get(&key_of(&edge));
                let trigger = (link.contact.connected_at, stored.map(|it| (it.revision, it.changed)));
                let check = earlier.remove(&edge);
                if let Some(check) = check.filter(|(known, due)| *known == trigger && Instant::now() < *due) {
                    checks.insert(edge, check);
                } else if busy.insert(edge.clone()) {
                    checks.insert(edge.clone(), (trigger, Instant::now() + RECHECK_PAUSE));
                    deliveries.push(async move { (self.deliver(&edge).await, edge) });
                }
            }
            let tick = cluster::aligned_tick::next(TICK);
            while let Ok(Some((result, edge))) = tokio::time::timeout_at(tick, deliveries.next()).await {
                busy.remove(&edge);
                if let (Err(error), Some((_, due))) = (result, checks.get_mut(&edge)) {
                    tracing::debug!(%edge, %error, "failed to send an edge its settings; retrying");
                    *due = Instant::now() + RETRY_PAUSE;
                }
            }
            tokio::time::sleep_until(tick).await;
        }
    }

    /// An edge with an empty disk gets its settings before its devices, because it would upload their `local` messages.
    ///
    /// # Errors
    /// Only for an edge without devices. The others must still learn of revocations.
    pub(super) async fn deliver_first_settings(&self, edge: &DeviceKey) -> Result<()> {
        let report = self.last_report(edge).await?.unwrap_or_default();
        if report.settings.is_none_or(|it| it.revision != 0) {
            return Ok(());
        }
        let delivered = async {
            while self.deliver(edge).await.is_err() {
                tokio::time::sleep(TICK).await;
            }
        };
        if tokio::time::timeout(FIRST_DELIVERY_TIMEOUT, delivered).await.is_err() && report.devices == 0 {
            return Err(EdgeError::Unavailable(
                "the edge must store its settings from upstream before it gets devices".to_owned(),
            ));
        }
        Ok(())
    }

    async fn deliver(&self, edge: &DeviceKey) -> Result<()> {
        let Some(known) = self.last_report(edge).await?.and_then(|report| report.settings) else {
            return Ok(());
        };
        if self.requested_settings(edge).unwrap_or_default().revision == known.revision {
            return Ok(());
        }
        // The edge may have newer settings than this node.
        self.sync_catalog().await?;
        let settings = self.requested_settings(edge).unwrap_or_default();
        if self.is_paused() && settings.revision < known.revision {
            return Err(EdgeError::Unavailable(
                "the restore has lost a later change of the settings".to_owned(),
            ));
        }
        self.operate(edge, &EdgeOperation::Configure(settings)).await
    }

    pub(super) async fn sync_catalog(&self) -> Result<()> {
        if self.cluster.freshness().sync(DEADLINE).await {
            Ok(())
        } else {
            Err(EdgeError::Unavailable("the upstream node is not ready".to_owned()))
        }
    }
}

fn key_of(edge: &DeviceKey) -> DefinitionKey {
    RequestedSettings::key(edge.tenant, edge.device.as_str())
}

/// Adds the state of their trial to `settings`, and returns whether that has changed them. Each state is added once.
fn track_trial(settings: &mut RequestedSettings, report: Option<&SettingsReport>) -> bool {
    let report = report.filter(|it| it.revision == settings.revision && settings.revert_reason.is_none());
    let Some(report) = report else { return false };
    let proven = match &report.revert_reason {
        Some(reason) => {
            settings.revert_reason = Some(reason.chars().take(REASON_CHARS_MAX).collect());
            &report.upstream
        }
        None if !report.is_on_trial => return std::mem::take(&mut settings.trial_secs) > 0,
        // The previous trial may have ended just before the change, without a report.
        None if settings.proven_revision != settings.revision => &report.fallback,
        None => return false,
    };
    (settings.proven, settings.proven_revision) = (valid_values(proven), settings.revision);
    true
}

/// Whether the values have passed their trial, or need none. The edge may not have reported the latter yet.
fn is_proven(settings: &RequestedSettings) -> bool {
    let is_unchanged = |key: &str| settings.values.get(key) == settings.proven.get(key);
    settings.trial_secs == 0 || is_unchanged("rate_bytes") && is_unchanged("buffer_bytes")
}

/// The report of an edge is not trusted.
fn valid_values(reported: &EdgeSettingValues) -> EdgeSettingValues {
    let mut values = reported.clone();
    values.retain(|key, value| KEYS.contains(&key.as_str()) && EdgeSetting::parse(key, value).is_ok());
    values
}
