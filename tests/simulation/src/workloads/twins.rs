//! Operators that write desired properties and read twins. Each is bound to one node, so that a node that is cut off
//! is still read while the others are written.

use std::cell::Cell;
use std::rc::Rc;

use actors::device::{Command, CommandResponse, SectionWrite, TwinSection, WriteMode, WriteOrigin};
use actors::id::NodeId;
use cluster::Cluster;
use futures::future::join_all;
use rand::Rng;
use serde_json::json;
use simulator::history::{HistoryOp, HistoryRecord, SimOpKind, SimOpOutcome};

use super::{device_key, RUN};
use crate::machine::time::{now_ms, now_us, sleep_ms, sleep_until_ms};
use crate::schedule::FAULT_PHASE_MS;
use crate::world::{Phase, Violation, World, REQUEST_DEADLINE};

/// Few, so that reads and writes of one twin overlap.
const DEVICES: u32 = 2;
const ELECTION_POLL_MS: u64 = 50;

/// A patch that identifies write `number` in the format that the audit expects.
pub fn marker(number: u64) -> String {
    json!({ "sim": { "run": RUN, "k": number } }).to_string()
}

pub fn patch(section: TwinSection, json: String) -> Command {
    Command::UpdateTwin {
        origin: WriteOrigin::Operator,
        writes: vec![SectionWrite {
            section,
            mode: WriteMode::Merge,
            json,
        }],
        condition: None,
    }
}

pub fn start(world: &Rc<World>) {
    let operators = Operators {
        world: world.clone(),
        operations: Rc::default(),
    };
    for (at, node) in world.node_ids().into_iter().enumerate() {
        let writer = (at < world.schedule.load.writers).then_some(SimOpKind::DesiredWrite);
        for kind in writer.into_iter().chain([SimOpKind::OperatorRead]) {
            actix_rt::spawn(world.track("twin request", operators.clone().repeat(node, kind)));
        }
    }
    actix_rt::spawn(world.track("twin request", operators.follow_elections()));
}

#[derive(Clone)]
struct Operators {
    world: Rc<World>,
    operations: Rc<Cell<u64>>,
}

impl Operators {
    async fn repeat(self, node: NodeId, kind: SimOpKind) -> Result<(), Violation> {
        let world = &self.world;
        let mut rng = world.seeds.rng(format!("{} at node {node}", kind.name()));
        let interval_ms = match kind {
            SimOpKind::DesiredWrite => world.schedule.load.write_interval_ms,
            _ => world.schedule.load.read_interval_ms,
        };
        while world.phase.get() == Phase::Faults {
            self.request(node, kind, rng.random_range(0..DEVICES)).await;
            let next_ms = now_ms() + rng.random_range(0..=2 * interval_ms);
            sleep_until_ms(next_ms.min(world.faults_from_ms.get() + FAULT_PHASE_MS + 1)).await;
        }
        Ok(())
    }

    /// After each election, writes through the winner and then reads through every node. That is when a former leader
    /// is most likely to serve a stale read.
    async fn follow_elections(self) -> Result<(), Violation> {
        let world = &self.world;
        while world.phase.get() == Phase::Faults {
            sleep_ms(ELECTION_POLL_MS).await;
            let Some(winner) = world.elected.take() else { continue };
            for device in 0..DEVICES {
                let operators = self.clone();
                actix_rt::spawn(world.track("twin request", async move {
                    operators.request(winner, SimOpKind::DesiredWrite, device).await;
                    let nodes = operators.world.node_ids().into_iter();
                    join_all(nodes.map(|node| operators.request(node, SimOpKind::OperatorRead, device))).await;
                    Ok(())
                }));
            }
        }
        Ok(())
    }

    /// Sends one request and records it.
    async fn request(&self, node: NodeId, kind: SimOpKind, device: u32) {
        self.operations.set(self.operations.get() + 1);
        let mut op = HistoryOp::new(device, kind, self.operations.get());
        (op.intended_us, op.sent_us) = (now_us(), now_us());
        let command = match kind {
            SimOpKind::DesiredWrite => patch(TwinSection::Desired, marker(op.n)),
            _ => Command::ReadTwin,
        };
        let key = device_key(device);
        let request = async move |node: Cluster| node.call(&key, command, REQUEST_DEADLINE).await;
        let (desired, reported) = (TwinSection::Desired as usize, TwinSection::Reported as usize);
        match self.world.call(node, request).await.map(|reply| reply.answer) {
            Ok(CommandResponse::TwinUpdated { versions, .. }) => op.version = versions[desired],
            Ok(CommandResponse::Twin(twin)) => {
                (op.version, op.other) = (twin.sections[desired].version, twin.sections[reported].version);
            }
            failed if self.world.schedule.load.no_request_fails => {
                let detail = format!("{} of device-{device} at node {node}: {failed:?}", kind.name());
                return self.world.fail(Violation::new("no_request_fails", detail));
            }
            _ => op.outcome = SimOpOutcome::Unknown,
        }
        op.done_us = now_us();
        self.world.record(HistoryRecord::Op(op));
    }
}
