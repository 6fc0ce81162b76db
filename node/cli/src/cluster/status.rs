//! `cluster status`: nodes, shards, and the worries of a person who is responsible for them, each
//! with what to do.

use node_base::health::{NodeRow, ShardRow, Worry, LAG_WORRY};
use serde_json::json;

use super::backup::{self, BackupSeen};
use super::status_args::StatusArgs;
use super::survey::Survey;
use super::view::View;
use crate::failure::{Exit, Failure};
use crate::output::{self, Output};

/// Shards of which each has its line, the catalog included.
const SHARDS_LISTED: usize = 17;

pub async fn status(args: &StatusArgs, output: Output) -> Result<(), Failure> {
    let survey = Survey::take(&args.target).await?;
    let (backup, restore, destinations) = tokio::join!(
        backup::look(&args.target),
        super::restore::warnings(&args.target),
        crate::destination::warnings(&args.target)
    );
    let shards = survey.shard_rows();
    let nodes = survey.node_rows(&shards);
    let mut worries = survey.worries(&nodes, &shards);
    worries.extend(restore);
    worries.extend(destinations);
    worries.extend(backup.iter().flat_map(BackupSeen::worries));
    match output {
        Output::Json => print_json(&survey, (&nodes, &shards), &worries, backup.as_ref()),
        Output::Table => print_table(&survey, (&nodes, &shards), &worries, backup.as_ref()),
    }
    match worries.iter().filter(|worry| worry.serious).count() {
        0 => Ok(()),
        serious => Err(Failure::new(
            Exit::Unavailable,
            match serious {
                1 => "1 problem must be fixed".to_owned(),
                many => format!("{many} problems must be fixed"),
            },
        )
        .advise("see the problems above")),
    }
}

/// Replicas on their way, if there are any.
fn moving(view: &View) -> Option<String> {
    if view.moves.is_empty() {
        return None;
    }
    let (done, total, left) = view.rebalance.as_ref().map_or((0, 0, None), |moving| {
        (moving.replicas_done, moving.replicas_total, moving.seconds_left)
    });
    let left = left.map(|left| format!(", about {left} s left")).unwrap_or_default();
    let groups = view.moves.len();
    Some(format!(
        "moving: {done} of {total} replicas are there{left}; {groups} groups are not where they shall be"
    ))
}

/// All rows of a few shards; of many, those that are not well, and the catalog's. Also says how many are
/// left out.
fn listed(shards: &[ShardRow]) -> (Vec<&ShardRow>, usize) {
    let is_well = |shard: &ShardRow| shard.leader.is_some() && shard.lag_max <= LAG_WORRY && shard.faults.is_empty();
    let is_listed = |shard: &&ShardRow| shards.len() <= SHARDS_LISTED || shard.id == "catalog" || !is_well(shard);
    let listed: Vec<&ShardRow> = shards.iter().filter(is_listed).collect();
    let left_out = shards.len() - listed.len();
    (listed, left_out)
}

type Rows<'a> = (&'a [NodeRow], &'a [ShardRow]);

fn print_table(survey: &Survey, (nodes, shards): Rows<'_>, worries: &[Worry], backup: Option<&BackupSeen>) {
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
    let (listed, left_out) = listed(shards);
    let rows = listed.iter().map(|shard| {
        let leader = shard.leader.map_or_else(|| "none".to_owned(), |node| node.to_string());
        vec![
            shard.id.clone(),
            leader,
            shard.term.to_string(),
            shard.applied.to_string(),
            shard.lag_max.to_string(),
        ]
    });
    output::table(&["shard", "leader", "term", "applied", "lag"], rows.collect());
    if left_out > 0 {
        output::line(&format!("{left_out} more shards, all well; --output json lists them"));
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
    if let Some(way_back) = survey.level().and_then(|level| level.way_back(&survey.named)) {
        output::line(&way_back);
    }
    if let Some(backup) = backup {
        output::line(&backup.line());
    }
    if worries.is_empty() {
        return output::line("nothing to worry about");
    }
    for worry in worries {
        output::line(&format!(
            "{} {}\n    → {}",
            if worry.serious { "✗" } else { "!" },
            worry.what,
            worry.advice
        ));
    }
}

fn print_json(survey: &Survey, (nodes, shards): Rows<'_>, worries: &[Worry], backup: Option<&BackupSeen>) {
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
            "lag": lag.collect::<Vec<_>>(), "faults": faults.collect::<Vec<_>>(),
        })
    });
    let listed: Vec<_> = worries
        .iter()
        .map(|w| json!({"serious": w.serious, "what": w.what, "advice": w.advice}))
        .collect();
    let moving = survey.moving();
    let moves = moving.map(|view| view.moves.as_slice()).unwrap_or_default();
    output::json(&json!({
        "healthy": !worries.iter().any(|worry| worry.serious),
        "cluster_id": survey.cluster_id,
        "replication": survey.replication,
        "feature_level": survey.level(),
        "rebalance": moving.and_then(|view| view.rebalance.as_ref()),
        "moves": moves,
        "nodes": nodes.collect::<Vec<_>>(),
        "shards": shards.collect::<Vec<_>>(),
        "health_issues": listed,
        "worries": listed,
        "backup": backup,
    }));
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::view::NodeView;
    use super::*;
    use crate::cluster::{Directory, Plan};

    fn three_nodes() -> (Directory, Vec<NodeRow>) {
        let plan = Plan {
            nodes: 3,
            base_port: 20_000,
            shards: 2,
            own_addresses: false,
            zones: None,
        };
        let directory = Directory::design(Path::new("/x"), plan).expect("a design");
        let rows = directory.file.nodes.iter().map(|node| NodeRow {
            id: node.id,
            state: "up".to_owned(),
            leads: 1,
            replicas: 2,
            pid: Some(1),
            log: Some(node.log.clone()),
            ..NodeRow::from(NodeView::default())
        });
        let rows = rows.collect();
        (directory, rows)
    }

    fn views(text: &str) -> Vec<Option<View>> {
        text.lines().map(|line| serde_json::from_str(line).ok()).collect()
    }

    fn worries_of(directory: &Directory, nodes: &[NodeRow], said: Vec<Option<View>>) -> Vec<Worry> {
        let survey = Survey::of(directory.clone(), said, Vec::new());
        survey.worries(nodes, &survey.shard_rows())
    }

    const HEALTHY: &str = r#"{"shards":[{"id":0,"leader":1,"term":3,"applied":9,"lag":[[2,0],[3,1]]},{"id":1,"leader":2,"term":1,"applied":5}],"catalog":{"id":65535,"leader":1,"term":1}}
{"shards":[{"id":0,"leader":1,"term":3,"applied":8},{"id":1,"leader":2,"term":1,"applied":5,"lag":{"1":0,"3":2}}]}
{"shards":[{"id":0,"leader":null,"term":2,"applied":7},{"id":1,"leader":2,"term":1,"applied":3}]}"#;

    #[test]
    fn the_view_of_the_latest_term_counts_and_the_leader_knows_the_lag() {
        let (directory, nodes) = three_nodes();
        let shards = Survey::of(directory.clone(), views(HEALTHY), Vec::new()).shard_rows();
        let ids: Vec<&str> = shards.iter().map(|shard| shard.id.as_str()).collect();
        assert_eq!(ids, ["0", "1", "catalog"]);
        assert_eq!((shards[0].leader, shards[0].term, shards[0].lag_max), (Some(1), 3, 1));
        assert_eq!((shards[1].leader, shards[1].lag_max), (Some(2), 2));
        assert_eq!(worries_of(&directory, &nodes, views(HEALTHY)), []);
    }

    #[test]
    fn each_worry_says_what_to_do() {
        let (directory, mut nodes) = three_nodes();
        nodes[0].state = "stopped".to_owned();
        nodes[0].pid = None;
        nodes[1].state = "draining".to_owned();
        let said = r#"{"shards":[{"id":0,"leader":null,"term":3},{"id":1,"leader":2,"term":1,"lag":[{"node":3,"entries":20000}]}]}"#;
        let mut said = views(said);
        said.insert(0, None);
        said.push(None);
        let found = worries_of(&directory, &nodes, said);
        for expected in [
            (true, "node 1 does not run", "holdfast cluster start 1 --dir /x"),
            (true, "1 of 2 shards have no leader", "majority"),
            (false, "node 2 is draining", "holdfast cluster undrain 2"),
            (
                false,
                "shard 1 on node 3 is 20000 entries behind",
                "catches up by itself",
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
    fn two_nodes_with_one_replica_each_are_told_to_be_no_safety() {
        let (mut directory, mut nodes) = three_nodes();
        nodes.pop();
        directory.file.replication = 1;
        let found = worries_of(&directory, &nodes, views(HEALTHY));
        let told = found
            .iter()
            .find(|worry| worry.what.contains("one replica"))
            .expect("told");
        assert!(!told.serious && told.advice.contains("cluster add"), "{told:?}");
        nodes.pop();
        let alone = worries_of(&directory, &nodes, views(HEALTHY));
        assert!(
            !alone.iter().any(|worry| worry.what.contains("one replica")),
            "{alone:?}"
        );
    }

    /// Of many shards those that are well would hide the others.
    #[test]
    fn many_shards_are_listed_where_something_is_wrong() {
        let shard = |id: &str, leader| ShardRow {
            id: id.to_owned(),
            leader,
            ..ShardRow::default()
        };
        let mut shards: Vec<ShardRow> = (0..16).map(|id| shard(&id.to_string(), Some(1))).collect();
        shards.push(shard("catalog", Some(1)));
        assert_eq!(super::listed(&shards).1, 0);
        shards.push(shard("17", None));
        let (listed, left_out) = super::listed(&shards);
        let ids: Vec<&str> = listed.iter().map(|shard| shard.id.as_str()).collect();
        assert_eq!((ids, left_out), (vec!["catalog", "17"], 16));
    }

    #[test]
    fn nobody_answering_is_serious() {
        let (directory, nodes) = three_nodes();
        let found = worries_of(&directory, &nodes, vec![None, None, None]);
        assert!(
            found
                .iter()
                .any(|w| w.serious && w.what.contains("2 of 2 shards are unknown")),
            "{found:?}"
        );
    }
}
