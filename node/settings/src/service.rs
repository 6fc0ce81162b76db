//! Applies the catalog's settings to this node, and publishes what its file says.

use std::sync::Arc;
use std::time::Duration;

use actors::id::ShardId;
use actors::level::Level;
use cluster::audit::CLUSTER;
use cluster::catalog::{DefinitionChange, DefinitionType as _, Definitions, NodeStage};
use cluster::requests::node::StartFlush;
use cluster::{aligned_tick, Cluster};
use node_base::observe::metrics::names;
use node_config::control::Control;
use node_config::keys::{self, DisagreementRule};
use node_config::shared::file_values;
use tokio::sync::{watch, Notify};

use crate::documents::NodeFileRecord;
use crate::stamps::{AUDIT_AGE, AUDIT_RECORDS};
use crate::SettingsSnapshot;

/// How long a starting node waits for changes that it has missed. Without a quorum, it starts with its own catalog.
const STARTUP_WAIT: Duration = Duration::from_secs(2);
/// The same for a node that has joined, and may have no catalog yet.
const JOINED_STARTUP_WAIT: Duration = Duration::from_secs(5);
/// Between checks for changes of the membership and the feature level, and between attempts to publish.
const INTERVAL: Duration = Duration::from_secs(1);
const RELOAD_WAIT: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

struct SettingsService {
    control: Arc<Control>,
    reloaded: Arc<Notify>,
    /// What the catalog lacks.
    unpublished: watch::Sender<Vec<DefinitionChange>>,
}

/// Afterwards [`Control::start`] includes the settings of the cluster. The node deletes no data before this call.
pub async fn start(cluster: &Cluster, control: &Arc<Control>) {
    let (policy, reloaded) = (cluster.policy(), Arc::new(Notify::new()));
    let (at_start, notify) = (policy.get(), reloaded.clone());
    control.on_reload(move |config| {
        policy.set(config.reloaded_policy(&at_start));
        policy.update_retention(|retention| retention.limits = config.retention_limits());
        notify.notify_one();
    });
    if cluster.quarantine().is_some() {
        return;
    }
    let has_joined = !control.start().cluster.join.is_empty();
    cluster
        .freshness()
        .sync(if has_joined { JOINED_STARTUP_WAIT } else { STARTUP_WAIT })
        .await;
    let service = Arc::new(SettingsService {
        control: control.clone(),
        reloaded,
        unpublished: watch::Sender::default(),
    });
    service.apply(cluster);
    cluster.supervise_local("the settings service", service, |cluster, service| async move {
        tokio::select! {
            () = service.follow(&cluster) => {}
            () = service.publish(&cluster) => {}
        }
    });
}

/// After a reload, waits briefly until the reachable nodes have taken this node's file into account.
pub async fn await_published(control: &Control) {
    let Some(cluster) = control
        .cluster
        .get()
        .filter(|it| it.level() >= Level::SETTINGS && it.caught_up())
    else {
        return;
    };
    let (name, values) = (cluster.gateway().node.to_string(), file_values(&control.current()));
    let is_published = |all: &Arc<Definitions>| {
        let record = all
            .find::<NodeFileRecord>(CLUSTER, &name)
            .and_then(|stored| stored.read().ok());
        record.is_some_and(|record| record.values == values)
    };
    let applied = async {
        let version = cluster
            .definitions()
            .wait_for(is_published)
            .await
            .map_or(0, |all| all.version);
        crate::await_nodes(cluster, version).await;
    };
    let _ = tokio::time::timeout(RELOAD_WAIT, applied).await;
}

/// Whether an invalid value suspends retention. That would not protect messages and sessions, which expire regardless.
pub(crate) fn is_retention_limit(name: &str) -> bool {
    let is_lifetime = matches!(
        name,
        "messages.ttl" | "messages.ttl_max" | "messages.deliveries_max" | "limits.session_expiry_max"
    );
    !is_lifetime && keys::find(name).is_some_and(|key| key.rule == DisagreementRule::Longest)
}

impl SettingsService {
    async fn follow(&self, cluster: &Cluster) {
        let (mut definitions, mut applied) = (cluster.definitions(), None);
        loop {
            let fingerprint = definitions.borrow_and_update().settings_fingerprint(cluster.level());
            let stamps = cluster.tenants().borrow().stamps().version;
            let inputs = (fingerprint, cluster.catalog().epoch, stamps);
            if applied.replace(inputs) != Some(inputs) {
                self.apply(cluster);
            }
            let is_suspended = !cluster.policy().retention().may_delete();
            metrics::gauge!(names::RETENTION_SUSPENDED).set(u8::from(is_suspended));
            tokio::select! {
                Ok(()) = definitions.changed() => {}
                () = self.reloaded.notified() => applied = None,
                () = aligned_tick::sleep(INTERVAL) => {}
            }
        }
    }

    fn apply(&self, cluster: &Cluster) {
        let snapshot = SettingsSnapshot::read(cluster, &self.control);
        let (policy, fingerprint) = (
            cluster.policy(),
            snapshot.definitions.settings_fingerprint(snapshot.level),
        );
        // The limits of the cluster and of its tenants change in separate steps, and a mixture may be shorter than both.
        policy.update_retention(|retention| retention.is_suspended |= retention.applied != Some(fingerprint));
        let (problems, pending) = self.control.set_cluster_values(snapshot.cluster_values());
        let has_invalid_limit = problems.iter().any(|problem| is_retention_limit(&problem.key));
        let (tenants, is_suspended) = (
            snapshot.tenant_retention(),
            has_invalid_limit || snapshot.suspends_retention(),
        );
        let on_stamps = |key: &str, unit: u64| {
            let limit = snapshot.stamp_limit(None, key).map_or(0, |(limit, _)| limit / unit);
            u32::try_from(limit).unwrap_or(u32::MAX)
        };
        let audit = (on_stamps(AUDIT_AGE, 1000), on_stamps(AUDIT_RECORDS, 1));
        policy.update_retention(|retention| {
            retention.tenants = tenants;
            (retention.audit_age_secs_min, retention.audit_records_min) = audit;
            retention.is_suspended = is_suspended;
            retention.applied = Some(fingerprint);
        });
        metrics::gauge!(names::SETTINGS_CONFLICTS).set(snapshot.conflicts().len() as f64);

        let record = NodeFileRecord {
            needs_restart: pending.into_iter().map(|change| change.key).collect(),
            problems: problems.into_iter().map(|it| (it.key, it.reason)).collect(),
            ..snapshot.files[&snapshot.node].clone()
        };
        let key = |name: &str| NodeFileRecord::key(CLUSTER, name);
        let text = serde_json::json!(record).to_string();
        let mut changes = vec![DefinitionChange::put(key(&snapshot.node.to_string()), text, None)];
        changes.extend(
            snapshot
                .obsolete
                .iter()
                .map(|name| DefinitionChange::Remove { at: key(name) }),
        );
        changes.extend(snapshot.stamp_cleanup());
        let may_publish = snapshot.level >= Level::SETTINGS && !record.uuid.is_empty();
        changes.retain(|change| may_publish && snapshot.definitions.unchanged_by(change).is_none());
        self.unpublished.send_replace(changes);
    }

    /// Separate from [`Self::follow`], which must not wait for the catalog's leader.
    async fn publish(&self, cluster: &Cluster) {
        let (mut unpublished, node) = (self.unpublished.subscribe(), cluster.gateway().node);
        while let Ok(changes) = unpublished
            .wait_for(|changes| !changes.is_empty())
            .await
            .map(|it| it.clone())
        {
            let is_removed = cluster
                .catalog()
                .nodes
                .get(&node)
                .is_none_or(|it| it.stage == NodeStage::Removed);
            for change in changes.into_iter().filter(|_| !is_removed) {
                let is_cleanup = !matches!(change, DefinitionChange::Put { .. });
                if is_cleanup && !(cluster.caught_up() && cluster.leader(ShardId::CATALOG) == Some(node)) {
                    continue;
                }
                match cluster.admin(None, Box::new(change).into(), WRITE_TIMEOUT).await {
                    Ok(Ok(_)) => {}
                    outcome => tracing::debug!(?outcome, "failed to publish the node's settings; retrying"),
                }
                if self.control.needs_restart() {
                    // A start without a quorum sees only the flushed catalog. The periodic flush covers a failure.
                    let _ = cluster.rpc().node(node, StartFlush, WRITE_TIMEOUT).await;
                }
            }
            let _ = tokio::time::timeout(INTERVAL, unpublished.changed()).await;
        }
    }
}
