//! Extends the scope of an edge to the children of its gateway devices and to module identities.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use actors::id::{DeviceId, DeviceKey};
use actors::ports::CallError;
use cluster::api::{digest_of, ScopeEntry};
use cluster::requests::edge_children::{ChildLink, ChildPage};
use cluster::requests::edges::EdgeScope;
use tokio::time::{timeout, Instant};

use super::EdgeHub;
use crate::calls::edge_scope;
use crate::protocol::{EdgeReport, FetchResult, WholeFetch, WholeFetchResponse};
use crate::{lock, Result};

/// An edge may have thousands of children to adopt.
const CHILDREN_DEADLINE: Duration = Duration::from_secs(60);
/// How often an edge that cannot serve children is checked for them, and how long a poll waits for that.
const STRANDED_INTERVAL: Duration = Duration::from_secs(300);
const STRANDED_TIMEOUT: Duration = Duration::from_secs(2);
const STRANDED: &str = "the edge cannot serve the children of its gateway devices, and rejects their messages";

/// For each edge that cannot serve children: one that it has, and when to look again.
pub(super) type StrandedChildren = Mutex<BTreeMap<DeviceKey, (Option<DeviceId>, Instant)>>;

/// A mirror that was last synchronized without its extras then differs from upstream. 0 still means incomplete.
fn whole_digest(digest: u64) -> u64 {
    if digest == 0 {
        0
    } else {
        digest_of(&digest)
    }
}

impl EdgeHub {
    /// The devices that are assigned to the edge, and all their descendants.
    async fn scan_family(&self, edge: &DeviceKey) -> Result<(EdgeScope, ChildPage), CallError> {
        let scope = edge_scope(&self.cluster, edge).await?;
        let parents = scope.devices.iter().map(|it| it.entry.device.clone());
        let parents = parents.filter(|id| *id != edge.device).collect();
        let definitions = Some(self.cluster.policy().get().rules.definitions_version);
        let end = Instant::now() + CHILDREN_DEADLINE;
        Ok((
            scope,
            self.cluster.descendants(edge.tenant, parents, definitions, end).await?,
        ))
    }

    /// The devices that belong to the edge including its own, sorted by id. With `adopts`, descendants that have missed
    /// a change of their parent join it.
    pub(super) async fn whole_scope(&self, edge: &DeviceKey, adopts: bool) -> Result<EdgeScope, CallError> {
        let (mut scope, mut children) = self.scan_family(edge).await?;
        if adopts {
            self.correct_links(edge, &children.links, true).await?;
        } else {
            let links = children
                .links
                .iter()
                .filter(|it| it.edge.as_ref() == Some(&edge.device));
            let adopted: BTreeSet<_> = links.map(|it| &it.device).collect();
            children.scope.devices.retain(|it| adopted.contains(&it.entry.device));
        }
        scope.rules.merge(children.scope.rules);
        scope.devices.extend(children.scope.devices);
        scope.devices.sort_by(|a, b| a.entry.device.cmp(&b.entry.device));
        scope.devices.dedup_by(|a, b| a.entry.device == b.entry.device);
        Ok(scope)
    }

    /// Refreshes the links that contradict `belongs`, which may itself be outdated by now.
    async fn correct_links(&self, edge: &DeviceKey, links: &[ChildLink], belongs: bool) -> Result<(), CallError> {
        let wrong = links
            .iter()
            .filter(|it| (it.edge.as_ref() == Some(&edge.device)) != belongs);
        let end = Instant::now() + CHILDREN_DEADLINE;
        self.cluster
            .refresh_links(edge.tenant, wrong.cloned().collect(), end)
            .await
    }

    pub(super) async fn list_whole_scope(&self, edge: &DeviceKey, known: u64) -> Result<Option<Vec<ScopeEntry>>> {
        self.deliver_first_settings(edge).await?;
        let _permit = self.scans.acquire().await;
        let devices = self.whole_scope(edge, true).await?.devices.into_iter();
        let entries = devices.map(|device| ScopeEntry {
            digest: whole_digest(device.entry.digest),
            ..device.entry
        });
        let entries: Vec<_> = entries.collect();
        Ok((digest_of(&entries) != known).then_some(entries))
    }

    pub(super) async fn fetch_whole(&self, edge: &DeviceKey, devices: Vec<WholeFetch>) -> Result<WholeFetchResponse> {
        let asked = devices
            .iter()
            .map(|it| (it.fetch.device.clone(), it.fetch.known.is_some()));
        let asked: Vec<_> = asked.collect();
        let mut results = self.snapshots(edge, devices, true).await;
        let (mut joined, mut left) = (BTreeSet::new(), BTreeSet::new());
        for ((device, is_known), (result, _)) in asked.into_iter().zip(&mut results) {
            match result {
                FetchResult::Device(snapshot, _) => {
                    snapshot.digest = whole_digest(snapshot.digest);
                    joined.extend((!is_known && device != edge.device).then_some(device));
                }
                FetchResult::OutOfScope if is_known => left.extend([device]),
                FetchResult::OutOfScope | FetchResult::Failed(_) => {}
            }
        }
        self.follow_parents(edge, left, false).await?;
        let children = self.follow_parents(edge, joined, true).await?;
        Ok(WholeFetchResponse { results, children })
    }

    /// Returns the descendants of devices that have joined or left the edge, after they have followed.
    async fn follow_parents(
        &self,
        edge: &DeviceKey,
        parents: BTreeSet<DeviceId>,
        belongs: bool,
    ) -> Result<Vec<DeviceId>> {
        if parents.is_empty() {
            return Ok(Vec::new());
        }
        let _permit = self.scans.acquire().await;
        let end = Instant::now() + CHILDREN_DEADLINE;
        let links = self.cluster.descendants(edge.tenant, parents, None, end).await?.links;
        self.correct_links(edge, &links, belongs).await?;
        Ok(links.into_iter().map(|link| link.device).collect())
    }

    /// Gives the report of an edge that cannot serve children a problem while it has some. Returns whether the report
    /// has changed.
    pub(super) async fn flag_stranded_children(&self, edge: &DeviceKey, report: &mut EdgeReport) -> bool {
        if report.mirrors_children {
            lock(&self.stranded).remove(edge);
            return false;
        }
        let known = lock(&self.stranded).get(edge).cloned();
        let child = match known {
            Some((child, due)) if Instant::now() < due => child,
            _ => {
                // All edges poll again when a node has restarted.
                let scan = async {
                    let _permit = self.scans.acquire().await;
                    self.scan_family(edge).await
                };
                let (child, pause) = match timeout(STRANDED_TIMEOUT, scan).await {
                    Ok(Ok((_, children))) => {
                        let mut ids = children.links.into_iter().map(|link| link.device);
                        (ids.find(DeviceId::is_device), STRANDED_INTERVAL)
                    }
                    _ => (known.and_then(|(child, _)| child), STRANDED_INTERVAL / 10),
                };
                lock(&self.stranded).insert(edge.clone(), (child.clone(), Instant::now() + pause));
                child
            }
        };
        let before = report.problems.clone();
        report.problems.retain(|problem| !problem.starts_with(STRANDED));
        report.problems.extend(child.map(|child| {
            format!("{STRANDED}, such as those of {child}; upgrade the edge, and run `holdfast cluster upgrade --finish` on it")
        }));
        report.problems != before
    }
}
