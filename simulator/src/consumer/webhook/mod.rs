//! Webhook consumers: routes deliver the fleet's telemetry to an HTTP server in the simulator.

mod destination;
mod server;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use reqwest::Method;
use serde_json::json;

use super::context::ConsumerContext;
use crate::drive::ingest::escape;
use crate::plan::names;

/// Maximum number of ID prefixes in a route's condition, whose cost the server limits.
const PREFIXES_MAX: usize = 12;

/// Starts the server, verifies that the cluster reaches it, and creates the routes.
pub async fn start(context: &Arc<ConsumerContext>) -> io::Result<()> {
    let (address, was_reached) = server::start(context).await?;
    if context.spec.destination.is_none() {
        destination::configure(context, Some(address)).await?;
    }
    let name = context.spec.destination.as_ref().unwrap_or(&context.resource);
    let path = format!("/api/v1/destinations/{}/test", escape(name));
    let test = context.call(Method::POST, &path, None).await?;
    if !was_reached.get() {
        let reason = if test.is_null() {
            "the tenant has no such destination"
        } else {
            test["error"].as_str().unwrap_or("its URL points to another server")
        };
        return Err(io::Error::other(format!(
            "destination {name:?} does not reach {address}: {reason}"
        )));
    }
    for (member, condition) in (0..).zip(conditions(context)) {
        let route = json!({ "feed": "telemetry", "to": name, "where": condition });
        context
            .call(Method::PUT, &route_path(context, member), Some(&route))
            .await?;
    }
    Ok(())
}

/// Deletes the routes, and the destination if the simulator added it.
pub async fn remove(context: &ConsumerContext) -> io::Result<()> {
    let routes = async {
        for member in 0..context.spec.count {
            context.call(Method::DELETE, &route_path(context, member), None).await?;
        }
        Ok(())
    };
    let deleted = routes.await;
    match context.spec.destination {
        None => deleted.and(destination::configure(context, None).await),
        Some(_) => deleted,
    }
}

fn route_path(context: &ConsumerContext, member: u16) -> String {
    format!("/api/v1/routes/{}-{member}", context.resource)
}

/// One condition per route. Each selects an equal range of the fleets' IDs, so other traffic stays in the cluster.
fn conditions(context: &ConsumerContext) -> Vec<String> {
    let plan = &context.plan;
    let quoted = |text: &str| format!("'{}'", text.replace('\'', "''"));
    let prefix = |fleet: &usize| {
        let pattern = names::pattern(&context.scenario().fleet[*fleet]);
        format!(
            "starts_with(device, {})",
            quoted(pattern.split("${").next().unwrap_or_default())
        )
    };
    let prefixes: BTreeSet<String> = context.fleets.iter().map(prefix).collect();
    let prefixes = match prefixes.len() {
        ..=PREFIXES_MAX => format!(" AND ({})", Vec::from_iter(prefixes).join(" OR ")),
        _ => String::new(),
    };
    let subjects = context.fleets.iter().flat_map(|fleet| plan.roster.subjects_of(*fleet));
    let mut ids: Vec<String> = subjects
        .map(|subject| plan.roster.subject_id(&plan.loaded, subject).0)
        .collect();
    ids.sort_unstable();
    let range = |ids: &[String]| {
        format!(
            "device >= {} AND device <= {}{prefixes}",
            quoted(&ids[0]),
            quoted(&ids[ids.len() - 1])
        )
    };
    ids.chunks(ids.len().div_ceil(context.spec.count.into()))
        .map(range)
        .collect()
}
