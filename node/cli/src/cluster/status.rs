//! `cluster status`: prints nodes, shards and health issues, each issue with a suggested action.

use node_api::backups::BackupView;
use node_api::cluster::ClusterView;
use node_api::health::{HealthIssue, NodeRow, ShardRow, LAG_THRESHOLD};
use node_local::survey::ClusterSurvey;
use node_local::view;
use serde_json::json;

use super::backup;
use super::status_args::StatusArgs;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

/// Maximum number of shards, including the catalog, that are listed in full.
const SHARDS_LISTED: usize = 17;

pub async fn status(args: &StatusArgs, output: OutputMode) -> Result<(), CliError> {
    let survey = ClusterSurvey::collect(&args.target).await?;
    let shards = survey.shard_rows();
    let nodes = survey.node_rows(&shards);
    let (dependencies, backup, restore, destinations, test_runs) = tokio::join!(
        super::dependencies::health_issues(&args.target, &nodes),
        backup::fetch_status(&args.target),
        super::restore::warnings(&args.target),
        crate::destination::warnings(&args.target),
        super::test_runs::warnings(&args.target)
    );
    let mut issues = survey.health_issues(&nodes, &shards);
    issues.extend(restore);
    issues.extend(survey.settings_issues());
    issues.extend(destinations);
    issues.extend(test_runs);
    issues.extend(backup.iter().flat_map(backup::health_issues));
    issues.extend(dependencies);
    match output {
        OutputMode::Json => print_json(&survey, (&nodes, &shards), &issues, backup.as_ref()),
        OutputMode::Table => print_table(&survey, (&nodes, &shards), &issues, backup.as_ref()),
    }
    match issues.iter().filter(|issue| issue.serious).count() {
        0 => Ok(()),
        serious => Err(CliError::new(
            Exit::Unavailable,
            match serious {
                1 => "1 problem must be fixed".to_owned(),
                many => format!("{many} problems must be fixed"),
            },
        )
        .advise("see the problems above")),
    }
}

/// Progress of replica moves, if there are any.
fn moving(view: &ClusterView) -> Option<String> {
    if view.moves.is_empty() {
        return None;
    }
    let (done, total, left) = view.rebalance.as_ref().map_or((0, 0, None), |moving| {
        (moving.replicas_done, moving.replicas_total, moving.seconds_left)
    });
    let left = left.map(|left| format!(", about {left} s left")).unwrap_or_default();
    let groups = view.moves.len();
    Some(format!(
        "moving: {done} of {total} replicas done{left}; {groups} groups still to move"
    ))
}

/// Selects the rows to print: all shards of a small cluster, otherwise the unhealthy ones and the catalog. Also returns
/// the number omitted.
fn listed(shards: &[ShardRow]) -> (Vec<&ShardRow>, usize) {
    let is_healthy = |shard: &ShardRow| {
        shard.leader.is_some()
            && shard.lag_max <= LAG_THRESHOLD
            && shard.faults.is_empty()
            && shard.progress.as_ref().is_none_or(|it| it.lagging.is_empty())
    };
    let is_listed = |shard: &&ShardRow| shards.len() <= SHARDS_LISTED || shard.id == "catalog" || !is_healthy(shard);
    let listed: Vec<&ShardRow> = shards.iter().filter(is_listed).collect();
    let omitted = shards.len() - listed.len();
    (listed, omitted)
}

type StatusRows<'a> = (&'a [NodeRow], &'a [ShardRow]);

fn print_table(
    survey: &ClusterSurvey,
    (nodes, shards): StatusRows<'_>,
    issues: &[HealthIssue],
    backup: Option<&BackupView>,
) {
    let rows = nodes.iter().map(|row| {
        vec![
            row.id.to_string(),
            row.state.clone(),
            row.pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string()),
            row.zone.clone(),
            row.leads.to_string(),
            if row.version.is_empty() {
                "-".to_owned()
            } else {
                row.version.clone()
            },
            row.mqtt.clone(),
            format!("http://{}", row.http),
        ]
    });
    output::table(
        &["node", "state", "pid", "zone", "leads", "version", "mqtt", "http"],
        rows.collect(),
    );
    let (listed, omitted) = listed(shards);
    let rows = listed.iter().map(|shard| {
        let leader = shard.leader.map_or_else(|| "none".to_owned(), |node| node.to_string());
        vec![
            shard.id.clone(),
            leader,
            shard.term.to_string(),
            shard.applied.to_string(),
            shard.lag_max.to_string(),
            format!("{}/{}", shard.in_sync(nodes).len(), shard.voters.len()),
            shard
                .progress
                .as_ref()
                .and_then(|it| it.commit_latency_ms)
                .map_or_else(|| "-".to_owned(), |ms| format!("{ms} ms")),
        ]
    });
    output::table(
        &["shard", "leader", "term", "applied", "lag", "in sync", "commit"],
        rows.collect(),
    );
    if omitted > 0 {
        output::line(&format!("{omitted} more shards, all healthy; --output json lists them"));
    }
    let led = shards
        .iter()
        .filter(|shard| shard.id != "catalog" && shard.leader.is_some())
        .count();
    output::line(&format!(
        "{led} of {} shards have a leader · {} replicas each · cluster {}",
        survey.shards, survey.replication, survey.cluster_id
    ));
    if let Some(moving) = survey.moving().and_then(moving) {
        output::line(&moving);
    }
    if let Some(rollback_note) = survey
        .level()
        // A node without a catalog reports the lowest level.
        .filter(|_| survey.has_catalog())
        .and_then(|level| view::rollback_note(level, &survey.target_args))
    {
        output::line(&rollback_note);
    }
    if let Some(backup) = backup {
        output::advice(&backup::line(backup));
    }
    if issues.is_empty() {
        return output::line("no health issues");
    }
    for issue in issues {
        output::advice(&format!(
            "{} {}\n    → {}",
            if issue.serious { "✗" } else { "!" },
            issue.what,
            issue.advice
        ));
    }
}

fn print_json(
    survey: &ClusterSurvey,
    (nodes, shards): StatusRows<'_>,
    issues: &[HealthIssue],
    backup: Option<&BackupView>,
) {
    let nodes = nodes.iter().map(|row| {
        json!({
            "id": row.id, "state": row.state, "pid": row.pid, "zone": row.zone, "leads": row.leads,
            "version": row.version, "fault": row.fault, "repaired": row.repaired, "unfit": row.unfit,
            "mqtt": row.mqtt, "http": row.http, "peer": row.peer, "log": row.log,
        })
    });
    let shards = shards.iter().map(|shard| {
        let lag = shard
            .lags
            .iter()
            .map(|(node, entries)| json!({"node": node, "entries": entries}));
        let faults = shard
            .faults
            .iter()
            .map(|(node, fault)| json!({"node": node, "fault": fault}));
        json!({
            "id": shard.id, "leader": shard.leader, "term": shard.term, "applied": shard.applied,
            "lag": lag.collect::<Vec<_>>(), "faults": faults.collect::<Vec<_>>(), "progress": shard.progress,
        })
    });
    let listed: Vec<_> = issues
        .iter()
        .map(|w| json!({"serious": w.serious, "what": w.what, "advice": w.advice}))
        .collect();
    let moving = survey.moving();
    let moves = moving.map(|view| view.moves.as_slice()).unwrap_or_default();
    output::json(&json!({
        "healthy": !issues.iter().any(|issue| issue.serious),
        "cluster_id": survey.cluster_id,
        "replication": survey.replication,
        "feature_level": survey.level(),
        "rebalance": moving.and_then(|view| view.rebalance.as_ref()),
        "moves": moves,
        "nodes": nodes.collect::<Vec<_>>(),
        "shards": shards.collect::<Vec<_>>(),
        "health_issues": listed,
        "worries": listed,
        "backup": backup.map(backup::summary_json),
    }));
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use node_local::directory::{ClusterDirectory, LocalClusterPlan};

    fn three_nodes() -> (ClusterDirectory, Vec<NodeRow>) {
        let plan = LocalClusterPlan::new(20_000).with_nodes(3).with_shards(2);
        let directory = ClusterDirectory::plan_new(Path::new("/x"), plan).expect("a design");
        let rows = directory.file.nodes.iter().map(|node| NodeRow {
            id: node.id,
            state: "up".to_owned(),
            leads: 1,
            replicas: 2,
            pid: Some(1),
            log: Some(node.log.clone()),
            ..NodeRow::default()
        });
        let rows = rows.collect();
        (directory, rows)
    }

    fn views(text: &str) -> Vec<Option<ClusterView>> {
        text.lines()
            .map(|line| Some(node_local::testing::fixture(line)))
            .collect()
    }

    fn issues_of(
        directory: &ClusterDirectory,
        nodes: &[NodeRow],
        responses: Vec<Option<ClusterView>>,
    ) -> Vec<HealthIssue> {
        let survey = ClusterSurvey::of(directory.clone(), responses, Vec::new());
        survey.health_issues(nodes, &survey.shard_rows())
    }

    const HEALTHY: &str = r#"{"shards":[{"id":0,"leader":1,"term":3,"applied":9,"lag":[[2,0],[3,1]]},{"id":1,"leader":2,"term":1,"applied":5}],"catalog":{"id":65535,"leader":1,"term":1}}
{"shards":[{"id":0,"leader":1,"term":3,"applied":8},{"id":1,"leader":2,"term":1,"applied":5,"lag":[[1,0],[3,2]]}]}
{"shards":[{"id":0,"leader":null,"term":2,"applied":7},{"id":1,"leader":2,"term":1,"applied":3}]}"#;

    #[test]
    fn latest_term_wins_and_leader_reports_lag() {
        let (directory, nodes) = three_nodes();
        let shards = ClusterSurvey::of(directory.clone(), views(HEALTHY), Vec::new()).shard_rows();
        let ids: Vec<&str> = shards.iter().map(|shard| shard.id.as_str()).collect();
        assert_eq!(ids, ["0", "1", "catalog"]);
        assert_eq!((shards[0].leader, shards[0].term, shards[0].lag_max), (Some(1), 3, 1));
        assert_eq!((shards[1].leader, shards[1].lag_max), (Some(2), 2));
        assert_eq!(issues_of(&directory, &nodes, views(HEALTHY)), []);
    }

    #[test]
    fn each_health_issue_has_advice() {
        let (directory, mut nodes) = three_nodes();
        nodes[0].state = "stopped".to_owned();
        nodes[0].pid = None;
        nodes[1].state = "draining".to_owned();
        let responses =
            r#"{"shards":[{"id":0,"leader":null,"term":3},{"id":1,"leader":2,"term":1,"lag":[[3,20000]]}]}"#;
        let mut responses = views(responses);
        responses.insert(0, None);
        responses.push(None);
        let found = issues_of(&directory, &nodes, responses);
        for expected in [
            (true, "node 1 is not running", "holdfast cluster start 1 --dir /x"),
            (true, "1 of 2 shards have no leader", "quorum"),
            (false, "node 2 is draining", "holdfast cluster undrain 2"),
            (
                false,
                "shard 1 on node 3 is 20000 entries behind",
                "catches up automatically",
            ),
        ] {
            let (serious, what, advice) = expected;
            let hit = found
                .iter()
                .any(|w| w.serious == serious && w.what.contains(what) && w.advice.contains(advice));
            assert!(hit, "{expected:?} in {found:?}");
        }
        assert!(found[0].serious, "serious ones first");
    }

    #[test]
    fn two_nodes_with_one_replica_raise_a_warning() {
        let (mut directory, mut nodes) = three_nodes();
        nodes.pop();
        directory.file.replication = 1;
        let found = issues_of(&directory, &nodes, views(HEALTHY));
        let warning = found
            .iter()
            .find(|issue| issue.what.contains("one replica"))
            .expect("a warning");
        assert!(
            !warning.serious && warning.advice.contains("cluster add"),
            "{warning:?}"
        );
        nodes.pop();
        let alone = issues_of(&directory, &nodes, views(HEALTHY));
        assert!(
            !alone.iter().any(|issue| issue.what.contains("one replica")),
            "{alone:?}"
        );
    }

    /// In a large cluster, healthy shards would hide the unhealthy ones.
    #[test]
    fn large_clusters_list_only_unhealthy_shards() {
        let shard = |id: &str, leader| ShardRow {
            id: id.to_owned(),
            leader,
            ..ShardRow::default()
        };
        let mut shards: Vec<ShardRow> = (0..16).map(|id| shard(&id.to_string(), Some(1))).collect();
        shards.push(shard("catalog", Some(1)));
        assert_eq!(super::listed(&shards).1, 0);
        shards.push(shard("17", None));
        let (listed, omitted) = super::listed(&shards);
        let ids: Vec<&str> = listed.iter().map(|shard| shard.id.as_str()).collect();
        assert_eq!((ids, omitted), (vec!["catalog", "17"], 16));
    }

    #[test]
    fn no_response_is_a_serious_issue() {
        let (directory, nodes) = three_nodes();
        let found = issues_of(&directory, &nodes, vec![None, None, None]);
        assert!(
            found
                .iter()
                .any(|w| w.serious && w.what.contains("2 of 2 shards are unknown")),
            "{found:?}"
        );
    }
}
