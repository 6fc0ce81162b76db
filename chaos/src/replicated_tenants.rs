//! Finds the devices of test runs in replicated tenants. Such devices reach the other stamp, but their run does not.

use node_api::query::{DeviceCountGroup, DeviceCountView};
use node_api::test_runs::{TestRunView, TestTenantPeerView};
use serde::Serialize;
use serde_json::json;
use simulator::target::test_run::{TestRunError, MARK_PREFIX};

use crate::target_cluster::{NodeHttpClient, TargetCluster};
use crate::test_runs::{client, DEADLINE};

/// A tenant that is or was replicated.
#[derive(Debug, Serialize)]
pub struct ReplicatedTenant {
    pub tenant: String,
    /// The other stamp; `None` if the replication has ended.
    pub stamp: Option<String>,
    pub foreign_runs: Vec<ForeignTestRun>,
    /// Why `foreign_runs` is unknown.
    pub error: Option<String>,
}

/// A run that has devices on this stamp, although this stamp will not remove them.
#[derive(Debug, Serialize)]
pub struct ForeignTestRun {
    pub id: String,
    pub devices: u64,
}

/// Omits the devices of `own_runs`.
pub fn search(site: &TargetCluster, own_runs: &[TestRunView]) -> Result<Vec<ReplicatedTenant>, TestRunError> {
    let foreign_run = |group: DeviceCountGroup| {
        let mark = group.values.values().next()?.to_json();
        let (id, devices) = (mark.as_str()?.strip_prefix(MARK_PREFIX)?.to_owned(), group.count);
        let is_foreign = own_runs.iter().all(|run| run.id != id);
        is_foreign.then_some(ForeignTestRun { id, devices })
    };
    let search = |TestTenantPeerView { tenant, stamp }| {
        let (groups, error) = match count_test_devices(site, &tenant) {
            Ok(counts) => (counts.groups.unwrap_or_default(), None),
            Err(error) => (Vec::new(), Some(error)),
        };
        ReplicatedTenant {
            tenant,
            stamp,
            foreign_runs: groups.into_iter().filter_map(foreign_run).collect(),
            error,
        }
    };
    let tenants = client(site, DEADLINE)?.list_with_tenants()?.replicated_tenants;
    Ok(tenants.into_iter().map(search).collect())
}

fn count_test_devices(site: &TargetCluster, tenant: &str) -> Result<DeviceCountView, String> {
    let http = NodeHttpClient::new(site).and_then(|http| http.for_tenant(Some(tenant)));
    let http = http.map_err(|error| error.to_string())?;
    let query = json!({ "where": format!("starts_with(enrolled, '{MARK_PREFIX}')"), "by": ["enrolled"] });
    let mut failure = "no node is known".to_owned();
    for node in site.current_nodes() {
        match http.call("POST", &node.http, "/api/v1/query", Some(&query), DEADLINE) {
            Ok(counts) => return serde_json::from_value(counts).map_err(|error| error.to_string()),
            Err(error) => failure = error.to_string(),
        }
    }
    Err(failure)
}
