//! Measures method call round trips: HTTP to any node, the lookup at the shard leader, the device connection, and back.
//!
//! Devices respond immediately, so only the path is measured. One caller measures latency and several measure
//! throughput; they share the machine with three nodes and the devices.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use chaos::harness::{HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;
use node_api::client::ApiClient;
use node_api::methods::MethodRequest;
use serde::{Deserialize, Serialize};
use serde_json::value::to_raw_value;

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::report::BenchReport;
use crate::{log_progress, BenchArgs};

const DEVICES: usize = 100;
/// Calls that warm up connections and activate the devices.
const WARM_UP: usize = 200;
const CALLERS: usize = 16;
const PREFIX: &str = "method";
const DRAIN: Duration = Duration::from_secs(5);

/// Sends method calls to the cluster.
struct MethodCaller<'a> {
    clients: &'a [ApiClient],
    /// Call counter, for round-robin over devices and nodes.
    next: AtomicUsize,
}

/// The argument of a call, which the device returns.
#[derive(PartialEq, Serialize, Deserialize)]
struct EchoPayload {
    n: usize,
}

pub fn measure(
    args: &BenchArgs,
    cluster: &LocalCluster,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    log_progress("method round trips");
    let fleet = BenchFleet::start(&FleetSpec {
        methods: true,
        ..FleetSpec::new(cluster.mqtt(), PREFIX, DEVICES as u32, BenchLoad::Idle)
    })?;
    fleet.wait_connected(interrupt)?;
    let target = MethodCaller {
        clients: cluster.clients(),
        next: AtomicUsize::new(0),
    };
    let runtime = cluster.runtime();
    for _ in 0..WARM_UP {
        interrupt.check()?;
        // The device may not have subscribed yet.
        let _ = runtime.block_on(target.call());
    }
    for (callers, label) in [(1, "one caller"), (CALLERS, "16 callers")] {
        let round = runtime.block_on(round(&target, callers, args.time))?;
        interrupt.check()?;
        let name = |metric| format!("method round trip, {label}: {metric}");
        report.add(name("p50"), "ms", &[percentile(&round, 0.50)]);
        report.add(name("p99"), "ms", &[percentile(&round, 0.99)]);
        let rate = round.len() as f64 / args.time.as_secs_f64();
        report.add(name("calls"), "1/s", &[rate]);
    }
    fleet.finish(DRAIN).map(drop)
}

/// Runs `callers` concurrent loops of sequential calls and returns the sorted latencies in milliseconds.
async fn round(target: &MethodCaller<'_>, callers: usize, time: Duration) -> Result<Vec<f64>, HarnessError> {
    let end = Instant::now() + time;
    let caller = || async {
        let mut times = Vec::new();
        while Instant::now() < end {
            let started = Instant::now();
            target.call().await?;
            times.push(started.elapsed().as_secs_f64() * 1_000.0);
        }
        Ok::<_, HarnessError>(times)
    };
    let all = futures::future::try_join_all((0..callers).map(|_| caller())).await?;
    let mut times = all.concat();
    times.sort_by(f64::total_cmp);
    Ok(times)
}

/// Percentile of sorted values; NaN if there are none.
fn percentile(sorted: &[f64], quantile: f64) -> f64 {
    let rank = ((sorted.len() as f64 * quantile).ceil() as usize).max(1);
    sorted.get(rank - 1).copied().unwrap_or(f64::NAN)
}

impl MethodCaller<'_> {
    async fn call(&self) -> Result<(), HarnessError> {
        let count = self.next.fetch_add(1, Ordering::Relaxed);
        let client = &self.clients[count % self.clients.len()];
        let device = format!("{PREFIX}-{}", count % DEVICES + 1);
        let sent = EchoPayload { n: count };
        let request = MethodRequest {
            payload: Some(to_raw_value(&sent).expect("a number serializes")),
            timeout_ms: None,
        };
        let response = client.invoke_method(&device, "echo", &request).await;
        let response = response.map_err(|e| HarnessError::new("a method call", e))?;
        match serde_json::from_str::<EchoPayload>(response.body.payload.get()) {
            Ok(echoed) if echoed == sent => Ok(()),
            _ => Err(HarnessError::Failed(format!(
                "call {count} returned an unexpected response: {}",
                response.raw
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_measured_values() {
        let times: Vec<f64> = (1..=100).map(f64::from).collect();
        assert_eq!((percentile(&times, 0.50), percentile(&times, 0.99)), (50.0, 99.0));
        assert_eq!(percentile(&[7.0], 0.99), 7.0);
        assert!(percentile(&[], 0.5).is_nan());
    }
}
