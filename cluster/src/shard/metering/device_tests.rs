//! The devices of any period equal those in an independent record, through deletions, restarts and resharding.

use std::collections::BTreeSet;

use actors::device::{Command, Precondition};
use actors::id::{DeviceKey, ShardId};
use actors::usage::{DAY_MS, QUARTER_MS};
use actors::wire::codec;
use proptest::prelude::*;

use super::*;
use crate::api::{FailoverUsage, PeriodUsage, ReplicationPage, ShardRole, UsageRecovery};
use crate::payload::PAYLOAD_FEED;
use crate::raft::machine::{hash_rows, GroupMachine, RaftPosition};
use crate::shard::apply::ShardApply;
use crate::shard::packs::visit_canonical_rows;
use crate::shard::replication::rows::digest;
use crate::shard::replication::split::ShardSplit;
use crate::shard::replication::split_copy::count_device;
use crate::shard::replication::{ReplicationCommand, ReplicationRecord, RoleChange};
use crate::storage::{StateBatch, StateOp};
use crate::testing::applied::{commit, entry, replica, AppliedReplica};
use crate::testing::fleet::{device, payload, telemetry, TestFleet};

const TENANT: TenantId = TenantId::DEFAULT;
const START: u64 = 20_000 * DAY_MS;
const DAY: u64 = 96;

fn time(quarter: u64) -> Timestamp {
    Timestamp(START + quarter * QUARTER_MS)
}

/// Two replicas, of which the second restarts after every entry.
struct Shard {
    replicas: [AppliedReplica; 2],
    fleet: TestFleet,
}

impl Shard {
    fn new(enable: fn(Timestamp) -> ShardCommand) -> Self {
        let mut shard = Self {
            replicas: [replica(), replica()],
            fleet: TestFleet::default(),
        };
        shard.commit(&entry(PAYLOAD_FEED, &enable(time(0))));
        shard
    }

    fn commit(&mut self, entry: &bytes::Bytes) {
        commit(&mut self.replicas, entry);
        restart(&mut self.replicas[1]);
    }

    fn send(&mut self, quarter: u64, name: &str) {
        self.fleet.now = time(quarter);
        let entry = self.fleet.report(name, vec![0]);
        self.commit(&entry);
    }

    fn change(&mut self, quarter: u64, key: &DeviceKey, command: &Command) {
        self.fleet.now = time(quarter).plus_millis(1);
        if let Some(item) = self.fleet.decide(key, command) {
            self.commit(&payload(&[item]));
        }
    }

    /// Also purges the tombstone.
    fn delete(&mut self, quarter: u64, name: &str) {
        self.change(quarter, &device(name), &delete());
        self.change(quarter, &device(name), &Command::PurgeTombstone);
        self.fleet.states.remove(&device(name));
    }

    fn set_role(&mut self, revision: u64, role: ShardRole, failed_over_at: Option<Timestamp>) {
        let change = RoleChange {
            revision,
            epoch: revision,
            role,
            timeline: revision,
            failed_over_at,
            terms: Vec::new(),
        };
        self.commit(&ReplicationCommand::SetRole(change).encode(TENANT));
    }

    fn recover(&mut self, step: UsageRecovery) {
        self.commit(&entry(PAYLOAD_FEED, &ShardCommand::RecoverUsage(TENANT, step)));
    }

    fn usage(&self, quarters: &[u64]) -> Vec<PeriodUsage> {
        let digests = self.replicas.each_ref().map(|(shared, _)| {
            let (space, view) = shared.pinned().unwrap();
            hash_rows(&*view, space, visit_canonical_rows).unwrap()
        });
        assert_eq!(digests[0], digests[1]);
        let (space, view) = self.replicas[0].0.pinned().unwrap();
        let times = Vec::from_iter(quarters.iter().copied().map(time));
        let report = query::read(&*view, space, &[TENANT], &times, Timestamp(u64::MAX)).unwrap();
        let periods = (0..times.len() as u32 - 1).map(|index| report.periods.get(&(TENANT, index)).copied());
        periods.map(Option::unwrap_or_default).collect()
    }

    fn active(&self, quarters: &[u64]) -> Vec<Option<i64>> {
        self.usage(quarters).iter().map(PeriodUsage::active).collect()
    }

    fn descendant(&self, target: u16) -> Self {
        let (space, view) = self.replicas[0].0.pinned().unwrap();
        let (all, mut rows) = (space.all(), Vec::new());
        let mut copy = |key: &[u8], value: &[u8]| {
            let value = halves(target).row((&*view, space), key, value).unwrap();
            rows.extend(value.map(|value| (key.to_vec(), value)));
            true
        };
        view.scan(&all.from, &all.to, &mut copy).unwrap();
        let mut replicas = [replica(), replica()];
        for replica in &mut replicas {
            let mut census = TenantDeviceCounts::default();
            rows.iter()
                .for_each(|(key, value)| count_device(TENANT, key, value, &mut census));
            let counts = RowWriter::collect(space, |rows| {
                census.drain(rows);
                Ok(())
            });
            replica.0.write(counts.unwrap()).unwrap();
            let ops = rows.iter().cloned().map(|(key, value)| StateOp::Put { key, value });
            replica.0.write(StateBatch { ops: ops.collect() }).unwrap();
            restart(replica);
        }
        let fleet = TestFleet {
            states: self.fleet.states.clone(),
            ..TestFleet::default()
        };
        Self { replicas, fleet }
    }
}

fn restart((shared, machine): &mut AppliedReplica) {
    shared.write_back().unwrap();
    *machine = GroupMachine::new(shared.clone(), Box::new(ShardApply::new(shared).unwrap()));
}

fn halves(target: u16) -> ShardSplit {
    ShardSplit {
        source_shards: 1,
        target_shards: 2,
        target: ShardId(target),
    }
}

fn delete() -> Command {
    Command::DeleteDevice {
        condition: Precondition::None,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn every_period_has_its_distinct_devices(
        steps in prop::collection::vec((prop_oneof![0..2u64, 0..40u64, 0..400u64], 0..6usize, 0..8u8), 1..40),
        boundaries in prop::collection::btree_set(prop_oneof![0..200u64, 0..4000u64, (0..40u64).prop_map(|it| it * DAY)], 2..30),
    ) {
        let mut shard = Shard::new(ShardCommand::EnableDeviceCounts);
        let (mut now, mut sent, mut registered) = (0, Vec::new(), vec![(0, 0)]);
        for (wait, number, action) in steps {
            now += wait;
            let name = format!("d{number}");
            match action {
                0 | 1 => shard.delete(now, &name),
                2 => shard.change(now, &device(&name), &Command::register()),
                _ => {
                    shard.send(now, &name);
                    sent.push((now, name));
                }
            }
            let devices = shard.fleet.states.values().filter(|it| it.registration.is_some());
            registered.push((now, devices.count() as i64));
        }
        let boundaries = Vec::from_iter(boundaries);
        for (period, usage) in boundaries.windows(2).zip(shard.usage(&boundaries)) {
            let names = Vec::from_iter(sent.iter().filter(|it| (period[0]..period[1]).contains(&it.0)).map(|it| &it.1));
            let at_end = registered.iter().rfind(|it| it.0 < period[1]).map(|it| it.1);
            let expected = (names.len() as i64, Some(BTreeSet::from_iter(names).len() as i64), at_end);
            prop_assert_eq!((usage.counts.messages, usage.active(), usage.registered()), expected, "{:?}", period);
        }
    }
}

#[test]
fn an_id_that_is_registered_again_counts_once() {
    let mut shard = Shard::new(ShardCommand::EnableDeviceCounts);
    for quarter in [0, 0, 5, 300 * DAY] {
        shard.send(quarter, "a");
        shard.delete(quarter, "a");
    }
    assert_eq!(shard.active(&[0, 1, 5, 6]), [Some(1), Some(0), Some(1)]);
    assert_eq!(shard.active(&[0, 301 * DAY]), [Some(1)]);
}

#[test]
fn a_failover_marks_its_lag_until_the_active_devices_are_recovered() {
    use FailoverUsage::{Lost, Pending, Recovered};
    for outcome in [Recovered, Lost] {
        let mut shard = Shard::new(ShardCommand::EnableDeviceCounts);
        shard.set_role(1, ShardRole::Source, None);
        shard.send(2, "sent");
        shard.change(2, &device("connected"), &Command::register());
        shard.set_role(2, ShardRole::Fenced, None);
        shard.set_role(3, ShardRole::Source, Some(time(4)));
        let marks = |shard: &Shard| Vec::from_iter(shard.usage(&[0, 2, 4, 5, 9]).iter().map(|it| it.failover));
        assert_eq!(marks(&shard), [None, Some(Pending), Some(Pending), None]);
        for _ in 0..2 {
            let devices = ["sent", "connected", "deleted"].map(|name| device(name).device);
            shard.recover(UsageRecovery::Active(devices.into()));
        }
        shard.recover(UsageRecovery::End(outcome));
        shard.recover(UsageRecovery::End(Recovered));
        assert_eq!(marks(&shard), [None, Some(outcome), Some(outcome), None]);
        assert_eq!(shard.active(&[0, 9]), [Some(3)]);
    }
}

#[test]
fn periods_before_the_upgrade_have_no_count_and_say_if_they_are_rounded() {
    let mut shard = Shard::new(ShardCommand::EnableMetering);
    shard.send(5, "a");
    shard.send(7, "a");
    shard.commit(&entry(PAYLOAD_FEED, &ShardCommand::EnableDeviceCounts(time(9))));
    assert_eq!(shard.usage(&[8, 12])[0].registered(), Some(1));
    shard.send(10, "a");
    let usage = shard.usage(&[1, 4, 6, 8, 11]).into_iter();
    assert_eq!(
        Vec::from_iter(usage.map(|it| (it.counts.messages, it.is_rounded, it.active(), it.registered()))),
        [
            (0, false, None, None),
            (0, true, None, None),
            (2, true, None, Some(1)),
            (1, false, Some(1), Some(1))
        ]
    );
}

#[test]
fn stamps_agree_whether_or_not_they_count_devices() {
    let digests = [ShardCommand::EnableMetering, ShardCommand::EnableDeviceCounts].map(|enable| {
        let mut shard = Shard::new(enable);
        shard.send(0, "a");
        shard.change(1, &device("b"), &Command::register());
        shard.send(DAY, "a");
        let (space, view) = shard.replicas[0].0.pinned().unwrap();
        let core = view.get(&space.device(&device("a"))).unwrap().unwrap();
        codec::decode::<(DeviceState, DeviceUsage)>(crate::shard::rows::core_without_activity(&core)).unwrap();
        digest(&*view, space, TENANT).unwrap()
    });
    assert_eq!(digests[0], digests[1]);
}

#[test]
fn a_wrong_clock_affects_only_the_periods_that_contain_its_correction() {
    let mut shard = Shard::new(ShardCommand::EnableDeviceCounts);
    for (quarter, name) in [(1, "a"), (2, "b"), (900 * DAY, "a"), (5, "b"), (7, "a"), (DAY, "b")] {
        shard.send(quarter, name);
    }
    assert_eq!(shard.active(&[0, 4, 6, 2 * DAY]), [Some(2), None, Some(2)]);
}

#[test]
fn devices_are_counted_for_400_days_and_older_days_are_deleted() {
    let mut shard = Shard::new(ShardCommand::EnableDeviceCounts);
    for day in (0..=450).step_by(10) {
        shard.send(day * DAY, &format!("d{day}"));
    }
    assert_eq!(shard.active(&[50 * DAY, 450 * DAY]), [Some(40)]);
    let (space, view) = shard.replicas[0].0.pinned().unwrap();
    assert_eq!(view.get(&day::day_key(space, TENANT, 20_010)).unwrap(), None);
}

#[test]
fn descendants_that_are_copied_at_different_times_add_up() {
    let names = |target: u16| {
        let all = (0..).map(|number| format!("d{number}"));
        Vec::from_iter(all.filter(|name| halves(target).has_device(&device(name))).take(3))
    };
    for first in [0, 1] {
        let (early, late) = (names(first), names(1 - first));
        let mut source = Shard::new(ShardCommand::EnableDeviceCounts);
        source.send(0, &early[0]);
        source.send(1, &late[0]);
        let mut copied = source.descendant(first);
        source.send(3, &late[1]);
        source.send(3, &early[1]);
        copied.send(3, &early[1]);
        let mut second = source.descendant(1 - first);
        second.send(DAY, &late[0]);
        second.send(DAY, &late[2]);
        copied.send(DAY + 1, &early[0]);
        let active = |period: [u64; 2]| {
            let mut sum = copied.usage(&period)[0];
            sum.add(&second.usage(&period)[0]);
            sum.active()
        };
        assert_eq!(
            [[0, 1], [0, 3], [0, 4], [1, 4], [0, 2 * DAY], [4, 2 * DAY]].map(active),
            [Some(1), None, Some(4), Some(3), Some(5), Some(3)]
        );
    }
}

#[test]
fn descendants_count_what_happens_between_their_snapshots_once() {
    for first in [0, 1] {
        let mut source = Shard::new(ShardCommand::EnableDeviceCounts);
        source.set_role(1, ShardRole::Source, None);
        let names = Vec::from_iter((0..12).map(|number| format!("d{number}")));
        names.iter().for_each(|name| source.send(0, name));
        let standby = |source: &Shard, target| {
            let mut shard = source.descendant(target);
            shard.set_role(2, ShardRole::Standby, None);
            shard
        };
        let mut early = standby(&source, first);
        source.fleet.now = time(1);
        for (number, name) in names.iter().enumerate() {
            let command = if number < 6 {
                delete()
            } else {
                telemetry(vec![0; 1 << number])
            };
            let entry = payload(&[source.fleet.decide(&device(name), &command).unwrap()]);
            source.commit(&entry);
            let record = ReplicationRecord::Items {
                at: RaftPosition {
                    term: 1,
                    index: 100 + number as u64,
                },
                positions: vec![0],
                items: entry[1..].to_vec(),
            };
            let page = ReplicationPage {
                start: early.replicas[0].0.tenant_shard(TENANT).unwrap().0.end,
                records: vec![codec::encode(&record).into()],
            };
            let split = Some(halves(first));
            early.commit(&ReplicationCommand::Apply { epoch: 2, page, split }.encode(TENANT));
        }
        let late = standby(&source, 1 - first);
        for period in [[0, 2], [1, 2]] {
            let mut sum = early.usage(&period)[0];
            sum.add(&late.usage(&period)[0]);
            assert_eq!(sum, source.usage(&period)[0], "{first}, {period:?}");
        }
    }
}
