//! Applies changed standing assignments to existing devices. A device actor applies them itself whenever its device
//! changes, so this service only visits the devices that do not (`docs/internals/adr/0149`).

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use actors::device::{Command, Refusal};
use actors::expr::{Expr, ExprDialect};
use actors::id::{DeviceKey, ShardId, TenantId};
use actors::level::Level;
use actors::payload::{standing_model, StandingAssignment};
use actors::ports::CallError;
use cluster::api::{DeviceQuery, FoundDevice};
use cluster::catalog::DefinitionKind;
use cluster::Cluster;
use futures::StreamExt as _;
use tokio::time::Instant;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A pass is repeated until one finds nothing to do, because shard leaders may receive a change later than this node.
const REPEAT_INTERVAL: Duration = Duration::from_secs(15);
/// Covers the devices that changed while their leader's catalog was stale.
const IDLE_INTERVAL: Duration = Duration::from_secs(3_600);
const PAGE_PAUSE: Duration = Duration::from_millis(50);
const PAGE_DEVICES: u32 = 500;
const CONCURRENT_WRITES: usize = 64;
const DEADLINE: Duration = Duration::from_secs(20);

type Assignments = Vec<Arc<StandingAssignment>>;

/// Runs the service until the node stops. Call it once, and not on a quarantined node.
pub fn start(cluster: &Cluster) {
    cluster.start_service("the model assigner", run);
}

async fn run(cluster: Cluster) {
    let mut definitions = cluster.definitions();
    // The assignments of each tenant's last pass, and when the next one is due.
    let mut passes = BTreeMap::<TenantId, (Assignments, Option<Instant>)>::new();
    loop {
        let has_models =
            definitions.wait_for(|all| !passes.is_empty() || all.all(DefinitionKind::Model).next().is_some());
        if has_models.await.is_err() {
            return;
        }
        cluster::aligned_tick::sleep(CHECK_INTERVAL).await;
        if cluster.led_shard(ShardId(0)).is_err() || cluster.level() < Level::MODEL_ADOPTION {
            passes.clear();
            continue;
        }
        let mut tenants: BTreeSet<_> = definitions
            .borrow()
            .all(DefinitionKind::Model)
            .map(|(at, _)| at.0)
            .collect();
        passes.retain(|tenant, (last, due)| tenants.contains(tenant) || due.is_some() || !last.is_empty());
        tenants.extend(passes.keys().copied());
        for tenant in tenants {
            if !cluster.freshness().writes.is_open(tenant) || !cluster.tenants().borrow().is_enabled(tenant) {
                passes.remove(&tenant);
                continue;
            }
            let Some(assignments) = current(&cluster, tenant) else {
                break;
            };
            let last = passes.get(&tenant).filter(|(last, _)| are_same(last, &assignments));
            if last.is_some_and(|(_, due)| due.is_none_or(|due| Instant::now() < due)) {
                continue;
            }
            let is_repeated = last.is_some();
            let pause = match pass(&cluster, tenant, &assignments).await {
                Ok(0) if is_repeated => (!assignments.is_empty()).then_some(IDLE_INTERVAL),
                Ok(_) => Some(REPEAT_INTERVAL),
                Err(error) => {
                    let tenant = cluster.tenant_name(tenant).unwrap_or_default();
                    tracing::warn!(tenant, %error, "failed to apply the standing model assignments; retrying");
                    Some(REPEAT_INTERVAL)
                }
            };
            passes.insert(tenant, (assignments, pause.map(|pause| Instant::now() + pause)));
        }
    }
}

/// `None` while this node's catalog may be stale.
fn current(cluster: &Cluster, tenant: TenantId) -> Option<Assignments> {
    let rules = cluster.policy().get().rules;
    (!rules.is_behind).then(|| rules.schemas(tenant).assignments.clone())
}

fn are_same(one: &Assignments, other: &Assignments) -> bool {
    one.iter().map(Arc::as_ptr).eq(other.iter().map(Arc::as_ptr))
}

/// Returns the number of devices that had another model. Ends early if the assignments change.
async fn pass(cluster: &Cluster, tenant: TenantId, assignments: &Assignments) -> Result<usize, CallError> {
    let mut filter = StandingAssignment::replaceable_devices();
    if assignments.is_empty() {
        filter = filter.and(Expr::parse("model IS NOT NULL", ExprDialect::Device).expect("the expression is valid"));
    }
    let (mut after, mut count) = (None, 0);
    loop {
        let query = DeviceQuery {
            tenant,
            after,
            limit: PAGE_DEVICES,
            filter: Some(filter.clone()),
        };
        let page = cluster.find_devices(query, true, DEADLINE).await?;
        let outdated = page.devices.into_iter().filter(|found| is_outdated(found, assignments));
        let writes = futures::stream::iter(outdated).map(|found| async move {
            let key = DeviceKey::new(tenant, found.view.id);
            cluster.call(&key, Command::ApplyStandingModel, DEADLINE).await
        });
        let mut writes = writes.buffer_unordered(CONCURRENT_WRITES);
        while let Some(result) = writes.next().await {
            match result {
                Ok(_) => count += 1,
                Err(CallError::Refused(Refusal::NotRegistered | Refusal::Quarantined)) => {}
                Err(error) => return Err(error),
            }
        }
        let is_current = current(cluster, tenant).is_some_and(|now| are_same(&now, assignments));
        if page.next.is_none() || !is_current {
            return Ok(count + usize::from(!is_current));
        }
        after = page.next;
        tokio::time::sleep(PAGE_PAUSE).await;
    }
}

fn is_outdated(found: &FoundDevice, assignments: &Assignments) -> bool {
    found.twin.as_ref().is_some_and(|twin| {
        let Ok(model) = standing_model::<Infallible>(assignments, &found.view, |section| {
            Ok(serde_json::from_str(&twin.sections[section as usize].json).unwrap_or_default())
        });
        model != twin.model.as_deref()
    })
}
