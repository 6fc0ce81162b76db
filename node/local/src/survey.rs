//! Collects the state of a cluster from its local directory, if there is one, and from the responses of its nodes.
//! Health evaluation happens elsewhere.

use std::collections::BTreeMap;
use std::path::Path;

use actors::id::is_or_replaces;
use node_api::cluster::{ClusterShardView, ClusterView, FeatureLevelView};
use node_api::health::{HealthInput, HealthIssue, NodeRow, ShardRow};
use node_command::failure::CliError;

use crate::access::{client, ClusterAccess};
use crate::directory::{ClusterDirectory, NodeEntry};
use crate::http_client::is_https;
use crate::{process, rebalance, view};

pub struct ClusterSurvey {
    /// Nodes in `cluster.json`; empty for a cluster addressed by URL.
    local: Vec<NodeEntry>,
    /// Node id and response of each node that responded.
    views: Vec<(u64, ClusterView)>,
    pub cluster_id: String,
    pub shards: usize,
    pub replication: u8,
    /// Arguments that select this cluster in suggested commands: `--dir DIR`, or `--url URL` with its credentials.
    pub target_args: String,
    /// The `--url` form of these arguments, for nodes that are not in `cluster.json`.
    url_args: String,
}

/// Sort key: whether it is the catalog, id, name.
type ShardKey = (bool, u16, String);

impl ClusterSurvey {
    /// Queries every node of a local cluster, or the node at a URL, which queries the others.
    pub async fn collect(target: &ClusterAccess) -> Result<Self, CliError> {
        if let Some(url) = &target.url {
            let view = rebalance::fetch_view(&client(target)?).await?;
            return Ok(Self::by_address(url, target.ca.as_deref(), view));
        }
        let mut directory = ClusterDirectory::open(&target.dir)?;
        if let Some(token) = &target.token {
            directory.file.token.clone_from(token);
        }
        let known = directory.reachable(None);
        let others = view::fetch_each(&directory, &known[directory.file.nodes.len()..]);
        let (views, others) = futures::future::try_join(view::fetch_all(&directory), others).await?;
        Ok(Self::of(directory, views, others.into_iter().flatten().collect()))
    }

    fn by_address(url: &str, ca: Option<&Path>, view: ClusterView) -> Self {
        let urls = crate::access::split_urls(url);
        let (roots, url) = (ca.filter(|_| urls.iter().any(|url| is_https(url))), urls.join(","));
        let roots = roots.map(|file| format!(" --ca {}", node_command::shell::quote(file.display())));
        // A later command finds the token in the environment or in the saved login.
        let url = node_command::shell::quote(url);
        let target_args = format!("--url {url}{}", roots.unwrap_or_default());
        Self {
            local: Vec::new(),
            cluster_id: view.cluster_id.clone(),
            shards: view.shards.len(),
            replication: view.replication,
            url_args: target_args.clone(),
            target_args,
            views: vec![(view.answered_by, view)],
        }
    }

    /// `views` are the responses of the directory's nodes in the order of `cluster.json`; `others` are those of invited
    /// nodes.
    pub fn of(directory: ClusterDirectory, views: Vec<Option<ClusterView>>, others: Vec<ClusterView>) -> Self {
        let target_args = format!("--dir {}", node_command::shell::quote(directory.path.display()));
        let token = node_command::shell::quote(directory.path.join("token").display());
        let file = directory.file;
        let answering = file.nodes.iter().zip(&views).find(|(_, view)| view.is_some());
        let address = answering.map(|(node, _)| node.http.to_string());
        let address = address.or_else(|| others.iter().find_map(view::own_address));
        let address = address.map(|http| format!("--url http://{http}"));
        let address = address.map(|url| format!("{url} --token \"$(cat {token})\""));
        let answers = file
            .nodes
            .iter()
            .zip(views)
            .filter_map(|(node, view)| Some((node.id, view?)));
        let reported = answers.map(|(id, view)| {
            if is_or_replaces(view.answered_by, id) {
                (view.answered_by, view)
            } else {
                (id, view)
            }
        });
        let others = others.into_iter().map(|view| (view.answered_by, view));
        // Another cluster may now be using one of the addresses.
        let is_ours = |view: &ClusterView| view.cluster_id.is_empty() || view.cluster_id == file.cluster_id;
        let reported: Vec<(u64, ClusterView)> = reported.chain(others).filter(|(_, view)| is_ours(view)).collect();
        let replication = reported.iter().map(|(_, view)| view.replication).max();
        Self {
            cluster_id: file.cluster_id,
            shards: usize::from(file.shards),
            replication: replication.filter(|known| *known > 0).unwrap_or(file.replication),
            url_args: address.unwrap_or_default(),
            target_args,
            local: file.nodes,
            views: reported,
        }
    }

    pub fn health_issues(&self, nodes: &[NodeRow], shards: &[ShardRow]) -> Vec<HealthIssue> {
        let seen = HealthInput {
            nodes,
            shards,
            shard_count: self.shards,
            replication: self.replication,
            cluster_args: &self.target_args,
            remote_cluster_args: &self.url_args,
        };
        seen.issues()
    }

    /// From the node that reaches the most others, because a node that is cut off may have stale settings.
    pub fn settings_issues(&self) -> Vec<HealthIssue> {
        let views = self.views.iter().map(|(_, view)| view);
        let best = views.min_by_key(|view| view.nodes.iter().filter(|node| node.state != "up").count());
        best.map(|view| view.settings_issues.clone()).unwrap_or_default()
    }

    /// The view that reports the most replica moves.
    pub fn moving(&self) -> Option<&ClusterView> {
        let views = self.views.iter().map(|(_, view)| view);
        views.max_by_key(|view| (view.moves.len(), view.epoch))
    }

    /// Whether a node that responded has any catalog.
    pub fn has_catalog(&self) -> bool {
        self.views.iter().any(|(_, view)| view.epoch > 0)
    }

    /// Feature level according to the node with the newest shard map.
    pub fn level(&self) -> Option<&FeatureLevelView> {
        let levels = self
            .views
            .iter()
            .filter_map(|(_, view)| Some((view.epoch, view.feature_level.as_ref()?)));
        levels.max_by_key(|(epoch, _)| *epoch).map(|(_, level)| level)
    }

    pub fn shard_rows(&self) -> Vec<ShardRow> {
        // Sorted by id with the catalog last; the name is for display.
        let mut seen: BTreeMap<ShardKey, Vec<(u64, &ClusterShardView)>> = BTreeMap::new();
        for (node, view) in &self.views {
            for (shard, catalog) in view.shards.iter().map(|s| (s, false)).chain([(&view.catalog, true)]) {
                let name = if catalog {
                    "catalog".to_owned()
                } else {
                    shard.id.to_string()
                };
                let key = (catalog, shard.id, name);
                seen.entry(key).or_default().push((*node, shard));
            }
        }
        seen.into_iter()
            .map(|((_, _, id), reported)| shard_row(id, &reported))
            .collect()
    }

    /// Rows for all nodes in `cluster.json`, running or not, and for any other cluster members.
    pub fn node_rows(&self, shards: &[ShardRow]) -> Vec<NodeRow> {
        // A corrupt node knows only the initial members, including removed ones.
        let newest = self.views.iter().map(|(_, view)| view).max_by_key(|view| view.epoch);
        let current_id = |node: &NodeEntry| {
            let answered = self
                .views
                .iter()
                .map(|(id, _)| *id)
                .find(|id| is_or_replaces(*id, node.id));
            answered
                .or_else(|| Some(newest?.current_node(node.id)?.id))
                .unwrap_or(node.id)
        };
        let mut rows: Vec<NodeRow> = self
            .local
            .iter()
            .map(|node| self.local_row(current_id(node), node))
            .collect();
        let mut unlisted = newest.map(|view| view.nodes.clone()).unwrap_or_default();
        unlisted.retain(|known| rows.iter().all(|row| row.id != known.id));
        rows.extend(unlisted.into_iter().map(NodeRow::from));
        rows.sort_by_key(|row| row.id);
        for row in &mut rows {
            let id = row.id;
            let led = |shard: &&ShardRow| shard.id != "catalog" && shard.leader == Some(id);
            row.leads = shards.iter().filter(led).count();
        }
        rows
    }

    fn local_row(&self, id: u64, node: &NodeEntry) -> NodeRow {
        let pid = process::running(node).map(|running| running.pid);
        let own = self.views.iter().find(|(from, _)| *from == id).map(|(_, view)| view);
        let of = |view: &ClusterView| view.nodes.iter().find(|reported| reported.id == id).cloned();
        // Prefer the node's own report over those of its peers.
        let seen = own
            .and_then(of)
            .or_else(|| self.views.iter().find_map(|(_, view)| of(view)));
        // A node that responds is running, even if its data directory has moved.
        let state = match (pid, own) {
            (None, None) => "stopped".to_owned(),
            (Some(_), None) => "silent".to_owned(),
            (_, Some(_)) => seen.as_ref().map_or_else(|| "up".to_owned(), |seen| seen.state.clone()),
        };
        let exit_message = match state.as_str() {
            "stopped" => fatal_message(&process::log_tail(&node.log)),
            _ => None,
        };
        NodeRow {
            id,
            zone: node.zone.clone(),
            state,
            mqtt: node.mqtt.to_string(),
            http: node.http.to_string(),
            peer: node.peer.to_string(),
            pid,
            log: Some(node.log.clone()),
            exit_message,
            ..NodeRow::from(seen.unwrap_or_default())
        }
    }
}

/// The fatal log line of a node that exited on its own; see `serve`.
fn fatal_message(log_tail: &str) -> Option<String> {
    let is_fatal = |line: &&str| line.contains(node_base::observe::logs::FATAL_MARK) || line.starts_with("error: ");
    let lines: Vec<&str> = log_tail.lines().collect();
    let at = lines.iter().rposition(is_fatal)?;
    let cause = lines.get(at + 1).and_then(|line| line.strip_prefix("  why: "));
    Some(cause.map_or_else(|| lines[at].to_owned(), |cause| format!("{}: {cause}", lines[at])))
}

fn shard_row(id: String, reported: &[(u64, &ClusterShardView)]) -> ShardRow {
    // Only the leader knows the lag. If two nodes claim to lead, the later term wins.
    let newest = reported
        .iter()
        .max_by_key(|(node, shard)| (shard.term, shard.leader == Some(*node), shard.leader.is_some()));
    let lags = newest.map(|(_, shard)| shard.lag.clone()).unwrap_or_default();
    ShardRow {
        id,
        leader: newest.and_then(|(_, shard)| shard.leader),
        term: newest.map_or(0, |(_, shard)| shard.term),
        applied: reported.iter().map(|(_, shard)| shard.applied).max().unwrap_or(0),
        lag_max: lags.iter().map(|(_, lag)| *lag).max().unwrap_or(0),
        lags,
        voters: newest.map(|(_, shard)| shard.voters.clone()).unwrap_or_default(),
        progress: newest.and_then(|(_, shard)| shard.progress.clone()),
        faults: faults(reported),
    }
}

/// Replica faults by node. Every node also relays the faults of others, as `node 2: rebuilding …`.
fn faults(reported: &[(u64, &ClusterShardView)]) -> Vec<(u64, String)> {
    let mut faults = BTreeMap::new();
    for (node, shard) in reported {
        let Some(fault) = &shard.fault else { continue };
        let of = fault.strip_prefix("node ").and_then(|rest| rest.split_once(": "));
        let of = of.and_then(|(node, fault)| Some((node.parse().ok()?, fault)));
        let (node, fault) = of.unwrap_or((*node, fault));
        faults.insert(node, fault.to_owned());
    }
    faults.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::LocalClusterPlan;
    use crate::testing::fixture;

    #[test]
    fn token_joined_nodes_are_listed_and_addressed_by_url() {
        let plan = LocalClusterPlan::new(20_000).with_nodes(2).with_shards(2);
        let directory = ClusterDirectory::plan_new(Path::new("/x"), plan).expect("a design");
        // Node 2 is corrupt: it lists the initial members, including a removed one, and no later ones.
        let views = [
            r#"{"epoch":7,"nodes":[{"id":1,"state":"up"},{"id":2,"state":"damaged"},{"id":4,"state":"draining"}]}"#,
            r#"{"nodes":[{"id":1,"state":"down"},{"id":2,"state":"damaged"},{"id":3,"state":"down"}]}"#,
        ];
        let views = views.map(|text| Some(fixture(text))).to_vec();
        let survey = ClusterSurvey::of(directory, views, Vec::new());
        let rows = survey.node_rows(&[]);
        let listed: Vec<(u64, &str)> = rows.iter().map(|row| (row.id, row.state.as_str())).collect();
        assert_eq!(listed, [(1, "up"), (2, "damaged"), (4, "draining")]);
        assert_eq!(survey.target_args, "--dir /x");
        assert_eq!(
            survey.url_args,
            r#"--url http://127.0.0.1:20001 --token "$(cat /x/token)""#
        );
    }

    #[test]
    fn url_survey_uses_that_nodes_view() {
        let view = r#"{"cluster_id":"c","answered_by":2,"replication":3,"shards":[{"id":0,"leader":2}],
            "nodes":[{"id":1,"state":"down"},{"id":2,"state":"up","mqtt":"10.0.0.2:1883"}]}"#;
        let view = fixture(view);
        let survey = ClusterSurvey::by_address("https://10.0.0.2:8443", Some(Path::new("ca.pem")), view);
        assert_eq!(
            (survey.cluster_id.as_str(), survey.shards, survey.replication),
            ("c", 1, 3)
        );
        let rows = survey.node_rows(&survey.shard_rows());
        let listed: Vec<(u64, &str, usize)> = rows.iter().map(|row| (row.id, row.state.as_str(), row.leads)).collect();
        assert_eq!(listed, [(1, "down", 0), (2, "up", 1)]);
        assert_eq!(survey.target_args, "--url https://10.0.0.2:8443 --ca ca.pem");
    }

    /// In a cluster extended by invitations, `cluster.json` lists only the first node.
    #[test]
    fn invited_nodes_report_when_first_node_is_down() {
        let plan = LocalClusterPlan::new(20_000);
        let directory = ClusterDirectory::plan_new(Path::new("/x"), plan).expect("a design");
        let view = r#"{"answered_by":2,"epoch":3,"shards":[{"id":0,"leader":2}],
            "nodes":[{"id":1,"state":"down"},{"id":2,"state":"up","http":"127.0.0.1:20011"}]}"#;
        let foreign = r#"{"answered_by":9,"cluster_id":"other","epoch":9,"nodes":[{"id":9,"state":"up"}]}"#;
        let others = [view, foreign].map(fixture);
        let survey = ClusterSurvey::of(directory, vec![None], others.to_vec());
        let shards = survey.shard_rows();
        let rows = survey.node_rows(&shards);
        let listed: Vec<(u64, &str)> = rows.iter().map(|row| (row.id, row.state.as_str())).collect();
        assert_eq!((listed, shards[0].leader), (vec![(1, "stopped"), (2, "up")], Some(2)));
        let found = survey.health_issues(&rows, &shards);
        let serious: Vec<&str> = found.iter().filter(|w| w.serious).map(|w| w.what.as_str()).collect();
        assert_eq!(serious, ["node 1 is not running"]);
        assert!(survey.url_args.starts_with("--url http://127.0.0.1:20011 "));
    }
}
