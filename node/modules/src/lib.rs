//! `holdfast edge agent`: runs the signed programs that an edge's `desired.modules` names
//! (`docs/operate/edge-modules.md`).
//!
//! The agent is a separate process, because switching users needs privileges that the node must not have. It uses only
//! the node's HTTP API, and runs only what a key in a local file has signed.

#![allow(clippy::disallowed_methods)]

mod logs;
mod node;
mod process;
pub mod signature;
mod spec;
mod store;
mod supervisor;

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use node_api::edges::{DesiredModulesView, EdgeModuleStatus, ModuleReportBody};
use node_base::observe::recent::RecentLines;
use serde_json::Value;

use self::node::LocalNode;
use self::store::ModuleStore;
use self::supervisor::{ModuleHandle, ModuleReport};

pub const MODULES_MAX: u32 = 32;
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

pub struct AgentSettings {
    pub edge: String,
    pub http: SocketAddr,
    pub mqtt: SocketAddr,
    /// The node's operator token.
    pub token: String,
    /// The public keys that may sign modules. Read before each start of a module.
    pub keys_file: PathBuf,
    pub state_dir: PathBuf,
    /// The first of [`MODULES_MAX`] unused user ids. `None` runs the modules as the agent's user.
    pub first_uid: Option<u32>,
    /// The group of all modules, for example for serial ports. By default each has its own.
    pub gid: Option<u32>,
    pub own_log: RecentLines,
}

/// Runs until `stop` resolves, then stops the modules. They keep running while the node is unreachable.
pub async fn run(settings: AgentSettings, stop: impl Future<Output = ()>) -> io::Result<()> {
    let _lock = store::lock_root(&settings)?;
    let mut agent = ModuleAgent {
        node: Arc::new(LocalNode::new(settings).map_err(io::Error::other)?),
        modules: BTreeMap::new(),
        refused: BTreeMap::new(),
    };
    for store in ModuleStore::open_all(&agent.node.settings)? {
        agent
            .modules
            .insert(store.name.clone(), ModuleHandle::spawn(agent.node.clone(), store));
    }
    tokio::select! {
        () = stop => {}
        () = agent.follow_node() => {}
    }
    futures::future::join_all(agent.modules.into_values().map(ModuleHandle::stop)).await;
    Ok(())
}

struct ModuleAgent {
    node: Arc<LocalNode>,
    modules: BTreeMap<String, ModuleHandle>,
    /// Desired modules that have no supervisor, with the reason.
    refused: BTreeMap<String, (Value, String)>,
}

impl ModuleAgent {
    async fn follow_node(&mut self) {
        let mut last_error = None;
        loop {
            let result = self.node.report(&self.report()).await;
            if let Some(error) = result
                .as_ref()
                .err()
                .filter(|error| last_error.as_ref() != Some(*error))
            {
                tracing::warn!(error, "failed to read the desired modules from the node; retrying");
            }
            for request in result.iter().flat_map(|desired| &desired.log_requests) {
                // If this fails, the node repeats the request.
                let _ = self.node.send_log(&logs::answer(&self.node.settings, request)).await;
            }
            last_error = result.map(|desired| self.reconcile(desired)).err();
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    }

    fn report(&self) -> ModuleReportBody {
        let mut report = ModuleReportBody::default();
        for (name, module) in &self.modules {
            let ModuleReport {
                status,
                outcome,
                healthy,
            } = module.status();
            if let (Some(Err(_)), Some(spec)) = (&outcome, healthy) {
                report.last_healthy_modules.insert(name.clone(), spec);
            }
            match outcome {
                Some(Ok(spec)) => report.modules.insert(name.clone(), spec),
                Some(Err(spec)) => report.failed_modules.insert(name.clone(), spec),
                None => None,
            };
            report.module_status.insert(name.clone(), status);
        }
        for (name, (spec, reason)) in self.refused.iter().take(MODULES_MAX as usize) {
            report.failed_modules.insert(name.clone(), spec.clone());
            report.module_status.insert(
                name.clone(),
                EdgeModuleStatus {
                    state: "rejected".to_owned(),
                    error: Some(reason.clone()),
                    ..EdgeModuleStatus::default()
                },
            );
        }
        report
    }

    fn reconcile(&mut self, view: DesiredModulesView) {
        let (mut desired, attempts) = (view.modules, view.attempts);
        self.modules.retain(|_, module| !module.has_ended());
        self.refused.clear();
        for (name, spec) in &desired {
            if let Err(reason) = self.add(name) {
                self.refused.insert(name.clone(), (spec.clone(), reason));
            }
        }
        self.modules.iter().for_each(|(name, module)| {
            module.set_desired(desired.remove(name), attempts.get(name).copied().unwrap_or(0))
        });
    }

    fn add(&mut self, name: &str) -> Result<(), String> {
        if self.modules.contains_key(name) {
            return Ok(());
        }
        spec::check_name(name)?;
        let slot = (0..MODULES_MAX).find(|slot| self.modules.values().all(|module| module.slot != *slot));
        let slot = slot.ok_or_else(|| format!("an edge runs at most {MODULES_MAX} modules"))?;
        let store = ModuleStore::create(&self.node.settings, name, slot)
            .map_err(|error| format!("failed to create its directory: {error}"))?;
        self.modules
            .insert(name.to_owned(), ModuleHandle::spawn(self.node.clone(), store));
        Ok(())
    }
}
