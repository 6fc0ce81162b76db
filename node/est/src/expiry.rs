//! Counts the enabled devices that have not renewed their certificate in time, for the API and for metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::expr::{Expr, ExprDialect};
use actors::id::TenantId;
use actors::ports::CallError;
use cluster::api::CountQuery;
use node_backend::Backend;
use node_base::observe::metrics::names;
use tokio::time::Instant;

use crate::ca::{DeviceCa, DeviceCaSummary, DAY_SECS};

const TICK: Duration = Duration::from_secs(5);
const COUNT_TIMEOUT: Duration = Duration::from_secs(60);

impl DeviceCaSummary {
    /// The remaining validity below which a certificate counts as expiring.
    pub fn warning_secs(&self) -> u64 {
        (self.lifetime_secs / 4).min(14 * DAY_SECS)
    }
}

/// The devices whose newest certificate is valid for less than `secs`, including expired ones.
pub async fn count(backend: &dyn Backend, tenant: TenantId, secs: u64, timeout: Duration) -> Result<u64, CallError> {
    let text = format!(
        "status = 'enabled' and certificate.days_left < {:.8}",
        secs as f64 / DAY_SECS as f64
    );
    let filter = Some(Expr::parse(&text, ExprDialect::Device).expect("the expression is valid"));
    Ok(backend
        .count_devices(CountQuery::new(tenant, filter, Vec::new()), timeout)
        .await?
        .total)
}

/// Exports the metrics of every CA. Each node counts at least hourly, and ten times per warning period.
pub async fn monitor(backend: &dyn Backend) {
    let mut counted: BTreeMap<TenantId, (String, u64, Instant)> = BTreeMap::new();
    let export = |name: &str, expiring: f64, ca_expiry: f64| {
        metrics::gauge!(names::DEVICE_CERTIFICATES_EXPIRING, "tenant" => name.to_owned()).set(expiring);
        metrics::gauge!(names::DEVICE_CA_EXPIRY, "tenant" => name.to_owned()).set(ca_expiry);
    };
    loop {
        cluster::aligned_tick::sleep(TICK).await;
        let (definitions, tenants) = (backend.definitions(), backend.tenants().borrow().clone());
        for (_, (name, ..)) in counted.extract_if(.., |tenant, _| {
            definitions.find::<DeviceCa>(*tenant, DeviceCa::NAME).is_none()
        }) {
            export(&name, 0.0, f64::NAN);
        }
        for stored in definitions.list_all::<DeviceCa>() {
            let revision = stored.record.revision;
            let known = counted.get(&stored.tenant);
            if known.is_some_and(|(_, counted, due)| *counted == revision && Instant::now() < *due) {
                continue;
            }
            let Some((ca, tenant)) = stored.read_or_skip().zip(tenants.get(stored.tenant)) else {
                continue;
            };
            match count(backend, tenant.id, ca.summary.warning_secs(), COUNT_TIMEOUT).await {
                Ok(expiring) => {
                    export(&tenant.name, expiring as f64, (ca.summary.expires_at.0 / 1000) as f64);
                    let interval = Duration::from_secs((ca.summary.warning_secs() / 10).min(3_600));
                    counted.insert(tenant.id, (tenant.name.clone(), revision, Instant::now() + interval));
                }
                Err(error) => {
                    tracing::debug!(tenant = tenant.name, %error, "failed to count expiring certificates; retrying")
                }
            }
        }
    }
}
