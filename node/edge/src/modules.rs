//! Reads the health of an edge's modules from its twin: `desired.modules`, and the agent's `reported.module_status`.

use std::collections::BTreeMap;

use actors::device::{DeviceState, TwinSection};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::Deserialize;

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct ModuleHealth {
    pub state: String,
    pub sha256: Option<String>,
    pub restarts: u64,
    pub error: Option<String>,
}

impl ModuleHealth {
    pub fn is_healthy(&self) -> bool {
        self.state == "running"
    }
}

#[derive(Default, Deserialize)]
struct Desired {
    modules: BTreeMap<String, IgnoredAny>,
}

#[derive(Default, Deserialize)]
struct Reported {
    module_status: BTreeMap<String, ModuleHealth>,
}

/// One entry per desired module. Without `has_agent`, the reported state is outdated.
pub fn module_health(edge: &DeviceState, has_agent: bool) -> BTreeMap<String, ModuleHealth> {
    let mut reported = section::<Reported>(edge, TwinSection::Reported).module_status;
    let names = section::<Desired>(edge, TwinSection::Desired).modules.into_keys();
    let with_health = names.map(|name| {
        let mut health = reported.remove(&name).unwrap_or_else(|| ModuleHealth {
            state: "pending".into(),
            ..ModuleHealth::default()
        });
        if !has_agent {
            (health.state, health.error) = (
                "unknown".into(),
                Some("no recent report from `holdfast edge agent`".into()),
            );
        }
        (name, health)
    });
    with_health.collect()
}

/// Set if `desired.modules` cannot be read.
pub fn specification_problem(edge: &DeviceState) -> Option<String> {
    let desired = section::<serde_json::Value>(edge, TwinSection::Desired);
    (!desired.get("modules")?.is_object())
        .then(|| "desired.modules must be an object with one member per module".to_owned())
}

fn section<T: DeserializeOwned + Default>(state: &DeviceState, section: TwinSection) -> T {
    let json = state.twin.section(section).json.as_deref();
    json.and_then(|json| serde_json::from_str(json).ok())
        .unwrap_or_default()
}
