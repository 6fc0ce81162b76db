//! Measures an edge: its resource use while idle, and how fast it uploads a backlog while devices keep publishing.

use std::cell::Cell;
use std::time::{Duration, Instant};

use actors::id::DeviceId;
use chaos::edge_site::{EdgeSite, UplinkState};
use chaos::harness::{ClusterLauncher, HarnessError, Interrupt};
use chaos::local_cluster::{LocalCluster, LocalClusterOptions};
use node_api::devices::DeviceUpdateBody;

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::report::BenchReport;
use crate::{bulk, idle, log_progress, BenchArgs};

const NAME: &str = "site";
const IDLE_PERCENT_MAX: f64 = 0.5;
const IDLE_MIB_MAX: f64 = 64.0;
const DRAIN_PER_SECOND_MIN: f64 = 20_000.0;
const LIVE_PER_SECOND: f64 = 500.0;
const POLL: Duration = Duration::from_millis(50);
const DEADLINE: Duration = Duration::from_secs(900);
const FLEET_DRAIN: Duration = Duration::from_secs(30);

struct DrainSample {
    per_second: f64,
    peak_mib: f64,
    live_p99_ms: f64,
}

pub(crate) fn measure(
    args: &BenchArgs,
    launcher: &'static dyn ClusterLauncher,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    log_progress(&format!("edge: {} devices", args.devices));
    let upstream = LocalCluster::up(launcher, args.plan(), interrupt)?;
    let site = EdgeSite::start(
        (
            NAME,
            LocalClusterOptions {
                base_port: None,
                ..args.plan()
            },
        ),
        &upstream,
        launcher,
        interrupt,
    )?;
    bulk::register(&upstream, "bench", args.devices, interrupt)?;
    let body = DeviceUpdateBody {
        gateway: Some(DeviceId::parse(NAME).ok()),
        ..DeviceUpdateBody::default()
    };
    bulk::send_each(&upstream, args.devices, interrupt, async |client, number| {
        client
            .update_device(&format!("bench-{number}"), &body, None)
            .await
            .map(drop)
    })?;
    site.synchronize()?;
    interrupt.sleep(idle::SETTLING)?;
    let (percent, mib) = idle::usage(&site.node, args.time * 10, interrupt)?;
    report
        .add("idle edge: CPU", "% of a core", &percent)
        .at_most(IDLE_PERCENT_MAX);
    report
        .add("idle edge: resident memory", "MiB", &mib)
        .at_most(IDLE_MIB_MAX);

    let samples = (0..args.repetitions)
        .map(|repetition| drain(args, &site, repetition, interrupt))
        .collect::<Result<Vec<_>, _>>()?;
    let metric = |of: fn(&DrainSample) -> f64| samples.iter().map(of).collect::<Vec<_>>();
    report
        .add("edge backlog: upload rate", "msg/s", &metric(|it| it.per_second))
        .at_least(DRAIN_PER_SECOND_MIN);
    report.add(
        "edge backlog: peak memory of the edge",
        "MiB",
        &metric(|it| it.peak_mib),
    );
    report.add("edge backlog: p99 of live messages", "ms", &metric(|it| it.live_p99_ms));
    site.synchronize()?;
    let (sent, stored) = (
        stored_count(&site.node, args.devices, interrupt)?,
        stored_count(&upstream, args.devices, interrupt)?,
    );
    report.note(format!("edge: {sent} messages stored on the edge, {stored} upstream"));
    report.add_lost(sent.saturating_sub(stored));
    Ok(())
}

fn drain(
    args: &BenchArgs,
    site: &EdgeSite,
    repetition: u32,
    interrupt: &Interrupt,
) -> Result<DrainSample, HarnessError> {
    log_progress(&format!("edge: a backlog of {} messages", args.edge_backlog));
    let fleet = |run, load| {
        BenchFleet::start(&FleetSpec {
            run,
            payload_bytes: args.payload,
            ..FleetSpec::new(site.node.mqtt(), "bench", args.devices, load)
        })
    };
    site.uplink.send_replace(UplinkState::Down);
    let filling = fleet(2 * repetition + 1, BenchLoad::Closed { window: 16 })?;
    wait(interrupt, || Ok(filling.counts().acked >= args.edge_backlog))?;
    filling.finish(FLEET_DRAIN)?;
    let live = fleet(
        2 * repetition + 2,
        BenchLoad::Open {
            per_second: LIVE_PER_SECOND,
            window: 4,
        },
    )?;
    live.wait_publishing(interrupt)?;

    let (before, mut peak) = (site.status()?.uploaded, 0);
    site.uplink.send_replace(UplinkState::Up);
    wait(interrupt, || Ok(site.status()?.connected))?;
    let from_us = live.now_us();
    wait(interrupt, || {
        peak = site.node.resident_bytes()?.max(peak);
        Ok(site
            .status()?
            .backlog
            .is_some_and(|backlog| (backlog.messages as f64) < LIVE_PER_SECOND))
    })?;
    let (to_us, uploaded) = (live.now_us(), site.status()?.uploaded - before);
    Ok(DrainSample {
        per_second: uploaded as f64 * 1e6 / (to_us - from_us) as f64,
        peak_mib: peak as f64 / f64::from(1 << 20),
        live_p99_ms: live.finish(FLEET_DRAIN)?.interval(from_us, to_us)?.p50_p99_ms().1,
    })
}

fn stored_count(cluster: &LocalCluster, devices: u32, interrupt: &Interrupt) -> Result<u64, HarnessError> {
    let total = Cell::new(0);
    bulk::send_each(cluster, devices, interrupt, async |client, number| {
        let count = client.device(&format!("bench-{number}")).await?.body.telemetry.last_seq;
        total.set(total.get() + count);
        Ok(())
    })?;
    Ok(total.get())
}

fn wait(interrupt: &Interrupt, mut is_done: impl FnMut() -> Result<bool, HarnessError>) -> Result<(), HarnessError> {
    let started = Instant::now();
    while started.elapsed() < DEADLINE {
        interrupt.sleep(POLL)?;
        if is_done()? {
            return Ok(());
        }
    }
    Err(HarnessError::Failed("timed out waiting for the edge".into()))
}
