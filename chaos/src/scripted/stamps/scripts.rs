//! The stamp drills.

use std::cell::Cell;
use std::time::{Duration, Instant};

use node_api::client::ApiRequest;
use reqwest::Method;
use serde_json::{json, Value};

use super::regions::{Regions, EU, NAMES, TENANT, US};
use crate::harness::HarnessError;
use crate::scripted::{DrillFailure, ScriptedDrill};

type Result<T = ()> = std::result::Result<T, DrillFailure>;

pub static SWITCHOVER: ScriptedDrill = ScriptedDrill {
    name: "stamp-switchover",
    title: "Planned switchover between two regions",
    teaches:
        "A switchover pauses writes until the standby has all of them, so it loses nothing, even over a congested \
              link and while a node is down.",
    steps: &[
        "switch over from eu to us",
        "kill the busiest leader of eu, and congest the link",
        "switch back to eu",
    ],
    execute: |options, out, interrupt| super::execute((switchover, false), options, out, interrupt),
};

pub static LOSS: ScriptedDrill = ScriptedDrill {
    name: "stamp-loss",
    title: "Loss of an entire region",
    teaches:
        "Replication between regions is asynchronous, so a failover lacks the last writes. The standby measures how \
              many, and recovers them when the lost region returns.",
    steps: &[
        "cut the link, and change devices on eu",
        "kill every node of eu",
        "fail over to us, and change one of those devices there",
        "restart eu, and wait until its unreplicated writes are recovered",
        "switch back to eu",
    ],
    execute: |options, out, interrupt| super::execute((loss, false), options, out, interrupt),
};

pub static PARTITION: ScriptedDrill = ScriptedDrill {
    name: "stamp-partition",
    title: "A region is isolated, and both regions have devices",
    teaches:
        "With a witness, the isolated stamp stops acknowledging writes before the standby takes over by itself, so \
              the two are never active at the same time.",
    steps: &[
        "isolate eu, with half of the devices, from us and the witness",
        "wait for the automatic failover",
        "end the partition, and wait until the unreplicated writes are recovered",
    ],
    execute: |options, out, interrupt| super::execute((partition, true), options, out, interrupt),
};

fn switchover(regions: &mut Regions) -> Result<usize> {
    regions.run_on(EU)?;
    switch(regions, (EU, US), &[])?;
    let (victim, _) = regions.stamps[EU].busiest_leader()?;
    regions.step(
        "process.kill",
        &format!("kill -9 of node {victim} of eu; the link is congested"),
        |it| {
            it.network
                .send_modify(|network| network.congestion = Duration::from_millis(400));
            kill(it, EU, &[victim])
        },
    )?;
    regions.run_on(US)?;
    switch(regions, (US, EU), &["--force"])?;
    regions
        .network
        .send_modify(|network| network.congestion = Duration::ZERO);
    regions.stamps[EU].start(victim)?;
    Ok(EU)
}

fn loss(regions: &mut Regions) -> Result<usize> {
    for device in ["changed", "contested", "stolen"] {
        write(regions, EU, Method::PUT, device, json!({}))?;
    }
    regions.operate(EU, "replicate", &["--to", NAMES[US], "--wait"])?;
    regions.run_on(EU)?;
    regions.step("link.partition", "the link is cut; eu keeps acknowledging", |it| {
        it.network.send_modify(|network| network.isolated = Some(NAMES[EU]));
        let cut = Instant::now();
        write(it, EU, Method::PATCH, "changed/twin/desired", json!({ "by": "eu" }))?;
        write(it, EU, Method::PATCH, "contested/twin/desired", json!({ "by": "eu" }))?;
        write(it, EU, Method::PATCH, "stolen", json!({ "status": "disabled" }))?;
        it.interrupt.sleep(Duration::from_secs(2))?;
        let (outage_ms, lag_ms) = (cut.elapsed().as_millis() as u64, it.status(US)?.lag_ms.unwrap_or(0));
        let evidence = format!("{outage_ms} ms after the cut, the standby reported a lag of {lag_ms} ms");
        let violations = Vec::from_iter((lag_ms < outage_ms).then(|| evidence.clone()));
        it.log.rule(
            "lag_covers_outage",
            "The reported lag covers every unreplicated write.",
            evidence,
            violations,
        );
        Ok(())
    })?;
    let nodes: Vec<u64> = regions.stamps[EU].file.nodes.iter().map(|node| node.id).collect();
    regions.step("stamp.loss", "kill -9 of every node of eu", |it| kill(it, EU, &nodes))?;
    regions.step("stamp.failover", "failing over to us", |it| {
        let started = Instant::now();
        it.operate(US, "failover", &["--accept-data-loss"])?;
        it.log
            .notes
            .push(format!("the failover took {:.1} s", started.elapsed().as_secs_f64()));
        write(it, US, Method::PATCH, "contested/twin/desired", json!({ "by": "us" }))
    })?;
    regions.run_on(US)?;
    regions.step("stamp.failback", "eu returns, and is fenced", |it| {
        it.stamps[EU].start_all()?;
        it.network.send_modify(|network| network.isolated = None);
        wait_for_recovery(it)
    })?;
    check_recovered_changes(regions)?;
    switch(regions, (US, EU), &[])?;
    Ok(EU)
}

fn partition(regions: &mut Regions) -> Result<usize> {
    regions.run_on(EU)?;
    regions.step("stamp.partition", "eu and its devices are isolated", |it| {
        it.network.send_modify(|network| network.isolated = Some(NAMES[EU]));
        it.fleet.set_partitioned(true);
        it.wait_until("us has taken over", |it| {
            it.status(US).is_ok_and(|status| status.accepts_writes)
        })
    })?;
    if regions.fleet.devices > 1 {
        regions.run_on(US)?;
    }
    regions.step("stamp.failback", "us has taken over; the partition ends", |it| {
        it.network.send_modify(|network| network.isolated = None);
        it.fleet.set_partitioned(false);
        wait_for_recovery(it)
    })?;
    regions.run_on(US)?;
    Ok(US)
}

fn switch(regions: &mut Regions, (from, to): (usize, usize), options: &[&str]) -> Result {
    regions.step("stamp.switchover", &format!("switching over to {}", NAMES[to]), |it| {
        if options.is_empty() {
            it.operate(from, "replicate", &["--to", NAMES[to], "--wait"])?;
        }
        let outcome = Cell::new(Ok(()));
        it.wait_until("the replication lag allows a switchover", |it| {
            let result = it.operate(from, "switchover", &[&["--to", NAMES[to]], options].concat());
            let is_lagging =
                matches!(&result, Err(DrillFailure::Product(why)) if why.contains("the replication lag is"));
            outcome.set(result);
            !is_lagging
        })?;
        outcome.into_inner()
    })?;
    regions.run_on(to)
}

fn kill(regions: &Regions, stamp: usize, nodes: &[u64]) -> Result {
    for node in nodes {
        regions.stamps[stamp]
            .process(*node)?
            .kill()
            .map_err(|error| HarnessError::new("failed to kill a node", error))?;
    }
    Ok(())
}

fn wait_for_recovery(regions: &Regions) -> Result {
    regions.wait_until("eu is the standby again", |it| {
        it.status(US).is_ok_and(|status| {
            status.peer_state.as_deref() == Some("standby") && status.last_failover.is_some_and(|it| it.recovered)
        })
    })
}

fn write(regions: &Regions, stamp: usize, method: Method, path: &str, body: Value) -> Result {
    let path = format!("/api/v1/devices/{path}");
    let request = ApiRequest {
        path: &path,
        headers: Vec::new(),
        body: Some(("application/json", body)),
    };
    regions
        .request(stamp, async |client| client.send(method, request).await)
        .map(drop)
}

fn check_recovered_changes(regions: &mut Regions) -> Result {
    let read = |path: &str| {
        Result::Ok(
            regions
                .request(US, async |client| client.get(&format!("/api/v1/devices/{path}")).await)?
                .body,
        )
    };
    let conflicts = regions
        .request(US, async |client| client.conflicts(TENANT).await)?
        .body
        .items;
    let has = |path: &str, text: &str| Result::Ok(read(path)?.to_string().contains(text));
    let expected = [
        (
            has("changed/twin/desired", r#""by":"eu""#)?,
            "an unreplicated twin change was not reapplied",
        ),
        (
            has("contested/twin/desired", r#""by":"us""#)?,
            "a change after the failover was overwritten",
        ),
        (
            conflicts.iter().any(|it| it.device.as_deref() == Some("contested")),
            "a conflict is not listed",
        ),
        (
            has("stolen", r#""status":"disabled""#)?,
            "a disabled device is enabled again",
        ),
    ];
    let violations = expected
        .iter()
        .filter(|(holds, _)| !holds)
        .map(|(_, what)| (*what).to_owned())
        .collect();
    let evidence = format!("3 unreplicated changes; conflicts: {}", conflicts.len());
    regions.log.rule(
        "changes_recovered",
        "Every unreplicated change is reapplied or listed as a conflict.",
        evidence,
        violations,
    );
    Ok(())
}
