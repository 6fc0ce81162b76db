//! The drill `edge-offline`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use node_api::alarms::AlarmList;
use node_api::devices::DeviceResource;
use node_api::messages::MessageList;
use node_api::twins::TwinResponse;
use reqwest::Method;
use serde_json::json;
use simulator::audit::{AuditFindings, AuditInvariant};

use super::fleet::{device_id, priority_of, ReadingSender, READINGS_PER_DAY, STREAMS};
use super::{read, unmet, Deployment, Result};
use crate::edge_site::UplinkState;
use crate::harness::{HarnessError, Interrupt};
use crate::powercut::{self, UnsyncedDataModel};
use crate::scripted::{wait_until, DrillLog, ScriptOptions, ScriptedDrill};
use crate::timestamps;

pub static OFFLINE: ScriptedDrill = ScriptedDrill {
    name: "edge-offline",
    title: "An edge without its uplink for three days",
    teaches: "An edge acknowledges what is on its own disk. After an outage, upstream has every message once, except \
              the low-priority messages that the edge reports as dropped.",
    steps: &[
        "cut the uplink, and change devices upstream",
        "send three days of readings into a small buffer, with a power cut on each day",
        "connect the uplink and lose the response to an upload, twice, with a power cut in between",
        "connect the uplink",
    ],
    execute,
};

const EDGE: &str = "plant-7";
const DAYS: u64 = 3;
/// Less than half of what a device sends, and more than its messages that must not be dropped.
const BUFFER_BYTES_PER_DEVICE: usize = 64 << 10;

/// Discards a random part of what the edge has not synced. Without the preloaded library, it only kills the edge.
struct PowerSwitch {
    mirror: Option<PathBuf>,
    seed: u64,
}

impl PowerSwitch {
    fn cycle(&mut self, it: &mut Deployment) -> Result {
        let node = &mut it.sites[0].node;
        node.process(1)?
            .kill()
            .map_err(|error| HarnessError::new("failed to kill the edge", error))?;
        self.seed += 1;
        if let Some(mirror) = &self.mirror {
            let cut = powercut::cut(
                1,
                mirror,
                &node.file.nodes[0].dir,
                UnsyncedDataModel::Torn { seed: self.seed },
                true,
            );
            cut.map_err(|error| HarnessError::new("failed to cut the power", error))?;
        }
        node.start_all()
            .map_err(|error| super::DrillFailure::Product(error.to_string()))
    }
}

fn execute(options: &ScriptOptions, out: &Path, interrupt: Interrupt) -> Result<DrillLog, HarnessError> {
    let shim = tempfile::tempdir().map_err(|error| HarnessError::new("failed to create a directory", error))?;
    let preload = powercut::prepare(shim.path());
    let mut env = vec![(
        "HOLDFAST_EDGE_BUFFER_BYTES",
        format!("{}B", BUFFER_BYTES_PER_DEVICE * options.devices as usize),
    )];
    env.extend(
        preload
            .iter()
            .flatten()
            .cloned()
            .map(|(name, value)| (&*name.leak(), value)),
    );
    let mut it = Deployment::start(options, &[EDGE], &env, interrupt)?;
    let power = PowerSwitch {
        mirror: preload.is_ok().then(|| powercut::mirror(shim.path(), 1)),
        seed: options.seed,
    };
    it.log.notes.extend(
        preload
            .err()
            .map(|error| format!("power cuts were replaced by kills: {error}")),
    );
    let outcome = script(&mut it, options.devices, power);
    Ok(it.finish(outcome, out))
}

fn script(it: &mut Deployment, devices: u32, mut power: PowerSwitch) -> Result {
    let action = json!({ "twin": { "desired": { "valve": "closed" } } });
    it.write(
        Method::PUT,
        "rules/hot",
        json!({ "run_at": "edge", "where": "id = 'drill-0'", "raise": "body.n > 100", "then": [action] }),
    )?;

    for id in (0..devices).map(device_id).chain(["stolen".to_owned()]) {
        it.write(Method::PUT, &format!("devices/{id}"), json!({ "gateway": EDGE }))?;
    }
    it.synchronize()?;
    it.step("unplug", OFFLINE.steps[0], |it| {
        it.sites[0].uplink.send_replace(UplinkState::Down);
        it.write(Method::PATCH, "devices/stolen", json!({ "status": "disabled" }))?;
        it.write(
            Method::PATCH,
            "devices/drill-0/twin",
            json!({ "desired": { "valve": "half" } }),
        )?;
        it.write(
            Method::POST,
            "devices/drill-0/messages",
            json!({ "payload": "calibrate" }),
        )
    })?;

    let sender = ReadingSender {
        edge: it.sites[0].node.mqtt()[0],
        first_at: timestamps::now().minus_millis(DAYS * 86_400_000),
        acknowledged: Default::default(),
    };
    let per_day = READINGS_PER_DAY * u64::from(devices);
    let reach = |it: &Deployment, count| {
        wait_until(&it.interrupt, "the edge acknowledges readings", || {
            sender.acknowledged.load(Ordering::Relaxed) >= count
        })
    };
    (0..devices).for_each(|device| {
        drop(
            it.sites[0]
                .runtime
                .spawn(sender.clone().send(device, 0..DAYS * READINGS_PER_DAY)),
        )
    });
    for day in 1..=DAYS {
        reach(it, day * per_day - per_day / 2)?;
        it.step(
            &format!("power-cut-{day}"),
            &format!("day {day}: cut the edge's power"),
            |it| power.cycle(it),
        )?;
    }
    reach(it, DAYS * per_day)?;
    let alarms = |it: &Deployment| read::<AlarmList>(&it.upstream, "alarms").map_or(Vec::new(), |list| list.items);
    wait_until(&it.interrupt, "upstream raises an alarm", || !alarms(it).is_empty())?;
    let has_one_alarm = matches!(&alarms(it)[..], [only] if only.alarm.rule == "edge-offline");
    let offline: TwinResponse = read(&it.sites[0].node, "devices/drill-0/twin")?;

    it.step("lose-responses", OFFLINE.steps[2], |it| {
        let lose = |it: &Deployment| {
            it.sites[0].uplink.send_replace(UplinkState::LosesResponseAfter(
                BUFFER_BYTES_PER_DEVICE * devices as usize / 32,
            ));
            wait_until(&it.interrupt, "the edge uploads", || {
                *it.sites[0].uplink.borrow() == UplinkState::Down
            })
        };
        lose(it)?;
        power.cycle(it)?;
        lose(it)
    })?;
    it.step("plug", OFFLINE.steps[3], |it| it.synchronize())?;

    let edge = &it.sites[0].node;
    let violations = unmet([
        (
            read::<DeviceResource>(edge, "devices/stolen")?.status
                == actor_types::registration::RegistrationStatus::Disabled,
            "a disabled device is enabled on the edge",
        ),
        (
            read::<TwinResponse>(edge, "devices/drill-0/twin")?
                .desired
                .get()
                .contains("half"),
            "the edge lacks a desired value",
        ),
        (
            read::<MessageList>(edge, "devices/drill-0/messages")?.items.len() == 1,
            "a message is not queued once on the edge",
        ),
        (
            read::<node_api::edges::EdgeView>(&it.upstream, &format!("edges/{EDGE}"))?.conflicts == Some(1),
            "the conflict is not listed",
        ),
    ]);
    it.log.rule(
        "changes_arrive",
        "Changes made upstream reach the edge, and win conflicts.",
        "3 changes".to_owned(),
        violations,
    );
    let violations = unmet([
        (
            offline.desired.get().contains("closed"),
            "the local rule did not act during the outage",
        ),
        (has_one_alarm, "the outage was not exactly one alarm upstream"),
        (
            matches!(&alarms(it)[..], [only] if only.alarm.rule == "hot"),
            "afterwards, the local rule's alarm is not the only one",
        ),
    ]);
    it.log.rule(
        "alarms_arrive",
        "Local rules act offline, and the outage is one alarm.",
        "2 alarms".to_owned(),
        violations,
    );
    audit(it, devices, &sender)
}

fn audit(it: &mut Deployment, devices: u32, sender: &ReadingSender) -> Result {
    let [mut lost, mut repeated, mut reordered, mut mistimed] = [const { Vec::new() }; 4];
    let (mut stored, mut missing_low) = (0, 0);
    for id in (0..devices).map(device_id) {
        let (mut seen, mut order) = (BTreeSet::new(), Vec::new());
        for item in it.telemetry(&id)? {
            let number = item.message_id.and_then(|text| text.parse().ok()).unwrap_or(0);
            repeated
                .extend((!seen.insert(number)).then(|| format!("reading {number} of {id} is stored more than once")));
            let time = item.device_time.as_deref().and_then(timestamps::parse);
            mistimed.extend(
                (time != Some(sender.time_of(number))).then(|| format!("reading {number} of {id} has another time")),
            );
            order.push((priority_of(number), number));
        }
        reordered.extend((!order.is_sorted()).then(|| format!("the readings of {id} are out of order")));
        for number in (0..DAYS * READINGS_PER_DAY).filter(|number| !seen.contains(number)) {
            match STREAMS[priority_of(number)] {
                "debug" => missing_low += 1,
                _ => lost.push(format!("reading {number} of {id} was acknowledged but is not stored")),
            }
        }
        stored += seen.len() as u64;
    }
    let (acked, dropped) = (
        sender.acknowledged.load(Ordering::Relaxed),
        it.sites[0].status()?.dropped,
    );
    lost.extend(
        (missing_low != dropped)
            .then(|| format!("{missing_low} low-priority readings are missing, but {dropped} drops are reported")),
    );
    let counts = [
        (AuditInvariant::AckedSurvive, lost.len() as u64),
        (AuditInvariant::StoredOnce, repeated.len() as u64),
    ];
    let log = &mut it.log;
    (log.sent, log.acknowledged, log.findings) = (
        acked,
        acked,
        Some(AuditFindings {
            acked,
            stored,
            counts: counts.into(),
            ..AuditFindings::default()
        }),
    );
    let evidence = format!("{acked} acknowledged, {stored} stored, {dropped} dropped");
    log.notes.push(evidence.clone());
    log.rule(
        "acked_survive",
        "Every acknowledged message is stored, or has low priority and is reported as dropped.",
        evidence,
        lost,
    );
    log.rule(
        "stored_once",
        "No message is stored twice.",
        format!("{stored} messages"),
        repeated,
    );
    log.rule(
        "device_order",
        "Each device's messages arrive by priority, then in order.",
        format!("{devices} devices"),
        reordered,
    );
    log.rule(
        "original_time",
        "Every message keeps its time.",
        format!("{stored} messages"),
        mistimed,
    );
    log.rule(
        "buffer_bounded",
        "The buffer stays within its limit.",
        format!("{dropped} drops"),
        unmet([(dropped > 0, "the buffer held more than its limit")]),
    );
    Ok(())
}
