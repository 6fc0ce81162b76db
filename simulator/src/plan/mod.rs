//! Turns a scenario's phases, fleets and seed into devices and intended send times. Planning never reads a clock, and
//! the same scenario always produces the same plan.

pub mod cursor;
pub mod curve;
mod fan_out;
pub mod names;
pub mod presence;
pub mod publication;
pub mod roster;
pub mod stream;
pub mod topic;
pub mod traffic;

use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3;

use crate::drive::fleet_faults::FleetFaultControl;
use crate::payloads::seeded_rng::{salt, SeededRng};
use crate::scenario::LoadedScenario;
use cursor::{CursorContext, MessageCursor, StreamSender};
use curve::LoadCurve;
use roster::{DevicePlan, FleetRoster};
use stream::StreamPlan;

/// A scenario prepared for execution.
#[derive(Clone)]
pub struct LoadPlan {
    pub loaded: Arc<LoadedScenario>,
    pub curve: Arc<LoadCurve>,
    pub roster: FleetRoster,
    /// Set if a drill decides when the faults of the fleet start and end.
    pub fleet_faults: Option<FleetFaultControl>,
    streams: Vec<Arc<[StreamPlan]>>,
}

impl LoadPlan {
    pub fn new(loaded: Arc<LoadedScenario>) -> Self {
        let fleets = loaded.scenario.fleet.iter().enumerate();
        let streams = fleets
            .map(|(at, fleet)| stream::prepare(fleet, loaded.profile(at), loaded.traces.get(&at), &loaded.descriptors));
        Self {
            curve: Arc::new(LoadCurve::new(&loaded.scenario.phase)),
            roster: FleetRoster::new(&loaded),
            fleet_faults: None,
            streams: streams.collect(),
            loaded,
        }
    }

    pub fn streams(&self, fleet: usize) -> &Arc<[StreamPlan]> {
        &self.streams[fleet]
    }

    pub fn device(&self, device: u32) -> DevicePlan {
        self.roster.device(&self.loaded, &self.curve, device)
    }

    /// The tenant of a fleet's devices; `None` means the default tenant.
    pub fn tenant(&self, fleet: usize) -> Option<&str> {
        let scenario = &self.loaded.scenario;
        scenario.tenant(&scenario.fleet[fleet])
    }

    /// Returns the stream cursors of one subject of a device; `child` 0 is the device itself. A gateway with children
    /// sends no messages of its own.
    pub fn cursors(&self, device: &DevicePlan, child: u32, sender: StreamSender<'_>) -> Vec<MessageCursor> {
        if device.children > 0 && child == 0 {
            return Vec::new();
        }
        let fleet = salt(&self.loaded.scenario.fleet[device.fleet].name);
        let begin = |(at, plan): (usize, &StreamPlan)| {
            let parts = [fleet, u64::from(device.at), u64::from(child), at as u64];
            let rng = SeededRng::fork(self.loaded.scenario.seed, &parts);
            let setting = CursorContext::new(plan, &self.curve, sender);
            MessageCursor::start(at as u8, &setting, device.connect_us, rng)
        };
        self.streams[device.fleet].iter().enumerate().map(begin).collect()
    }

    /// Like [`LoadPlan::cursors`], but advanced to the first messages due at or after `from_us`, so that later messages
    /// match the plan. Each skipped message consumes one unit of `budget`. If the budget runs out, the subject restarts
    /// all its streams at `from_us`.
    pub fn cursors_from(
        &self,
        device: &DevicePlan,
        child: u32,
        sender: StreamSender<'_>,
        from_us: u64,
        budget: &mut u64,
    ) -> Vec<MessageCursor> {
        let mut cursors = self.cursors(device, child, sender);
        for (at, cursor) in cursors.iter_mut().enumerate() {
            let setting = CursorContext::new(&self.streams[device.fleet][at], &self.curve, sender);
            while cursor.at_us < from_us && *budget > 0 {
                cursor.advance(&setting);
                *budget -= 1;
            }
        }
        if cursors.iter().all(|cursor| cursor.at_us >= from_us) {
            return cursors;
        }
        let mut restarted = device.clone();
        restarted.connect_us = from_us;
        self.cursors(&restarted, child, sender)
    }

    /// Returns a digest of the plan, covering the first `messages` messages of every stream of up to `devices` devices.
    pub fn digest(&self, devices: u32, messages: u64) -> String {
        let mut hash = Xxh3::new();
        let mut payload = Vec::new();
        let all = self.roster.devices();
        let step = (all / devices.max(1)).max(1);
        for number in (0..all).step_by(step as usize) {
            let device = self.device(number);
            hash.update(format!("{device:?}").as_bytes());
            let storms = self.roster.storms(&self.loaded, &self.curve, number);
            storms.iter().for_each(|at| hash.update(&at.to_le_bytes()));
            let children = device.children.min(4);
            for child in 0..=children {
                self.digest_subject(&device, child, messages, &mut payload, &mut hash);
            }
        }
        format!("{:032x}", hash.digest128())
    }

    fn digest_subject(&self, device: &DevicePlan, child: u32, messages: u64, payload: &mut Vec<u8>, hash: &mut Xxh3) {
        let id = match child {
            0 => device.id.clone(),
            child => names::child(&device.id, child),
        };
        let sender = StreamSender {
            device: &id,
            fleet: &self.loaded.scenario.fleet[device.fleet].name,
            at: device.at,
            clock_skew_ms: device.habits.clock_skew_ms,
        };
        for mut cursor in self.cursors(device, child, sender) {
            let setting = CursorContext::new(
                &self.streams[device.fleet][usize::from(cursor.stream)],
                &self.curve,
                sender,
            );
            for _ in 0..messages {
                if cursor.at_us == u64::MAX {
                    break;
                }
                payload.clear();
                cursor.write(&setting, payload);
                hash.update(&cursor.at_us.to_le_bytes());
                hash.update(payload);
                cursor.advance(&setting);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn plan(text: &str) -> LoadPlan {
        let loaded = crate::scenario::parse(Path::new("x.toml"), text.to_owned()).unwrap();
        LoadPlan::new(Arc::new(loaded))
    }

    fn every_profile(seed: u64) -> String {
        let mut text = format!("name = \"t\"\nseed = {seed}\n[target]\nmqtt = [\"127.0.0.1:1\"]\n");
        for name in crate::profiles::NAMES {
            text += &format!("[[fleet]]\nname = \"{name}\"\nprofile = \"{name}\"\ncount = 7\n");
        }
        text + "[[phase]]\nkind = \"ramp\"\nduration = \"1m\"\n[[phase]]\nkind = \"reconnect-storm\"\nshare = 0.5\n\
             duration = \"2h\"\n"
    }

    /// Same seed, same plan; another seed, another one.
    #[test]
    fn plan_is_determined_by_seed() {
        let digest = |seed| plan(&every_profile(seed)).digest(1_000, 50);
        assert_eq!(digest(7), digest(7));
        assert_ne!(digest(7), digest(8));
    }

    /// Returns all intended send times of one device within the run.
    fn times(plan: &LoadPlan, device: u32) -> Vec<u64> {
        let device = plan.device(device);
        let sender = StreamSender {
            device: &device.id,
            fleet: "f",
            at: device.at,
            clock_skew_ms: 0,
        };
        let child = u32::from(device.children > 0);
        let mut found = Vec::new();
        for mut cursor in plan.cursors(&device, child, sender) {
            let setting = CursorContext::new(
                &plan.streams(device.fleet)[usize::from(cursor.stream)],
                &plan.curve,
                sender,
            );
            while cursor.at_us != u64::MAX {
                found.push(cursor.at_us);
                cursor.advance(&setting);
            }
        }
        found.sort_unstable();
        found
    }

    /// A fleet sends at the scenario's rate regardless of the distribution of its intervals.
    #[test]
    fn rates_are_met_in_every_phase() {
        for (profile, tolerance) in [
            ("constant", 0.01),
            ("bad-citizen", 0.05),
            ("no-ids", 0.02),
            ("gateway", 0.05),
        ] {
            let text = format!(
                "name = \"t\"\n[target]\nmqtt = [\"h:1\"]\n[[fleet]]\nname = \"a\"\nprofile = \"{profile}\"\n\
                 count = 50\nrate = 100\n[[phase]]\nkind = \"steady\"\nduration = \"100s\"\n[[phase]]\n\
                 kind = \"steady\"\nfactor = 3\nduration = \"100s\"\n[[phase]]\nkind = \"drain\"\nduration = \"10s\"\n\
                 [run]\nconnect_rate = 1000000\n"
            );
            let plan = plan(&text);
            let children = plan.device(0).children.max(1) as usize;
            let all: Vec<u64> = (0..50).flat_map(|device| times(&plan, device)).collect();
            let count = |from: u64, to: u64| {
                let inside = all
                    .iter()
                    .filter(|at| (from * 1_000_000..to * 1_000_000).contains(*at))
                    .count();
                (inside * children) as f64
            };
            let (first, second, third) = (count(0, 100), count(100, 200), count(200, 300));
            assert!((first / 10_000.0 - 1.0).abs() < tolerance, "{profile} {first}");
            assert!((second / 30_000.0 - 1.0).abs() < tolerance, "{profile} {second}");
            assert_eq!(third, 0.0, "{profile}");
        }
    }

    /// Meters send every quarter hour within their jitter, and not during a drain phase.
    #[test]
    fn meters_are_aligned() {
        let text = "name = \"t\"\n[target]\nmqtt = [\"h:1\"]\n[[fleet]]\nname = \"m\"\nprofile = \"smart-meter\"\n\
             count = 20\n[[phase]]\nkind = \"ramp\"\nduration = \"10m\"\n[[phase]]\nkind = \"steady\"\n\
             duration = \"110m\"\n";
        let plan = plan(text);
        for device in 0..20 {
            let times = times(&plan, device);
            assert_eq!(times.len(), 7, "{times:?}");
            assert!(times.iter().all(|at| at % 900_000_000 < 18_000_000), "{times:?}");
        }
    }

    /// A resumed run sends the same messages as the original plan from that point on.
    #[test]
    fn resumed_plan_matches_the_original() {
        let plan = plan(&every_profile(7));
        let from_us = 1_800_000_000;
        for number in 0..plan.roster.devices() {
            let device = plan.device(number);
            let sender = StreamSender {
                device: &device.id,
                fleet: "f",
                at: device.at,
                clock_skew_ms: 0,
            };
            let child = u32::from(device.children > 0);
            let rest = |mut cursors: Vec<MessageCursor>| {
                let mut found = Vec::new();
                for cursor in &mut cursors {
                    let setting = CursorContext::new(
                        &plan.streams(device.fleet)[usize::from(cursor.stream)],
                        &plan.curve,
                        sender,
                    );
                    for _ in 0..30_000 {
                        if (from_us..u64::MAX).contains(&cursor.at_us) && found.len() < 50 {
                            let mut payload = Vec::new();
                            cursor.write(&setting, &mut payload);
                            found.push((cursor.at_us, payload));
                        }
                        cursor.advance(&setting);
                    }
                }
                found
            };
            let original = rest(plan.cursors(&device, child, sender));
            let resumed = rest(plan.cursors_from(&device, child, sender, from_us, &mut 1_000_000));
            assert_eq!(resumed, original, "{}", device.id);
            // Without budget, a stream restarts, but never before the resume time.
            let restarted = plan.cursors_from(&device, child, sender, from_us, &mut 0);
            assert!(restarted.iter().all(|cursor| cursor.at_us >= from_us), "{}", device.id);
        }
    }

    /// Reordering swaps adjacent messages without losing or adding any.
    #[test]
    fn reordering_swaps_neighbours() {
        let text = "name = \"t\"\n[target]\nmqtt = [\"h:1\"]\n[profile.p]\ntitle = \"x\"\n[[profile.p.stream]]\n\
             interval = \"1s\"\nreorder_every = 3\nduplicate_every = 4\npayload = \"${n}\"\n[[fleet]]\nname = \"m\"\n\
             profile = \"p\"\ncount = 1\n[[phase]]\nkind = \"steady\"\nduration = \"10s\"\n[run]\n\
             connect_rate = 1000000\n";
        let plan = plan(text);
        let device = plan.device(0);
        let sender = StreamSender {
            device: "d",
            fleet: "f",
            at: 0,
            clock_skew_ms: 0,
        };
        let setting = CursorContext::new(&plan.streams(0)[0], &plan.curve, sender);
        let mut cursor = plan.cursors(&device, 0, sender).remove(0);
        let (mut numbers, mut doubled) = (Vec::new(), Vec::new());
        for _ in 0..8 {
            let mut out = Vec::new();
            cursor.write(&setting, &mut out);
            numbers.push(String::from_utf8(out).unwrap().parse::<u64>().unwrap());
            doubled.push(cursor.is_duplicated(setting.plan));
            cursor.advance(&setting);
        }
        assert_eq!(numbers, [1, 2, 4, 3, 5, 7, 6, 8]);
        assert_eq!(doubled.iter().positions(|d| *d), [3, 7]);
    }

    trait Positions {
        fn positions(self, hit: impl Fn(&bool) -> bool) -> Vec<usize>;
    }

    impl<'a, I: Iterator<Item = &'a bool>> Positions for I {
        fn positions(self, hit: impl Fn(&bool) -> bool) -> Vec<usize> {
            self.enumerate().filter(|(_, d)| hit(d)).map(|(at, _)| at).collect()
        }
    }

    /// Storms and protocols apply to the configured fractions of the fleet.
    #[test]
    fn storm_and_protocol_fractions_are_met() {
        let text = "name = \"t\"\n[target]\nmqtt = [\"h:1\"]\nws = [\"h:2\"]\n[[fleet]]\nname = \"m\"\n\
             profile = \"idle\"\ncount = 1000\nprotocols = { mqtt5 = 3, mqtt311 = 1 }\n[[phase]]\n\
             kind = \"reconnect-storm\"\nshare = 0.3\nover = \"1s\"\nduration = \"10s\"\n";
        let plan = plan(text);
        let hit = (0..1_000).filter(|device| !plan.roster.storms(&plan.loaded, &plan.curve, *device).is_empty());
        assert!((250..350).contains(&hit.count()));
        let old = (0..1_000)
            .filter(|device| !plan.device(*device).protocol.is_v5())
            .count();
        assert!((240..260).contains(&old), "{old}");
    }

    #[test]
    fn replayed_trace_keeps_timing_and_repeats() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(
            dir.path().join("t.csv"),
            "device,time,payload\na,0,x1\nb,1,y1\na,4,x2\n",
        )
        .unwrap();
        let text = "name = \"t\"\n[target]\nmqtt = [\"h:1\"]\n[[fleet]]\nname = \"m\"\nprofile = \"idle\"\ncount = 3\n\
             replay = { file = \"t.csv\", speed = 2, repeat = true }\n[[phase]]\nkind = \"steady\"\n\
             duration = \"5s\"\n";
        let loaded = crate::scenario::parse(&dir.path().join("s.toml"), text.to_owned()).unwrap();
        let plan = LoadPlan::new(Arc::new(loaded));
        assert_eq!(times(&plan, 0), [0, 2_000_000, 2_000_000, 4_000_000, 4_000_000]);
        assert_eq!(times(&plan, 1), [500_000, 2_500_000, 4_500_000]);
        assert_eq!(times(&plan, 2), times(&plan, 0));
    }
}
