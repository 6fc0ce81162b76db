//! `chaos status`: shows active drills, leftover faults, and faults that were healed after their command exited.

use chaos::agent::{pending_cleanups, records, remote, state_dir, FaultOwner, HealRecord, PendingCleanup};
use serde_json::{json, Value};

use super::leftovers::{nothing_left, ClusterLeftovers};
use super::{environment, DrillTargetArgs};
use crate::agent::status::AgentStatusReport;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

/// Number of recently healed faults to show.
const HEALED_SHOWN_MAX: usize = 20;

fn journals() -> Vec<PendingCleanup> {
    pending_cleanups(&state_dir()).unwrap_or_default()
}

pub fn status(target: &DrillTargetArgs, output: OutputMode) -> Result<u8, CliError> {
    let own_marker = remote::marker(&FaultOwner::current("status".into(), false));
    let policies = super::kubernetes::isolations(target)?;
    let agents = AgentStatusReport::query(&target.agents)?;
    // An active fault can make the cluster unreachable, so report that error last.
    let site = environment::site(target);
    let leases = site
        .iter()
        .flatten()
        .next()
        .map_or_else(Vec::new, |site| remote::other_users(site, &own_marker, true));
    let cluster = site.and_then(|site| site.as_ref().map(ClusterLeftovers::query).transpose());
    let found = cluster.as_ref().ok().and_then(Option::as_ref);
    let (active, left): (Vec<_>, Vec<_>) = journals().into_iter().partition(|journal| journal.agent.is_some());
    let all = records(&state_dir());
    let healed = &all[all.len().saturating_sub(HEALED_SHOWN_MAX)..];
    if output == OutputMode::Json {
        output::json(&json!({
            "at_work": active.iter().map(journal).collect::<Vec<_>>(),
            "left": left.iter().map(journal).collect::<Vec<_>>(),
            "healed": healed,
            "leases": leases,
            "test_runs": found.map(|found| &found.runs),
            "other_drains": found.map(|found| &found.other_drains),
            "replicated_tenants": found.map(|found| &found.replicated_tenants),
            "network_policies": policies,
            "agents": agents.to_json(),
        }));
        return cluster.and(agents.into_result()).map(|()| Exit::Success as u8);
    }
    for other in &active {
        output::line(&format!(
            "active: {} on {}: {}",
            other.owner,
            other.site.location(),
            faults(other)
        ));
    }
    left.iter().for_each(|left| output::advice(&leftover_line(left)));
    leases.iter().for_each(|lease| output::line(lease));
    for name in &policies {
        output::line(&format!("NetworkPolicy {name} isolates a pod"));
    }
    agents.print();
    let lines = found.map_or_else(Vec::new, ClusterLeftovers::lines);
    lines.iter().for_each(|line| output::advice(line));
    if cluster.is_ok()
        && policies.is_empty()
        && agents.is_free_of_faults()
        && leases.is_empty()
        && active.is_empty()
        && left.is_empty()
    {
        if let Some(line) = nothing_left(found) {
            output::line(&format!("no drill is active, and {line}"));
        }
    }
    healed.iter().for_each(|record| output::line(&healed_line(record)));
    cluster.and(agents.into_result()).map(|()| Exit::Success as u8)
}

fn faults(journal: &PendingCleanup) -> String {
    let open = journal.open.iter().filter(|(_, open)| !open.stays);
    let names: Vec<&str> = open.map(|(name, _)| name.as_str()).collect();
    if names.is_empty() {
        "no active fault".to_owned()
    } else {
        names.join(", ")
    }
}

fn journal(journal: &PendingCleanup) -> Value {
    json!({
        "who": journal.owner.what, "pid": journal.owner.injector.0, "since_unix": journal.owner.since_unix,
        "cluster": journal.site.location(), "warden": journal.agent.map(|warden| warden.pid),
        "faults": journal.open.iter().filter(|(_, open)| !open.stays).map(|(name, _)| name).collect::<Vec<_>>(),
    })
}

fn leftover_line(left: &PendingCleanup) -> String {
    let names: Vec<&str> = left.open.keys().map(String::as_str).collect();
    format!(
        "left behind by {} on {}: {}; heal it with `holdfast chaos heal`",
        left.owner,
        left.site.location(),
        names.join(", ")
    )
}

fn healed_line(record: &HealRecord) -> String {
    let at = time::OffsetDateTime::from_unix_timestamp(record.healed_unix as i64);
    let at = at.map_or(String::new(), |at| {
        let (date, time) = (at.date(), at.time());
        format!(
            "{date} {:02}:{:02}:{:02} UTC",
            time.hour(),
            time.minute(),
            time.second()
        )
    });
    let outcome = match &record.healed.problem {
        None => "healed".to_owned(),
        Some(reason) => format!("not healed: {reason}"),
    };
    format!(
        "{at}  {} on {}, by {}: {outcome}",
        record.healed.fault, record.cluster, record.who
    )
}

/// Warns on standard error about leftover faults that need healing.
pub fn warn_about_leftovers() {
    for left in journals()
        .iter()
        .filter(|left| left.agent.is_none() && !left.open.is_empty())
    {
        if !left.is_locked() {
            output::warn(&leftover_line(left));
        }
    }
}
