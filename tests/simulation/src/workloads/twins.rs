//! Operators that write desired properties and read twins. Each is bound to one node, so that a node that is cut off
//! is still read while the others are written.

use std::cell::Cell;
use std::rc::Rc;

use actors::device::{Command, CommandResponse, SectionWrite, TwinSection, WriteMode, WriteOrigin};
use actors::id::NodeId;
use cluster::Cluster;
use rand::Rng;
use serde_json::json;
use simulator::history::{HistoryOp, HistoryRecord, SimOpKind, SimOpOutcome};

use super::{device_key, RUN};
use crate::machine::time::{now_us, sleep_ms};
use crate::world::{Phase, Violation, World, REQUEST_DEADLINE};

/// Few, so that reads and writes of one twin overlap.
const DEVICES: u32 = 2;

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
    let operations = Rc::new(Cell::new(0));
    for (at, node) in world.node_ids().into_iter().enumerate() {
        let writer = (at < world.schedule.load.writers).then_some(SimOpKind::DesiredWrite);
        for kind in writer.into_iter().chain([SimOpKind::OperatorRead]) {
            actix_rt::spawn(world.track("twin request", run(world.clone(), node, kind, operations.clone())));
        }
    }
}

async fn run(world: Rc<World>, node: NodeId, kind: SimOpKind, operations: Rc<Cell<u64>>) -> Result<(), Violation> {
    let mut rng = world.seeds.rng(format!("{} at node {node}", kind.name()));
    while world.phase.get() == Phase::Faults {
        operations.set(operations.get() + 1);
        let mut op = HistoryOp::new(rng.random_range(0..DEVICES), kind, operations.get());
        (op.intended_us, op.sent_us) = (now_us(), now_us());
        let command = match kind {
            SimOpKind::DesiredWrite => patch(TwinSection::Desired, marker(op.n)),
            _ => Command::ReadTwin,
        };
        let key = device_key(op.subject);
        let request = async move |node: Cluster| node.call(&key, command, REQUEST_DEADLINE).await;
        let (desired, reported) = (TwinSection::Desired as usize, TwinSection::Reported as usize);
        match world.call(node, request).await.map(|reply| reply.answer) {
            Ok(CommandResponse::TwinUpdated { versions, .. }) => op.version = versions[desired],
            Ok(CommandResponse::Twin(twin)) => {
                (op.version, op.other) = (twin.sections[desired].version, twin.sections[reported].version);
            }
            _ => op.outcome = SimOpOutcome::Unknown,
        }
        op.done_us = now_us();
        world.record(HistoryRecord::Op(op));
        let interval_ms = match kind {
            SimOpKind::DesiredWrite => world.schedule.load.write_interval_ms,
            _ => world.schedule.load.read_interval_ms,
        };
        let mut pause_ms = rng.random_range(0..=2 * interval_ms);
        while pause_ms > 0 && world.phase.get() == Phase::Faults {
            let slice_ms = pause_ms.min(500);
            sleep_ms(slice_ms).await;
            pause_ms -= slice_ms;
        }
    }
    Ok(())
}
