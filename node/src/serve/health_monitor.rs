//! Reports process-level health to the cluster layer: file descriptors, connections and certificates.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use cluster::fitness::{NodeHealth, UnhealthyReason};
use cluster::Cluster;
use node_auth::tls::CertificateInfo;
use node_base::diagnostics;
use node_base::observe::metrics::names;
use node_base::observe::process;
use node_config::control::Control;
use node_mqtt::MqttGateway;

use super::files;
use super::tls::EXPIRY_WARNING_DAYS;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Interval for measuring the size of the data directory.
const DISK_USAGE_INTERVAL: Duration = Duration::from_secs(15);

/// Starts the monitoring tasks, which run until the node stops.
pub fn watch(control: &Arc<Control>, cluster: &Cluster, gateway: &Arc<MqttGateway>) {
    let certificates = Arc::new(Mutex::new((None, None)));
    let configured_max = Arc::new(AtomicUsize::new(0));
    let (reloaded_certificates, reloaded_max) = (certificates.clone(), configured_max.clone());
    control.on_reload(move |config| {
        let listeners = config.tls.identity.as_ref().map(|identity| identity.facts.clone());
        let peers = config.tls.peers.as_ref().map(|peers| peers.facts.clone());
        *reloaded_certificates.lock().unwrap_or_else(PoisonError::into_inner) = (listeners, peers);
        reloaded_max.store(config.limits.connections_max, Ordering::Relaxed);
    });
    let data_dir = control.start().node.data_dir.clone();
    cluster.supervise_local("the disk usage monitor", data_dir, |_, data_dir| async move {
        loop {
            let dir = data_dir.clone();
            let counted = actix_rt::task::spawn_blocking(move || diagnostics::bytes_per_store(&dir)).await;
            for (store, bytes) in counted.into_iter().flatten() {
                metrics::gauge!(names::STORED_BYTES, "store" => store).set(bytes as f64);
            }
            tokio::time::sleep(DISK_USAGE_INTERVAL).await;
        }
    });
    let state = (certificates, configured_max, gateway.clone());
    cluster.supervise_local("the resource monitor", state, |cluster, state| async move {
        let (certificates, configured_max, gateway) = state;
        let fitness = cluster.health();
        loop {
            let (listeners, peers) = certificates.lock().unwrap_or_else(PoisonError::into_inner).clone();
            check_certificate(&fitness, UnhealthyReason::Certificate, listeners.as_ref());
            check_certificate(&fitness, UnhealthyReason::PeerCertificate, peers.as_ref());
            ResourceUsage::measure(&gateway, configured_max.load(Ordering::Relaxed)).report(&fitness);
            cluster::aligned_tick::sleep(CHECK_INTERVAL).await;
        }
    });
}

fn check_certificate(fitness: &NodeHealth, reason: UnhealthyReason, facts: Option<&CertificateInfo>) {
    let found = facts.and_then(|facts| {
        let days = facts.days_left(SystemTime::now());
        let verb = if days <= 0.0 { "expired" } else { "expires" };
        (days <= EXPIRY_WARNING_DAYS).then(|| {
            format!(
                "the certificate of {} {verb} at {}",
                facts.subject,
                facts.not_after_text()
            )
        })
    });
    fitness.report(reason, found);
}

/// Current use of connections and file descriptors, with their limits.
struct ResourceUsage {
    connections: usize,
    connections_max: usize,
    /// The open file limit allows fewer connections than configured.
    lacks_files: bool,
    open: u64,
    allowed: u64,
}

impl ResourceUsage {
    fn measure(gateway: &MqttGateway, configured_max: usize) -> Self {
        Self {
            connections: gateway.connections(),
            connections_max: gateway.connections_max(),
            lacks_files: gateway.connections_max() < configured_max,
            open: process::open_files(),
            allowed: files::allowed(),
        }
    }

    /// Updates the health state with hysteresis, because connection counts fluctuate.
    fn report(&self, fitness: &NodeHealth) {
        let is_full = |reason| {
            if fitness.has(reason) {
                self.connections > self.connections_max / 8 * 7
            } else {
                self.connections >= self.connections_max
            }
        };
        let nearly_out = self.allowed.saturating_sub(self.open) < self.allowed / 32;
        let files = nearly_out || (self.lacks_files && is_full(UnhealthyReason::Files));
        let (open, allowed) = (self.open, self.allowed);
        let limit = self.connections_max;
        fitness.report(
            UnhealthyReason::Files,
            files.then(|| format!("{open} of {allowed} are open, enough for {limit} connections; raise `ulimit -n`")),
        );
        let connections = !self.lacks_files && is_full(UnhealthyReason::Connections);
        fitness.report(
            UnhealthyReason::Connections,
            connections.then(|| format!("limits.connections_max is {limit}")),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reasons(fitness: &NodeHealth, connections: usize, lacks_files: bool, open: u64) -> Vec<String> {
        let usage = ResourceUsage {
            connections,
            connections_max: 80,
            lacks_files,
            open,
            allowed: 256,
        };
        usage.report(fitness);
        fitness.current().into_iter().map(|unfit| unfit.reason).collect()
    }

    #[test]
    fn full_condition_clears_with_hysteresis() {
        let fitness = NodeHealth::default();
        assert!(reasons(&fitness, 79, true, 130).is_empty());
        assert_eq!(reasons(&fitness, 80, true, 130), ["files"]);
        assert_eq!(
            reasons(&fitness, 75, true, 130),
            ["files"],
            "hysteresis keeps the condition"
        );
        assert!(reasons(&fitness, 70, true, 130).is_empty());
        assert_eq!(reasons(&fitness, 80, false, 130), ["connections"]);
        assert_eq!(
            reasons(&fitness, 3, false, 250),
            ["files"],
            "descriptors used by something other than connections"
        );
    }
}
