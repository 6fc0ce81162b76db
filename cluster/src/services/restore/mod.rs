//! Records the first start of a restored cluster in the catalog and the audit log, and exports whether it is paused.

use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::id::ShardId;
use actors::restore::RestoreState;
use actors::time::Timestamp;
use serde_json::json;

use crate::admin::AnyAdminRequest;
use crate::audit::{AuditEvent, AuditRecordKind, CLUSTER};
use crate::catalog::Definitions;
use crate::handle::Cluster;

/// `who` of the audit record of a restore. No request has this actor.
pub const AUDIT_ACTOR: &str = "restore";

const RETRY: Duration = Duration::from_millis(100);
const DEADLINE: Duration = Duration::from_secs(5);

/// Monitors the restore state.
pub(super) async fn run(cluster: Cluster) {
    let mut watched = cluster.definitions();
    let mut audited_at = None;
    loop {
        let definitions = watched.borrow_and_update().clone();
        let state = definitions.restore();
        metrics::gauge!("holdfast_restore_paused").set(f64::from(u8::from(state.is_paused())));
        if state.is_paused() && state.started_at.is_none() {
            if cluster.leader(ShardId::CATALOG) == Some(cluster.gateway().node) {
                record_start(&cluster, &definitions, &mut audited_at).await;
            }
            tokio::time::sleep(RETRY).await;
        } else if watched.changed().await.is_err() {
            return;
        }
    }
}

/// Writes the audit records first, so that a failure between the two steps may repeat them but never omits them.
async fn record_start(cluster: &Cluster, definitions: &Definitions, audited_at: &mut Option<Timestamp>) {
    let now = audited_at.unwrap_or_else(|| cluster.clock().now());
    let state = RestoreState {
        started_at: Some(now),
        ..definitions.restore()
    };
    if audited_at.is_none() {
        if let Err(error) = cluster
            .write_audit_notes(audit_records(cluster, state, now), DEADLINE)
            .await
        {
            return tracing::debug!(%error, "failed to write the audit record of the restore; retrying");
        }
        *audited_at = Some(now);
    }
    let update = AnyAdminRequest::ChangeDefinition(Box::new(definitions.restore_update(state)));
    match cluster.admin(None, update, DEADLINE).await {
        Ok(Ok(_)) => tracing::warn!(
            "the cluster was restored from a backup: jobs and outbound actions are paused until `holdfast backup \
             resume`"
        ),
        outcome => tracing::debug!(?outcome, "failed to record the start of the restored cluster; retrying"),
    }
}

/// One record for the cluster and one for each tenant, whose auditors see only their own chains.
fn audit_records(cluster: &Cluster, state: RestoreState, now: Timestamp) -> Vec<AuditEvent> {
    let tenants = cluster.tenants().borrow().clone();
    let mut after = json!(state);
    after["restored_to"] = json!(state.restored_to.map(|point| point.to_string()));
    let record = |tenant| AuditEvent {
        tenant,
        kind: AuditRecordKind::Changed,
        by: AuditOrigin {
            who: AUDIT_ACTOR.to_owned(),
            node: cluster.gateway().node,
            what: "backup restore".to_owned(),
            ..AuditOrigin::default()
        },
        object: "cluster".to_owned(),
        before: String::new(),
        after: after.to_string(),
        since: now,
        until: now,
        count: 1,
    };
    let all = std::iter::once(CLUSTER).chain(tenants.all().map(|tenant| tenant.id));
    all.map(record).collect()
}
