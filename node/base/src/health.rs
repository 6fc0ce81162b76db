//! What there is to worry about in a cluster, each worry with what to do. One judgement for all who speak of it: the
//! API hands in what its node knows, `holdfast cluster status` what all nodes say and what it sees of processes.

use std::collections::BTreeSet;
use std::path::PathBuf;

use cluster::fitness::{DeviceAdmission, NodeHealthIssue};
use serde::Serialize;
use utoipa::ToSchema;

/// Entries a replica may be behind before somebody is told.
pub const LAG_THRESHOLD: u64 = 10_000;

/// Something to worry about.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = Worry)]
pub struct HealthIssue {
    /// A part of the cluster does not serve as it should, or its data is at risk.
    pub serious: bool,
    pub what: String,
    /// What to do.
    pub advice: String,
    /// Since when whoever tells of it has noticed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
}

/// One node as seen from outside.
#[derive(Clone, Debug, Default)]
pub struct NodeRow {
    pub id: u64,
    pub zone: String,
    /// As the API names it; also `stopped` and `silent`, of a process of this machine.
    pub state: String,
    pub version: String,
    /// The highest feature level that it speaks; `None`: it does not say.
    pub level: Option<u16>,
    pub mqtt: String,
    pub http: String,
    pub peer: String,
    pub leads: usize,
    pub replicas: u32,
    pub fault: Option<String>,
    pub repaired: Option<String>,
    /// What holds it back, as it says itself.
    pub unfit: Vec<NodeHealthIssue>,
    pub pid: Option<u32>,
    /// `None`: other hands run it.
    pub log: Option<PathBuf>,
    /// Why it ended, if it did by itself.
    pub exit_message: Option<String>,
}

/// One shard, as its leader (or else whoever knows the highest term) sees it.
#[derive(Clone, Debug, Default)]
pub struct ShardRow {
    pub id: String,
    pub leader: Option<u64>,
    pub term: u64,
    pub applied: u64,
    pub lag_max: u64,
    pub lags: Vec<(u64, u64)>,
    pub faults: Vec<(u64, String)>,
}

/// What is judged.
pub struct HealthInput<'a> {
    pub nodes: &'a [NodeRow],
    /// The catalog is one of them.
    pub shards: &'a [ShardRow],
    /// Shards there are, known or not.
    pub shard_count: usize,
    pub replication: u8,
    /// How commands are told which cluster is meant: `--dir DIR`. Empty: as they are used to.
    pub cluster_args: &'a str,
    /// The same for nodes that other hands run.
    pub remote_cluster_args: &'a str,
}

impl HealthInput<'_> {
    /// What a responsible person should know, the serious first.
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
        self.unknown(&mut issues);
        self.check_leader_balance(&mut issues);
        self.check_replication(&mut issues);
        self.check_versions(&mut issues);
        issues.0.sort_by_key(|issue| !issue.serious);
        issues.0
    }

    /// A command as it can be run.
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
                "start it again on its host".to_owned(),
            ),
        };
        let pid = row.pid.unwrap_or(0);
        match row.state.as_str() {
            "stopped" => issues.serious(
                format!("node {id} does not run"),
                format!("{start}; why it ended may stand at the end of {log}"),
            ),
            "silent" => issues.serious(
                format!("node {id} (pid {pid}) runs but does not answer"),
                format!("look at the end of {log}; a paused process goes on with `kill -CONT {pid}`"),
            ),
            "down" => issues.serious(
                format!("node {id} does not answer its peers"),
                format!("look at the end of {log}, then {restart}"),
            ),
            "damaged" => issues.serious(
                format!(
                    "node {id} is damaged and takes no part: {}",
                    row.fault.as_deref().unwrap_or("see its log")
                ),
                format!(
                    "{} replaces it; the other nodes serve meanwhile",
                    node_command(&format!("repair {id}"))
                ),
            ),
            "rebuilding" => issues.serious(
                format!("node {id} is being rebuilt: its applied state was damaged or lost"),
                "nothing: the other replicas send it theirs; look again whether it is done",
            ),
            "leaving" => issues.warning(
                format!("node {id} is leaving, its replicas are being moved"),
                format!("{} shows how far it is", node_command("rebalance")),
            ),
            "joining" => issues.serious(
                format!("node {id} was let in and has not joined"),
                format!("{start}, or {}", node_command(&format!("remove {id}"))),
            ),
            "draining" | "drained" => issues.warning(
                format!("node {id} is {} and takes no new connections", row.state),
                format!(
                    "when the work on it is done: {}",
                    node_command(&format!("undrain {id}"))
                ),
            ),
            _ => {}
        }
        if let Some(repaired) = &row.repaired {
            issues.warning(
                format!("node {id}: {repaired}"),
                "look at the disk; when you need the damaged copy no more, remove it",
            );
        }
        if let Some(message) = &row.exit_message {
            issues.serious(
                format!("node {id} ended with: {message}"),
                "see docs/operations for this message",
            );
        }
        for unfit in row.unfit.iter().filter(|unfit| !is_implied_by_state(unfit, row)) {
            issues.unfit(id, unfit);
        }
    }

    /// Each node has its reason, and together they serve nobody.
    fn check_all_unhealthy(&self, issues: &mut HealthIssueList) {
        let answering = || self.nodes.iter().filter(|row| !is_offline(row));
        let all = |is: &dyn Fn(&NodeRow) -> bool| answering().next().is_some() && answering().all(is);
        if all(&|row| matches!(row.state.as_str(), "draining" | "drained")) {
            issues.serious(
                "all nodes that run are drained: no device can connect",
                format!("{} lets them serve again", self.format_command("undrain ID")),
            );
        } else if all(&|row| row.unfit.iter().any(|unfit| !unfit.may_lead)) {
            issues.serious(
                "no node is fit to lead: devices are refused, or served worse than they should be",
                "fix what is said of the nodes, one after the other",
            );
        }
    }

    /// All shards without a leader have one cause, so they are one worry.
    fn check_leaderless(&self, issues: &mut HealthIssueList) {
        let without = self.shards.iter().filter(|shard| shard.leader.is_none());
        let (catalog, devices): (Vec<_>, Vec<_>) = without.partition(|shard| shard.is_catalog());
        let all = self.shards.iter().filter(|shard| !shard.is_catalog()).count();
        let mut what = Vec::new();
        if !devices.is_empty() {
            what.push(format!(
                "{} of {all} shards have no leader, their devices cannot write",
                devices.len()
            ));
        }
        if !catalog.is_empty() {
            what.push("the catalog has no leader, nothing can be drained or configured".to_owned());
        }
        if !what.is_empty() {
            issues.serious(
                what.join("; "),
                "start enough nodes that a majority of the replicas runs; they then elect within seconds",
            );
        }
    }

    fn shard(&self, shard: &ShardRow, issues: &mut HealthIssueList) {
        let name = match shard.is_catalog() {
            true => "the catalog".to_owned(),
            false => format!("shard {}", shard.id),
        };
        for (node, lag) in shard.lags.iter().filter(|(_, lag)| *lag > LAG_THRESHOLD) {
            let runs = self.nodes.iter().any(|row| row.id == *node && !is_offline(row));
            let advice = match runs {
                true => "it catches up by itself; look again in a minute whether the number falls".to_owned(),
                false => format!("it cannot catch up while node {node} does not run"),
            };
            issues.warning(format!("{name} on node {node} is {lag} entries behind"), advice);
        }
        for (node, fault) in &shard.faults {
            issues.warning(
                format!("{name} on node {node} takes no part: {fault}"),
                "the other replicas serve; one that says it is rebuilding comes back by itself",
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
                0 => format!("{unknown}: no node that was asked answers"),
                _ => format!("{unknown} to whoever answers"),
            },
            format!(
                "start the nodes with {}; of nodes on other machines, ask one with --url",
                self.format_command("up")
            ),
        );
    }

    /// Some nodes run an older version, and all keep to what that can read.
    fn check_versions(&self, issues: &mut HealthIssueList) {
        let levels = || self.nodes.iter().filter_map(|row| Some((row, row.level?)));
        let highest = levels().map(|(_, level)| level).max();
        let behind: Vec<&NodeRow> = levels()
            .filter(|(_, level)| Some(*level) < highest)
            .map(|(row, _)| row)
            .collect();
        if let [first, ..] = behind[..] {
            let ids: Vec<String> = behind.iter().map(|row| row.id.to_string()).collect();
            issues.warning(
                format!(
                    "older versions run on nodes {} ({}): the cluster does nothing that they could not read",
                    ids.join(", "),
                    first.version
                ),
                "upgrade them too; docs/upgrade says how, and how to go back",
            );
        }
    }

    /// Two nodes look like safety and are none: each shard is on one of them.
    fn check_replication(&self, issues: &mut HealthIssueList) {
        let count = self.nodes.len();
        if self.replication != 1 || count < 2 {
            return;
        }
        let is_local = self.nodes.iter().any(|row| row.log.is_some());
        issues.warning(
            format!("each shard has one replica, on one of {count} nodes: a node that stops takes its shards with it"),
            match count {
                2 if is_local => format!("a third node makes it three replicas: {}", self.format_command("add")),
                2 => "a third node makes it three replicas; docs/grow.md says how one joins".to_owned(),
                _ => self.format_command("rebalance --replication 3"),
            },
        );
    }

    /// Leaders should differ by little between the nodes that may lead.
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
                "they even out by themselves within a minute after a restart; if not, look into the logs",
            );
        }
    }
}

impl ShardRow {
    pub fn is_catalog(&self) -> bool {
        self.id == "catalog"
    }
}

/// Whether the node cannot serve anybody at all.
fn is_offline(row: &NodeRow) -> bool {
    matches!(row.state.as_str(), "stopped" | "silent" | "down" | "joining")
}

fn is_implied_by_state(unfit: &NodeHealthIssue, row: &NodeRow) -> bool {
    match unfit.reason.as_str() {
        "draining" | "stopping" => true,
        "quarantined" => row.state == "damaged",
        // All shards without a leader are one worry.
        "leaderless" => true,
        _ => false,
    }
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

    fn unfit(&mut self, node: u64, unfit: &NodeHealthIssue) {
        let NodeHealthIssue { says, detail, .. } = unfit;
        let detail = match detail.is_empty() {
            true => String::new(),
            false => format!(" ({detail})"),
        };
        let impact = match (unfit.may_lead, unfit.devices) {
            _ if unfit.reason == "disk_stalled" => "it is not ready, and a shard stops if most of its disks hang",
            (_, DeviceAdmission::No) => "it is not ready, the others serve meanwhile",
            (false, _) => "it gives its leaderships away, the others serve meanwhile",
            (true, DeviceAdmission::Elsewhere) => "devices should be sent to other nodes",
            (true, DeviceAdmission::Welcome) => "it serves",
        };
        self.add(
            unfit.devices == DeviceAdmission::No,
            format!("node {node}: {says}{detail}"),
            format!("{impact}; docs/operations, HoldfastNodeUnfit, says what to do"),
        );
    }
}

#[cfg(test)]
mod tests {
    use cluster::fitness::{NodeHealth, UnhealthyReason};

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

    fn with(reason: UnhealthyReason, nodes: &mut [NodeRow]) -> Vec<HealthIssue> {
        let fitness = NodeHealth::default();
        fitness.report(reason, Some("so it is".into()));
        nodes.iter_mut().for_each(|row| row.unfit = fitness.current());
        issues(nodes)
    }

    /// Whatever holds a node back is told, also what somebody adds one day.
    #[test]
    fn every_health_reason_is_reported() {
        assert_eq!(issues(&[up(1), up(2), up(3)]), []);
        for reason in UnhealthyReason::ALL {
            let mut nodes = [up(1), up(2), up(3)];
            let found = with(reason, &mut nodes[..1]);
            let nodes = [nodes[0].clone()];
            let implied = is_implied_by_state(&nodes[0].unfit[0], &nodes[0]);
            let is_named = found
                .iter()
                .any(|issue| issue.what.contains("node 1: ") && issue.what.contains("so it is"));
            assert!(implied || is_named, "{reason:?}: {found:?}");
        }
    }

    #[test]
    fn issue_on_all_nodes_is_serious() {
        let mut nodes = [up(1), up(2)];
        assert!(with(UnhealthyReason::DiskLow, &mut nodes)[0]
            .what
            .starts_with("no node is fit"));
        let mut nodes = [up(1), up(2)];
        nodes.iter_mut().for_each(|row| row.state = "draining".into());
        let found = issues(&nodes);
        assert!(found[0].serious && found[0].what.starts_with("all nodes that run are drained"));
        assert_eq!(found[0].advice, "`holdfast cluster undrain ID` lets them serve again");
        nodes[0].state = "up".into();
        assert!(
            issues(&nodes).iter().all(|issue| !issue.serious),
            "the other one serves"
        );
    }
}
