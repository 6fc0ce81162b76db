//! Drills with an upstream cluster and its edges.

mod fleet;
mod offline;
mod scope;

use std::path::Path;
use std::time::Instant;

use node_api::client::ApiRequest;
use node_api::telemetry::{TelemetryItem, TelemetryList};
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{DrillFailure, DrillLog, ScriptOptions, SHARDS};
use crate::edge_site::EdgeSite;
use crate::harness::{HarnessError, Interrupt};
use crate::local_cluster::{LocalCluster, LocalClusterOptions};
use crate::ports::PORTS_PER_NODE;
use crate::scripted;

pub use offline::OFFLINE;
pub use scope::{ForgedOutcome, ForgedRequest, ForgedUplink, UplinkForger, SCOPE};

type Result<T = (), E = DrillFailure> = std::result::Result<T, E>;

/// The temporary clusters of a drill.
struct Deployment {
    sites: Vec<EdgeSite>,
    upstream: LocalCluster,
    log: DrillLog,
    interrupt: Interrupt,
    started: Instant,
}

impl Deployment {
    /// `env` is for the edges.
    fn start(
        options: &ScriptOptions,
        names: &[&'static str],
        env: &[(&'static str, String)],
        interrupt: Interrupt,
    ) -> Result<Self, HarnessError> {
        node_command::progress::warn(&format!(
            "starting an upstream cluster of {} nodes, and {}",
            options.nodes,
            names.join(" and ")
        ));
        let plan = |first_node: u16| LocalClusterOptions {
            base_port: options
                .base_port
                .map(|base| base.saturating_add(first_node * PORTS_PER_NODE)),
            ..LocalClusterOptions::default()
        };
        let upstream = LocalCluster::up(
            options.launcher,
            LocalClusterOptions {
                nodes: options.nodes,
                shards: Some(SHARDS),
                ..plan(0)
            },
            &interrupt,
        )?;
        let sites = (options.nodes..).zip(names).map(|(node, name)| {
            EdgeSite::start(
                (
                    name,
                    LocalClusterOptions {
                        env: env.to_vec(),
                        ..plan(node)
                    },
                ),
                &upstream,
                options.launcher,
                &interrupt,
            )
        });
        let sites = sites.collect::<Result<Vec<_>, _>>()?;
        Ok(Self {
            log: DrillLog::new(u64::from(options.nodes) + names.len() as u64),
            sites,
            upstream,
            interrupt,
            started: Instant::now(),
        })
    }

    fn finish(mut self, outcome: Result, out: &Path) -> DrillLog {
        scripted::save_logs(out, "upstream", &self.upstream);
        self.sites
            .iter()
            .for_each(|site| scripted::save_logs(out, site.name, &site.node));
        let outcome = self.interrupt.check().map_err(DrillFailure::from).and(outcome);
        (self.log.failure, self.log.to_us) = (outcome.err(), self.elapsed_us());
        self.log
    }

    fn elapsed_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    /// Runs one action of the script, and records it as a fault.
    fn step<T>(&mut self, id: &str, what: &str, action: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.log.begin_step(("edge", id), what, self.elapsed_us());
        let result = action(self);
        self.log.end_step(self.elapsed_us());
        result
    }

    fn write(&self, method: Method, path: &str, body: Value) -> Result {
        request::<Value>(&self.upstream, method, path, Some(body)).map(drop)
    }

    fn synchronize(&self) -> Result {
        self.sites
            .iter()
            .try_for_each(EdgeSite::synchronize)
            .map_err(|error| DrillFailure::Product(error.to_string()))
    }

    /// All messages of a device upstream.
    fn telemetry(&self, device: &str) -> Result<Vec<TelemetryItem>> {
        let (mut items, mut after) = (Vec::new(), Some(0));
        while let Some(seq) = after {
            let page: TelemetryList = read(
                &self.upstream,
                &format!("devices/{device}/telemetry?limit=1000&after_seq={seq}"),
            )?;
            items.extend(page.items);
            after = page.next;
        }
        Ok(items)
    }
}

fn read<T: DeserializeOwned>(cluster: &LocalCluster, path: &str) -> Result<T> {
    request(cluster, Method::GET, path, None)
}

/// `path` follows `/api/v1/`.
fn request<T: DeserializeOwned>(cluster: &LocalCluster, method: Method, path: &str, body: Option<Value>) -> Result<T> {
    let path = &format!("/api/v1/{path}");
    let request = ApiRequest {
        path,
        body: body.map(|body| ("application/json", body)),
        ..ApiRequest::default()
    };
    let response = cluster
        .runtime()
        .block_on(cluster.clients()[0].send(method, request))
        .and_then(|response| response.parse::<T>());
    response
        .map(|response| response.body)
        .map_err(|error| DrillFailure::Product(format!("{path}: {error}")))
}

/// The descriptions of the expectations that do not hold.
fn unmet(expectations: impl IntoIterator<Item = (bool, &'static str)>) -> Vec<String> {
    expectations
        .into_iter()
        .filter(|(holds, _)| !holds)
        .map(|(_, violation)| violation.to_owned())
        .collect()
}
