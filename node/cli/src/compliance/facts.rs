//! Reads what several controls need from the cluster.

use actors::time::Timestamp;
use node_api::audit::{ChainParams, ChainView, ChainsParams};
use node_api::client::ApiClient;
use node_api::cluster::ClusterView;
use node_api::dependencies::{DependencyKind, DependencyList};
use node_api::security::{ClusterSecurityView, NodeSecurityView};

use super::finding::{about, or_unknown, unknown, ControlEvidence, EvidenceResult};
use super::ComplianceArgs;
use crate::cluster::dependencies::PROBE_DEADLINE;
use crate::device::client;
use crate::failure::CliError;

/// A fact that could not be read makes the controls that need it unknown.
pub struct ComplianceFacts {
    pub cluster: Result<ClusterView, CliError>,
    pub security: Result<ClusterSecurityView, CliError>,
    pub dependencies: Result<DependencyList, CliError>,
    /// Each audit chain that has records, with the time of its oldest one.
    pub chains: Result<Vec<(ChainView, Timestamp)>, CliError>,
}

impl ComplianceFacts {
    pub async fn read(api: &ApiClient, args: &ComplianceArgs) -> Self {
        Self {
            dependencies: async { Ok(client(&args.target)?.probe_dependencies(PROBE_DEADLINE).await?.body) }.await,
            cluster: async { Ok(api.cluster().await?.body) }.await,
            security: async { Ok(api.cluster_security().await?.body) }.await,
            chains: chains(api).await,
        }
    }

    /// What was read from the backup store is evidence only if that is the directory which holds the backups.
    pub fn backup_mounts(&self) -> EvidenceResult {
        let probes = self.dependencies.iter().flat_map(|list| &list.items);
        let unmounted = probes.filter(|it| it.dependency == DependencyKind::Backup && it.marker_missing);
        Ok(unmounted
            .map(|it| unknown(format!("node {}: {}", it.node, it.detail)))
            .collect())
    }

    /// Has evidence about every member, including those that did not respond.
    pub fn per_node(&self, collect: &dyn Fn(&NodeSecurityView) -> EvidenceResult) -> EvidenceResult {
        let view = known(&self.security)?;
        let each = view
            .nodes
            .iter()
            .flat_map(|it| about(format!("node {}", it.node), or_unknown(collect(it))));
        Ok(each.chain(unavailable(&view.unavailable)).collect())
    }
}

pub fn known<T>(fact: &Result<T, CliError>) -> Result<&T, CliError> {
    fact.as_ref().map_err(Clone::clone)
}

pub fn unavailable(nodes: &[u64]) -> impl Iterator<Item = ControlEvidence> + '_ {
    nodes.iter().map(|node| unknown(format!("node {node} is unavailable")))
}

async fn chains(client: &ApiClient) -> Result<Vec<(ChainView, Timestamp)>, CliError> {
    let mut all = Vec::new();
    for head in client.list_audit_chains(&ChainsParams::default()).await?.body.chains {
        let oldest = ChainParams {
            limit: Some("1".to_owned()),
            ..ChainParams::default()
        };
        let page = client.read_audit_chain(&head.chain, &oldest).await?.body;
        all.extend(page.items.first().map(|it| (page.head, Timestamp(it.at_ms))));
    }
    Ok(all)
}
