//! Derives cluster health issues, each with a recommended action. The API and `holdfast cluster status` share this
//! logic: the API supplies one node's view, and the CLI supplies the reports of all nodes and the state of local
//! processes.

use std::collections::BTreeSet;
use std::path::PathBuf;

use actor_types::id::is_same_host;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Replication lag, in log entries, above which a health issue is reported for a leader of an earlier version.
pub const LAG_THRESHOLD: u64 = 10_000;

/// A health issue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Worry)]
pub struct HealthIssue {
    /// Whether service is degraded or data is at risk.
    pub serious: bool,
    pub what: String,
    /// Recommended action.
    pub advice: String,
    /// When the reporting node first detected the issue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
}

/// A reason why a node is unhealthy, as the node itself reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeHealthIssueView {
    /// Identifier of the reason, such as `disk_stalled`.
    pub reason: String,
    /// Public description.
    pub says: String,
    /// Details for operators, which may name files and peers. May be empty.
    pub detail: String,
    pub may_lead: bool,
    /// Whether devices should be sent to the node: `welcome`, `elsewhere` (other nodes are preferred) or `no`.
    pub devices: String,
}

/// The observed state of one node.
#[derive(Clone, Debug, Default)]
pub struct NodeRow {
    pub id: u64,
    pub zone: String,
    /// The state as named by the API, or `stopped` or `silent` for a local process.
    pub state: String,
    pub version: String,
    /// The highest supported feature level, if reported.
    pub level: Option<u16>,
    pub mqtt: String,
    pub http: String,
    pub peer: String,
    pub leads: usize,
    pub replicas: u32,
    pub fault: Option<String>,
    pub repaired: Option<String>,
    /// Health problems reported by the node itself.
    pub unfit: Vec<NodeHealthIssueView>,
    pub pid: Option<u32>,
    /// Log file path; `None` if the node is managed externally.
    pub log: Option<PathBuf>,
    /// The fatal log message, if the node exited by itself.
    pub exit_message: Option<String>,
}

/// The state of one shard according to its leader, or else to the replica with the highest term.
#[derive(Clone, Debug, Default)]
pub struct ShardRow {
    pub id: String,
    pub leader: Option<u64>,
    pub term: u64,
    pub applied: u64,
    pub voters: Vec<u64>,
    pub progress: Option<crate::cluster::ShardProgressView>,
    pub lag_max: u64,
    pub lags: Vec<(u64, u64)>,
    pub faults: Vec<(u64, String)>,
}

/// Input to the health evaluation.
pub struct HealthInput<'a> {
    pub nodes: &'a [NodeRow],
    /// Includes the catalog.
    pub shards: &'a [ShardRow],
    /// Total number of shards, including those with unknown state.
    pub shard_count: usize,
    pub replication: u8,
    /// Arguments that select the cluster in suggested commands, such as `--dir DIR`. Empty for the default.
    pub cluster_args: &'a str,
    /// The same for externally managed nodes.
    pub remote_cluster_args: &'a str,
}

impl HealthInput<'_> {
    /// Returns all health issues, serious ones first.
    pub fn issues(&self) -> Vec<HealthIssue> {
        let mut issues = HealthIssueList(Vec::new());
        for row in self.nodes {
            self.node(row, &mut issues);
        }
        self.check_all_unhealthy(&mut issues);
        self.check_leaderless(&mut issues);
        for shard in self.shards {
            self.shard(shard, &mut issues);
        }
        issues.0.extend(crate::in_sync::issues(self.nodes, self.shards));
        self.unknown(&mut issues);
        self.check_leader_balance(&mut issues);
        self.check_replication(&mut issues);
        self.check_versions(&mut issues);
        issues.0.sort_by_key(|issue| !issue.serious);
        issues.0
    }

    /// Formats a command that the user can run.
    fn format_command(&self, command: &str) -> String {
        format_command(command, self.cluster_args)
    }

    fn node(&self, row: &NodeRow, issues: &mut HealthIssueList) {
        let id = row.id;
        let cluster_args = match row.log {
            Some(_) => self.cluster_args,
            None => self.remote_cluster_args,
        };
        let node_command = |command: &str| format_command(command, cluster_args);
        let (log, start, restart) = match &row.log {
            Some(log) => (
                log.display().to_string(),
                node_command(&format!("start {id}")),
                format!("{} and start it again", node_command(&format!("stop {id}"))),
            ),
            None => (
                "its log".to_owned(),
                "start it on its host".to_owned(),
                "restart it on its host".to_owned(),
            ),
        };
        let pid = row.pid.unwrap_or(0);
        let is_successor = |other: &NodeRow| other.id != id && is_same_host(other.id, id) && other.state == "up";
        match row.state.as_str() {
            "down" if self.nodes.iter().any(is_successor) => issues.serious(
                format!("node {id} is being replaced: its host has rejoined with another disk"),
                "no action needed; stop no other node until it is removed",
            ),
            "stopped" => issues.serious(
                format!("node {id} is not running"),
                format!("{start}; check the end of {log} for the cause"),
            ),
            "silent" => issues.serious(
                format!("node {id} (pid {pid}) is running but does not respond"),
                format!("check the end of {log}; resume a paused process with `kill -CONT {pid}`"),
            ),
            "down" => issues.serious(
                format!("node {id} does not respond to its peers"),
                format!("check the end of {log}, then {restart}"),
            ),
            "damaged" if row.unfit.iter().any(is_host_issue) => issues.serious(
                format!("node {id} is down: {}", row.fault.as_deref().unwrap_or("see its log")),
                "resolve that cause; the host then rejoins by itself (docs/operate/repair.md)",
            ),
            "damaged" => issues.serious(
                format!(
                    "node {id} is damaged and quarantined: {}",
                    row.fault.as_deref().unwrap_or("see its log")
                ),
                format!(
                    "replace it with {}; the other nodes keep serving",
                    node_command(&format!("repair {id}"))
                ),
            ),
            "rebuilding" => issues.serious(
                format!("node {id} is being rebuilt: its applied state was corrupt or lost"),
                "no action needed: it is recovering from the other replicas; check again later",
            ),
            "leaving" => issues.warning(
                format!("node {id} is leaving; its replicas are being moved"),
                format!("{} shows the progress", node_command("rebalance")),
            ),
            "joining" => issues.serious(
                format!("node {id} was admitted but has not joined"),
                format!("{start}, or {}", node_command(&format!("remove {id}"))),
            ),
            "draining" | "drained" => issues.warning(
                format!("node {id} is {} and accepts no new connections", row.state),
                format!("after maintenance, run {}", node_command(&format!("undrain {id}"))),
            ),
            _ => {}
        }
        if let Some(repaired) = &row.repaired {
            issues.warning(
                format!("node {id}: {repaired}"),
                "check the disk; remove the corrupt copy when you no longer need it",
            );
        }
        if let Some(message) = &row.exit_message {
            issues.serious(
                format!("node {id} exited with: {message}"),
                "see docs/operate/troubleshooting.md for this message",
            );
        }
        for unfit in row.unfit.iter().filter(|unfit| !is_implied_by_state(unfit, row)) {
            issues.unfit(id, unfit);
        }
    }

    /// Reports when all running nodes are drained or unable to lead.
    fn check_all_unhealthy(&self, issues: &mut HealthIssueList) {
        let answering = || self.nodes.iter().filter(|row| !is_offline(row));
        let all = |is: &dyn Fn(&NodeRow) -> bool| answering().next().is_some() && answering().all(is);
        if let Some(first) = answering().next().filter(|_| all(&NodeRow::is_drained)) {
            let undrain = self.format_command(&format!("undrain {}", first.id));
            issues.serious(
                "all running nodes are drained: no device can connect",
                format!("{undrain} returns a node to service"),
            );
        } else if all(&|row| row.unfit.iter().any(|unfit| !unfit.may_lead)) {
            issues.serious(
                "no node is healthy enough to lead: devices are rejected or get degraded service",
                "fix the issues reported for each node",
            );
        }
    }

    /// Reports all leaderless shards as one issue, because they share a cause.
    fn check_leaderless(&self, issues: &mut HealthIssueList) {
        let without = self.shards.iter().filter(|shard| shard.leader.is_none());
        let (catalog, devices): (Vec<_>, Vec<_>) = without.partition(|shard| shard.is_catalog());
        let all = self.shards.iter().filter(|shard| !shard.is_catalog()).count();
        let mut what = Vec::new();
        if !devices.is_empty() {
            what.push(format!(
                "{} of {all} shards have no leader, so their devices cannot write",
                devices.len()
            ));
        }
        if !catalog.is_empty() {
            what.push("the catalog has no leader, so drains and configuration changes fail".to_owned());
        }
        if !what.is_empty() {
            let mut faults = catalog.iter().chain(&devices).flat_map(|shard| &shard.faults);
            let advice = if faults.any(|(_, fault)| fault.starts_with("halted")) {
                "recover the halted replicas; see replica_halted in docs/operations"
            } else {
                "start enough nodes to restore quorum; leader election then takes seconds"
            };
            issues.serious(what.join("; "), advice);
        }
    }

    fn shard(&self, shard: &ShardRow, issues: &mut HealthIssueList) {
        let name = if shard.is_catalog() {
            "the catalog".to_owned()
        } else {
            format!("shard {}", shard.id)
        };
        for (node, lag) in shard
            .lags
            .iter()
            .filter(|(_, lag)| *lag > LAG_THRESHOLD && shard.progress.is_none())
        {
            let runs = self.nodes.iter().any(|row| row.id == *node && !is_offline(row));
            let advice = if runs {
                "it catches up automatically; check in a minute that the lag is decreasing".to_owned()
            } else {
                format!("it cannot catch up while node {node} is not running")
            };
            issues.warning(format!("{name} on node {node} is {lag} entries behind"), advice);
        }
        for (node, fault) in shard.faults.iter().filter(|(_, fault)| !fault.starts_with("halted")) {
            issues.warning(
                format!("{name} on node {node} is out of service: {fault}"),
                "the other replicas keep serving; a rebuilding replica recovers automatically",
            );
        }
    }

    fn unknown(&self, issues: &mut HealthIssueList) {
        let known = self.shards.iter().filter(|shard| !shard.is_catalog()).count();
        if known >= self.shard_count {
            return;
        }
        let unknown = format!(
            "{} of {} shards are unknown",
            self.shard_count - known,
            self.shard_count
        );
        issues.serious(
            match known {
                0 => format!("{unknown}: none of the queried nodes responded"),
                _ => format!("{unknown} to the nodes that responded"),
            },
            format!(
                "start the nodes with {}; for nodes on other hosts, query one with --url",
                self.format_command("up")
            ),
        );
    }

    /// Reports nodes on an older version, which holds back the cluster's feature level.
    fn check_versions(&self, issues: &mut HealthIssueList) {
        // A node that has never registered has no known version.
        let registered = || self.nodes.iter().filter(|row| !row.version.is_empty());
        let levels = || registered().filter_map(|row| Some((row, row.level?)));
        let highest = levels().map(|(_, level)| level).max();
        let behind: Vec<&NodeRow> = levels()
            .filter(|(_, level)| Some(*level) < highest)
            .map(|(row, _)| row)
            .collect();
        if let [first, ..] = behind[..] {
            let ids: Vec<String> = behind.iter().map(|row| row.id.to_string()).collect();
            issues.warning(
                format!(
                    "older versions run on nodes {} ({}): the cluster only uses features that they support",
                    ids.join(", "),
                    first.version
                ),
                "upgrade them too; see docs/operate/upgrade.md for the upgrade and rollback procedures",
            );
        }
    }

    /// Reports several nodes with replication factor 1, which provides no redundancy.
    fn check_replication(&self, issues: &mut HealthIssueList) {
        let count = self.nodes.len();
        if self.replication != 1 || count < 2 {
            return;
        }
        let is_local = self.nodes.iter().any(|row| row.log.is_some());
        issues.warning(
            format!("each shard has one replica, on one of {count} nodes: if a node stops, its shards are unavailable"),
            match count {
                2 if is_local => format!("add a third node to get three replicas: {}", self.format_command("add")),
                2 => "add a third node to get three replicas; see docs/operate/scaling.md".to_owned(),
                _ => self.format_command("rebalance --replication 3"),
            },
        );
    }

    /// Reports an uneven distribution of leaders among the eligible nodes.
    fn check_leader_balance(&self, issues: &mut HealthIssueList) {
        let may_lead = |row: &&NodeRow| row.unfit.iter().all(|unfit| unfit.may_lead);
        let up = self.nodes.iter().filter(|row| row.state == "up" && row.replicas > 0);
        let leads: BTreeSet<usize> = up.filter(may_lead).map(|row| row.leads).collect();
        let (Some(fewest), Some(highest_count)) = (leads.first(), leads.last()) else {
            return;
        };
        let total: usize = self.nodes.iter().map(|row| row.leads).sum();
        if highest_count - fewest > 1 + total / self.nodes.len().max(1) / 2 {
            issues.warning(
                format!("leaders are uneven: between {fewest} and {highest_count} per node"),
                "leaders rebalance automatically within a minute of a restart; if not, check the logs",
            );
        }
    }
}

impl ShardRow {
    pub fn is_catalog(&self) -> bool {
        self.id == "catalog"
    }
}

/// Whether the node cannot serve any requests.
fn is_offline(row: &NodeRow) -> bool {
    matches!(row.state.as_str(), "stopped" | "silent" | "down" | "joining")
}

fn is_implied_by_state(unfit: &NodeHealthIssueView, row: &NodeRow) -> bool {
    match unfit.reason.as_str() {
        "draining" | "stopping" => true,
        "quarantined" | "empty_disk" | "removed" => row.state == "damaged",
        // Leaderless shards are reported as a single issue.
        "leaderless" => true,
        "archive" => row.unfit.iter().any(|other| other.reason == "archive_failing"),
        _ => false,
    }
}

/// Whether the node's host runs without the node's data directory.
fn is_host_issue(unfit: &NodeHealthIssueView) -> bool {
    matches!(unfit.reason.as_str(), "empty_disk" | "removed")
}

fn format_command(command: &str, cluster_args: &str) -> String {
    format!("`{}`", format!("holdfast cluster {command} {cluster_args}").trim_end())
}

struct HealthIssueList(Vec<HealthIssue>);

impl HealthIssueList {
    fn add(&mut self, serious: bool, what: impl Into<String>, advice: impl Into<String>) {
        self.0.push(HealthIssue {
            serious,
            what: what.into(),
            advice: advice.into(),
            since: None,
        });
    }

    fn serious(&mut self, what: impl Into<String>, advice: impl Into<String>) {
        self.add(true, what, advice);
    }

    fn warning(&mut self, what: impl Into<String>, advice: impl Into<String>) {
        self.add(false, what, advice);
    }

    fn unfit(&mut self, node: u64, unfit: &NodeHealthIssueView) {
        let NodeHealthIssueView { says, detail, .. } = unfit;
        let detail = if detail.is_empty() {
            String::new()
        } else {
            format!(" ({detail})")
        };
        let data_advice = match unfit.reason.as_str() {
            "archive_damaged" => Some(
                "`holdfast archive status` lists the files; restore or discard them (HoldfastArchiveDamaged in \
                 docs/operations)",
            ),
            "archive_failing" => {
                Some("`holdfast archive status` shows the cause; see HoldfastArchiveFailing in docs/operations")
            }
            "erasure_stuck" => {
                Some("`holdfast erase list` shows the cause; see HoldfastErasureStuck in docs/operations")
            }
            _ => None,
        };
        if let Some(advice) = data_advice {
            return self.serious(format!("node {node}: {says}{detail}"), advice);
        }
        // Not serious: no command ends a quarantine, so it would block every upgrade.
        if unfit.reason == "device_quarantined" {
            let advice = "they reject all requests; see HoldfastDeviceQuarantined in docs/operations";
            return self.warning(format!("node {node}: {says}{detail}"), advice);
        }
        let impact = match (unfit.may_lead, unfit.devices.as_str()) {
            _ if unfit.reason == "disk_stalled" => {
                "it is not ready, and a shard stops if the disks of most of its replicas stall"
            }
            _ if matches!(unfit.reason.as_str(), "catching_up" | "rejoining") => {
                "stop no other node until it has caught up"
            }
            _ if unfit.reason == "empty_disk" => {
                "start the nodes that have data; if most disks are lost, restore a backup"
            }
            _ if unfit.reason == "replica_halted" => "its other replicas keep running",
            (_, "no") => "it is not ready; only healthy nodes serve devices",
            (false, _) => "it is transferring its leaderships to healthy nodes, if there are any",
            (true, "elsewhere") => "devices should be sent to other nodes",
            (true, _) => "it is still serving",
        };
        self.add(
            unfit.devices == "no" || matches!(unfit.reason.as_str(), "catching_up" | "rejoining" | "replica_halted"),
            format!("node {node}: {says}{detail}"),
            format!("{impact}; see HoldfastNodeUnfit in docs/operations"),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn up(id: u64) -> NodeRow {
        NodeRow {
            id,
            state: "up".into(),
            replicas: 2,
            leads: 1,
            ..NodeRow::default()
        }
    }

    fn issues(nodes: &[NodeRow]) -> Vec<HealthIssue> {
        let shard = |id: &str| ShardRow {
            id: id.into(),
            leader: Some(1),
            ..ShardRow::default()
        };
        HealthInput {
            nodes,
            shards: &[shard("0"), shard("catalog")],
            shard_count: 1,
            replication: 3,
            cluster_args: "",
            remote_cluster_args: "",
        }
        .issues()
    }

    #[test]
    fn healthy_cluster_has_no_issues() {
        assert_eq!(issues(&[up(1), up(2), up(3)]), []);
    }

    #[test]
    fn a_halted_shard_is_not_blamed_on_stopped_nodes() {
        let halted = ShardRow {
            id: "0".into(),
            faults: [(1, "halted at entry 7".to_owned())].into(),
            ..ShardRow::default()
        };
        let input = HealthInput {
            nodes: &[up(1)],
            shards: &[halted],
            shard_count: 1,
            replication: 1,
            cluster_args: "",
            remote_cluster_args: "",
        };
        let found = format!("{:?}", input.issues());
        assert!(
            found.contains("recover the halted") && !found.contains("start enough"),
            "{found}"
        );
    }

    #[test]
    fn issue_on_all_nodes_is_serious() {
        let disk_low = NodeHealthIssueView {
            reason: "disk_low".into(),
            says: "the disk is almost full".into(),
            detail: String::new(),
            may_lead: false,
            devices: "elsewhere".into(),
        };
        let mut nodes = [up(1), up(2)];
        nodes.iter_mut().for_each(|row| row.unfit = vec![disk_low.clone()]);
        assert!(issues(&nodes)[0].what.starts_with("no node is healthy"));
        let mut nodes = [up(1), up(2)];
        nodes.iter_mut().for_each(|row| row.state = "draining".into());
        let found = issues(&nodes);
        assert!(found[0].serious && found[0].what.starts_with("all running nodes are drained"));
        assert_eq!(
            found[0].advice,
            "`holdfast cluster undrain 1` returns a node to service"
        );
        nodes[0].state = "up".into();
        assert!(
            issues(&nodes).iter().all(|issue| !issue.serious),
            "the other node is still serving"
        );
    }
}
