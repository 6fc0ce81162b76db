//! Creates the devices of a drill, and identifies them in the cluster by the tenants and IDs of its fleets. The cluster's
//! other devices may have similar IDs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use node_api::test_runs::TestRunKind;
use serde_json::Value;
use simulator::drive::ingest::escape;
use simulator::plan::names;
use simulator::plan::roster::FleetRoster;
use simulator::scenario::LoadedScenario;
use simulator::target::devices::{TestDevices, TestDevicesError, TestDevicesOptions};

use super::{DrillEnvironment, DrillError, DrillReporter, DrillRunOptions};
use crate::fault_step::FaultStep;
use crate::proxy::DeviceFilter;
use crate::target_cluster::{NodeHttpClient, TargetNode};
use crate::test_runs::{NoticePrinter, TestDevicesGuard};

const PAGE_SIZE: usize = 1_000;
/// Maximum number of pages in a count of connected devices.
const PAGES_MAX: usize = 1_000;

/// Starts the drill's test run and creates its devices. `rule` is the name of the rule that the drill will create.
pub fn start_test_run(
    loaded: &mut LoadedScenario,
    (options, rule): (&DrillRunOptions, Option<&str>),
    environment: &mut DrillEnvironment,
    reporter: &dyn DrillReporter,
) -> Result<Option<TestDevicesGuard>, DrillError> {
    let dir = std::path::absolute(options.out.join("run")).map_err(TestDevicesError::from)?;
    let is_interrupted = || reporter.is_interrupted();
    let printer = NoticePrinter(&is_interrupted);
    let options = TestDevicesOptions {
        kind: TestRunKind::Drill,
        needs_keys_only: environment.is_temporary,
        ..Default::default()
    };
    // The rounds of a soak test share one fault agent, whose journal must not accumulate their entries.
    environment.agent.run_cleanups()?;
    let Some(devices) = TestDevices::plan(loaded, &dir, options, &printer)? else {
        return Ok(None);
    };
    let mut guard = TestDevicesGuard::new(devices, reporter.signals());
    let (agent, devices) = (&mut environment.agent, guard.devices());
    agent.register_cleanup("test-devices", FaultStep::TestDevices { dir })?;
    devices.create(loaded, &printer)?;
    if let Some(name) = rule {
        devices.add_rule(name).map_err(TestDevicesError::from)?;
    }
    environment.site.test_run = devices.reference().map(|run| run.id.clone());
    agent.test_run(environment.site.test_run.as_deref())?;
    Ok(Some(guard))
}

pub struct DrillDevices {
    pub tenants: Vec<TenantDevices>,
    /// The filter that selects each fleet, by name.
    fleets: BTreeMap<String, DeviceFilter>,
    /// The temporary tenant, which takes the place of the default tenant.
    temporary_tenant: Option<String>,
}

/// The devices of a drill in one tenant.
#[derive(Clone, Debug)]
pub struct TenantDevices {
    /// `None` means the tenant of the token.
    pub tenant: Option<String>,
    pub ids: BTreeSet<String>,
    /// The number of each ID in the history.
    subjects: BTreeMap<String, u32>,
    /// The fixed start of each fleet's IDs.
    prefixes: BTreeSet<String>,
}

impl DrillDevices {
    /// `prefix` starts the IDs of the fleets that have no `id` pattern of their own.
    pub fn new(loaded: &LoadedScenario, prefix: &str) -> Self {
        let roster = FleetRoster::new(loaded);
        let (mut tenants, mut fleets) = (BTreeMap::new(), BTreeMap::new());
        for (at, fleet) in loaded.scenario.fleet.iter().enumerate() {
            let (tenant, pattern) = (loaded.scenario.tenant(fleet), names::pattern(fleet));
            let devices = tenants.entry(tenant).or_insert_with(|| TenantDevices {
                tenant: tenant.map(str::to_owned),
                ids: BTreeSet::new(),
                subjects: BTreeMap::new(),
                prefixes: BTreeSet::new(),
            });
            for subject in roster.subjects_of(at) {
                let id = roster.subject_id(loaded, subject).0;
                devices.subjects.insert(id.clone(), subject);
                devices.ids.insert(id);
            }
            let fixed = pattern.split("${").next().unwrap_or_default();
            let fixed = if fixed.starts_with(prefix) { prefix } else { fixed };
            devices.prefixes.insert(fixed.to_owned());
            let numbers = fleet.first..fleet.first.saturating_add(fleet.count);
            fleets.insert(fleet.name.clone(), DeviceFilter::Pattern { pattern, numbers });
        }
        let is_temporary = |name: &String| loaded.test_run.as_ref().is_some_and(|run| name.ends_with(&run.id));
        Self {
            tenants: tenants.into_values().collect(),
            fleets,
            temporary_tenant: loaded.scenario.target.tenant.clone().filter(is_temporary),
        }
    }

    /// Replaces the fleet names in client faults with the IDs of those fleets.
    pub fn resolve_fleets(&self, mut steps: Vec<FaultStep>) -> Vec<FaultStep> {
        for step in &mut steps {
            if let FaultStep::Toxic { only: Some(only), .. } = step {
                let resolved = match &*only {
                    DeviceFilter::Fleet(name) => self.fleets.get(name).cloned(),
                    DeviceFilter::Tenant(name) if name == "default" => {
                        self.temporary_tenant.clone().map(DeviceFilter::Tenant)
                    }
                    _ => None,
                };
                if let Some(resolved) = resolved {
                    *only = resolved;
                }
            }
        }
        steps
    }

    /// Counts the devices that the cluster lists as connected; `None` if no node responds.
    pub fn connected(&self, http: &NodeHttpClient, nodes: &[TargetNode]) -> Option<u32> {
        let count = |devices: &TenantDevices| {
            let http = http.for_tenant(devices.tenant.as_deref()).ok()?;
            let mut nodes = nodes.iter();
            let listed = nodes.find_map(|node| devices.list(&http, &node.http, "connected AND "))?;
            Some(listed.len() as u32)
        };
        self.tenants.iter().map(count).sum()
    }

    /// The shard of each subject that the cluster lists.
    pub fn shards(&self, http: &NodeHttpClient, nodes: &[TargetNode]) -> BTreeMap<u32, u16> {
        let list = |devices: &TenantDevices| {
            let http = http.for_tenant(devices.tenant.as_deref()).ok()?;
            nodes.iter().find_map(|node| devices.list(&http, &node.http, ""))
        };
        self.tenants.iter().filter_map(list).flatten().collect()
    }

    /// Polls until no device is listed as connected or the timeout expires, and returns the last count.
    pub fn connected_after_disconnect(
        &self,
        http: &NodeHttpClient,
        nodes: &[TargetNode],
        timeout: Duration,
    ) -> Option<u32> {
        let deadline = Instant::now() + timeout;
        loop {
            let listed = self.connected(http, nodes);
            if listed == Some(0) || Instant::now() >= deadline {
                return listed;
            }
            std::thread::sleep(Duration::from_millis(300));
        }
    }
}

impl TenantDevices {
    /// An expression that matches all these devices, and possibly others with similar IDs.
    pub fn condition(&self) -> String {
        // A range, unlike `LIKE`, has no wildcards and a cost that is independent of its length.
        let range = |prefix: &String| {
            let mut ids = self.ids.iter().filter(|id| id.starts_with(prefix));
            let first = ids.next()?;
            let last = ids.next_back().unwrap_or(first);
            Some(format!("(id >= {} AND id <= {})", quoted(first), quoted(last)))
        };
        let ranges: Vec<String> = self.prefixes.iter().filter_map(range).collect();
        format!("({})", ranges.join(" OR "))
    }

    /// The subject and shard of each of these devices that matches. `filter` is empty or ends with `AND`.
    fn list(&self, http: &NodeHttpClient, node: &str, filter: &str) -> Option<Vec<(u32, u16)>> {
        let condition = escape(&format!("{filter}{}", self.condition()));
        let (mut found, mut cursor) = (Vec::new(), String::new());
        let locate = |item: &Value| {
            Some((
                *self.subjects.get(item["id"].as_str()?)?,
                item["shard"].as_u64()? as u16,
            ))
        };
        for _ in 0..PAGES_MAX {
            let path = format!("/api/v1/devices?where={condition}&limit={PAGE_SIZE}{cursor}");
            let page: Value = http.get(node, &path).ok()?;
            found.extend(page["items"].as_array()?.iter().filter_map(locate));
            match page["next"].as_str() {
                Some(next) => cursor = format!("&cursor={next}"),
                None => return Some(found),
            }
        }
        None
    }
}

/// A text literal of the expression language.
pub fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_are_found_by_the_tenant_and_pattern_of_their_fleet() {
        let text = r#"
            name = "t"
            target = { mqtt = ["127.0.0.1:1"] }
            phase = [{ kind = "steady", duration = "1s" }]
            fleet = [
                { name = "a", profile = "constant", count = 2, id = "drill7-a-${n}" },
                { name = "b", profile = "constant", count = 2, id = "drill7-b-${n}" },
                { name = "c", profile = "constant", count = 3, id = "car_${n:2}", first = 9, tenant = "acme" },
            ]"#;
        let loaded = simulator::scenario::parse(std::path::Path::new("t"), text.into()).unwrap();
        let devices = DrillDevices::new(&loaded, "drill7");
        let [default, acme] = &devices.tenants[..] else {
            panic!("expected two tenants")
        };
        assert_eq!((default.ids.len(), default.prefixes.len()), (4, 1));
        assert_eq!(acme.tenant.as_deref(), Some("acme"));
        assert_eq!(acme.condition(), "((id >= 'car_09' AND id <= 'car_11'))");
    }
}
