//! Revokes API tokens, and checks that no node trusts a catalog that still lists them once its lease has expired.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use actors::id::NodeId;
use actors::time::Timestamp;
use cluster::admin::{AddApiToken, AdminRejectionKind, RevokeApiToken};
use cluster::catalog::{access, ApiToken};
use cluster::freshness::LEASE;
use cluster::Cluster;

use super::{admin, retry_rejection};
use crate::coverage;
use crate::machine::time::{now_ms, sleep_ms};
use crate::schedule::FaultKind;
use crate::world::{Phase, Violation, World};

const TOKEN_LIFETIME_MS: u64 = 300 * 24 * 3_600_000;
const POLL_MS: u64 = 500;

#[derive(Default)]
pub struct Revocations {
    started: Cell<usize>,
    /// Each revoked token, with the time at which the revocation was acknowledged.
    acknowledged: RefCell<Vec<(String, u64)>>,
}

fn token_id(number: usize) -> String {
    format!("{number:012x}")
}

/// Creates one token for each revocation in the schedule.
pub async fn create_tokens(world: &World) -> Result<(), Violation> {
    let faults = world.schedule.faults.iter();
    for number in 0..faults.filter(|fault| fault.kind == FaultKind::RevokeToken).count() {
        let request = AddApiToken {
            id: token_id(number),
            life_ms: TOKEN_LIFETIME_MS,
            token: ApiToken {
                hash: access::hash("secret"),
                name: format!("token {number}"),
                tenant: None,
                role: "admin".into(),
                scopes: Vec::new(),
                created: Timestamp(0),
                created_by: "simulation".into(),
                expires: Timestamp(0),
            },
        };
        let add = async move |node: Cluster| retry_rejection(admin(&node, request).await?).map(drop);
        world.retry("create a token", add).await?;
    }
    Ok(())
}

pub async fn revoke_token(world: Rc<World>, revocations: Rc<Revocations>) -> Result<(), Violation> {
    let id = token_id(revocations.started.replace(revocations.started.get() + 1));
    let request = RevokeApiToken {
        id: id.clone(),
        tenant: None,
    };
    let revoke = async move |node: Cluster| match admin(&node, request).await? {
        // An earlier attempt has succeeded.
        Err(rejection) if rejection.kind == AdminRejectionKind::NotFound => Ok(()),
        response => retry_rejection(response).map(drop),
    };
    world.retry("revoke a token", revoke).await?;
    revocations.acknowledged.borrow_mut().push((id, now_ms()));
    Ok(())
}

pub fn start(world: &Rc<World>, revocations: &Rc<Revocations>) {
    for node in world.possible_node_ids() {
        actix_rt::spawn(check_revocations(world.clone(), revocations.clone(), node));
    }
}

async fn check_revocations(world: Rc<World>, revocations: Rc<Revocations>, node: NodeId) {
    while world.phase.get() < Phase::Audit {
        sleep_ms(POLL_MS).await;
        // A node's turn may begin one step before the client's clock.
        let bound_ms = LEASE.as_millis() as u64 + world.schedule.machines.step_ms;
        let mut revoked = revocations.acknowledged.borrow().clone();
        revoked.retain(|(_, at_ms)| now_ms() > at_ms + bound_ms);
        if revoked.is_empty() {
            continue;
        }
        let find_listed = async move |node: Cluster| {
            let access = node.access().borrow().clone();
            let listed = revoked.into_iter().find(|(id, _)| access.tokens.contains_key(id));
            Ok((listed, node.caught_up()))
        };
        match world.call(node, find_listed).await {
            Ok((Some((id, at_ms)), true)) => {
                let detail = format!(
                    "node {node} accepts token {id} at {} ms; it was revoked at {at_ms} ms",
                    now_ms()
                );
                return world.fail(Violation::new("no_stale_catalog", detail));
            }
            Ok((Some(_), false)) => coverage::count("catalog: a stale node distrusts a revoked token"),
            Ok((None, _)) | Err(_) => {}
        }
    }
}
