//! A shard in which nothing changes looks ahead instead of reading every second, and misses nothing by it.

use std::sync::Arc;
use std::time::Duration;

use actors::device::{CloseCause, Command, OpenSession, Proof};
use actors::id::{DeviceKey, Gateway};
use actors::time::{Steps, Timestamp};

use crate::background::Background;
use crate::raft::machine::{GroupMachine, GroupShared, Position};
use crate::shard::apply::ShardApply;
use crate::shard::due::{Moment, Sweeps};
use crate::shard::presence::{GatewayLife, Presence};
use crate::storage::memory::MemoryState;
use crate::testing::fleet::{device, payload, register, telemetry, Fleet};
use crate::testing::SHARD;

const START: Timestamp = Timestamp(1_000_000_000);
const TELEMETRY_AGE: Duration = Duration::from_secs(200);
const GRACE_MS: u64 = 5_000;

struct Shard {
    fleet: Fleet,
    shared: Arc<GroupShared>,
    machine: GroupMachine,
    index: u64,
}

impl Shard {
    fn new() -> Self {
        let (state, background) = (MemoryState::new(), Background::start("test background").unwrap());
        let background = Arc::new(background);
        let shared = Arc::new(GroupShared::open(SHARD, Arc::new(state), background.clone(), background).unwrap());
        let mut fleet = Fleet::default();
        (fleet.now, fleet.policy.open_devices) = (START, true);
        Self {
            fleet,
            machine: GroupMachine::new(shared.clone(), Box::new(ShardApply::new(&shared).unwrap())),
            shared,
            index: 0,
        }
    }

    fn commit(&mut self, name: &str, command: &Command) {
        let item = self.fleet.decide(&device(name), command).expect("it changes something");
        self.index += 1;
        let (term, index) = (1, self.index);
        let at = Position { term, index };
        self.machine.replay(at, Some(payload(&[item]))).unwrap();
    }

    fn connect(&mut self, name: &str, node: u64, expiry_secs: u32) {
        self.commit(name, &register());
        let open = OpenSession {
            gateway: Gateway { node, boot: 1 },
            clean_start: true,
            expiry_secs,
            keep_alive_secs: 60,
            protocol: 5,
            will: None,
            via: None,
            proof: Proof::Nothing,
            connect_id: 1,
            model: None,
        };
        self.commit(name, &Command::OpenSession(Box::new(open)));
    }

    /// A session that expires so long from now.
    fn leave_session(&mut self, name: &str, expiry_secs: u32) {
        self.connect(name, 1, expiry_secs);
        let (generation, cause) = (1, CloseCause::Abrupt);
        self.commit(name, &Command::CloseSession { generation, cause });
    }

    /// Those whose time has come, so many seconds after the start.
    fn due(&self, sweeps: &mut Sweeps, second: u64) -> Vec<String> {
        let moment = Moment {
            now: START.plus_millis(second * 1_000),
            steps: Steps::default(),
        };
        names(sweeps.sweep(&self.shared, moment, TELEMETRY_AGE).unwrap())
    }

    /// Sweeps each second, from the one given, until something is found; says when, and whether it had been calm.
    fn first_due(&self, sweeps: &mut Sweeps, from: u64) -> (u64, Vec<String>, bool) {
        let found = (from..1_000).find_map(|second| {
            let (was_calm, due) = (sweeps.is_calm(), self.due(sweeps, second));
            (!due.is_empty()).then_some((second, due, was_calm))
        });
        found.expect("something is due")
    }

    /// Those that are found offline, if node 2 is as `second` says and all others live.
    fn lost(&self, presence: &mut Presence, now_ms: u64, second: GatewayLife) -> Vec<String> {
        let life = |gateway: Gateway| if gateway.node == 2 { second } else { GatewayLife::Alive };
        names(presence.sweep(&self.shared, now_ms, GRACE_MS, &life).unwrap())
    }
}

fn names(commands: Vec<(DeviceKey, Command)>) -> Vec<String> {
    commands.iter().map(|(key, _)| key.device.to_string()).collect()
}

#[test]
fn what_is_due_in_a_calm_shard_is_found_in_its_second() {
    // Within the look ahead, at its end, and far beyond.
    for expiry_secs in [7, 61, 62, 150] {
        let mut shard = Shard::new();
        shard.leave_session("lamp", expiry_secs);
        let found = shard.first_due(&mut Sweeps::default(), 0);
        assert_eq!(found, (expiry_secs.into(), vec!["lamp".into()], true));
    }
    let mut shard = Shard::new();
    shard.commit("meter", &register());
    shard.commit("meter", &telemetry(vec![1]));
    let found = shard.first_due(&mut Sweeps::default(), 0);
    assert_eq!(found, (TELEMETRY_AGE.as_secs() + 1, vec!["meter".into()], true));
}

#[test]
fn what_is_applied_ends_the_calm() {
    let (mut shard, mut sweeps) = (Shard::new(), Sweeps::default());
    shard.leave_session("late", 50);
    assert!((0..3).all(|second| shard.due(&mut sweeps, second).is_empty()) && sweeps.is_calm());
    shard.leave_session("early", 10);
    assert_eq!(shard.first_due(&mut sweeps, 3), (10, vec!["early".into()], true));
    assert_eq!(shard.due(&mut sweeps, 11), ["early"], "again, until it has ended");
}

#[test]
fn a_gateway_that_goes_is_noticed_though_nothing_is_applied() {
    let (mut shard, mut presence) = (Shard::new(), Presence::default());
    shard.connect("here", 1, 0);
    assert!(shard.lost(&mut presence, 0, GatewayLife::Gone).is_empty());
    shard.connect("there", 2, 0);
    assert_eq!(shard.lost(&mut presence, 0, GatewayLife::Gone), ["there"]);
    // A sign of life in between, and the grace period begins anew.
    for (now_ms, life, is_lost) in [
        (1_000, GatewayLife::Silent, false),
        (2_000, GatewayLife::Alive, false),
        (3_000, GatewayLife::Silent, false),
        (2_999 + GRACE_MS, GatewayLife::Silent, false),
        (3_000 + GRACE_MS, GatewayLife::Silent, true),
    ] {
        assert_eq!(!shard.lost(&mut presence, now_ms, life).is_empty(), is_lost, "{now_ms}");
    }
}
