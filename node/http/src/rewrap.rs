//! After a root key was rotated: wraps the keys of a tenant anew, a page of devices at a time, so that
//! the former root can be taken out.

use actix_web::HttpResponse;
use actors::device::{
    Command, CommandResponse, CredentialsKind, DeviceView, KeyProtection, Precondition, Refusal, RootId,
};
use actors::id::DeviceKey;
use actors::ports::CallError;
use actors::time::Timestamp;
use cluster::admin::PutEnrollment;
use cluster::catalog::policy::WhichKey;
use cluster::catalog::{EnrollmentGroup, PolicyChange};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::context::{params, unexpected_reply, HttpRequestContext};
use super::membership::admin;
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::{cursor, devices};

/// Devices whose keys are wrapped at the same time: they share commits.
const CONCURRENCY: usize = 32;

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct RewrapParams {
    /// Devices to look at: 1..=1000, default 100.
    limit: Option<String>,
    /// `next` of the answer before; without one enrollment groups and policies are looked at, too.
    cursor: Option<String>,
    /// Deadline in milliseconds, 100..=60000.
    #[serde(rename = "timeout_ms")]
    _timeout_ms: Option<String>,
}

#[derive(Debug, Default, Serialize, ToSchema)]
#[schema(as = Rewrapped)]
pub struct RewrapReport {
    /// The root key that wraps now, by its check value.
    pub root: String,
    /// Devices, groups and policies with keys that were looked at.
    pub looked_at: usize,
    /// … whose keys were wrapped by another root key, or by none, and are wrapped by this one now.
    pub wrapped: usize,
    /// … whose keys no root key of this node opens: they stay as they are, and these devices cannot connect.
    pub out_of_reach: Vec<String>,
    /// `cursor` for the next devices; null: that was all.
    pub next: Option<String>,
}

enum RewrapOutcome {
    Wrapped,
    Unchanged,
    RootKeyMissing,
}

#[utoipa::path(post, path = "/api/v1/keys/rewrap", tag = "access", operation_id = "rewrapKeys", params(RewrapParams),
    responses((status = 200, description = "What was done; repeating it does no harm", body = RewrapReport),
        (status = 409, description = "The cluster has no root key, or uses another one than this node wraps by")))]
pub async fn post(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let params: RewrapParams = params(&context.request)?;
    let key_wrapping = context.app.backend.key_protection();
    let Some(root) = key_wrapping.root() else {
        let reason = "this cluster has no root key, so that keys are kept as they are; see docs/security.md";
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, reason));
    };
    // A node that runs knows its cluster by the time it is asked.
    if let Some(cluster) = context.app.control.get().and_then(|control| control.cluster.get()) {
        let in_use = *cluster.root().borrow();
        check_in_use(root, in_use).map_err(|reason| HttpProblem::new(ProblemKind::ClusterConflict, reason))?;
    }
    let mut report = RewrapReport {
        root: root.to_string(),
        ..RewrapReport::default()
    };
    if params.cursor.is_none() {
        groups(&context, key_wrapping, &mut report).await?;
        policies(&context, key_wrapping, &mut report).await?;
    }
    let page = devices::page(&context, None, params.limit.as_deref(), params.cursor.as_deref()).await?;
    let with_keys = page
        .devices
        .iter()
        .filter(|view| view.credentials == CredentialsKind::Keys);
    let outcome: Vec<(String, RewrapOutcome)> = stream::iter(with_keys)
        .map(|view| device(&context, view))
        .buffer_unordered(CONCURRENCY)
        .try_collect()
        .await?;
    outcome
        .into_iter()
        .for_each(|(name, outcome)| report.count(name, &outcome));
    report.next = page.next.map(|after| cursor::write(context.tenant, None, after));
    Ok(HttpResponse::Ok().json(report))
}

/// Keys are wrapped by the root that is first on the node that is asked. Where that is not the one in
/// use, they would need just the root key that is to be taken out.
fn check_in_use(local: RootId, in_use: Option<RootId>) -> Result<(), String> {
    if in_use == Some(local) {
        return Ok(());
    }
    let in_use = in_use.map_or_else(|| "none yet".to_owned(), |root| root.to_string());
    Err(format!(
        "this node wraps keys by the root key {local}, and the cluster uses {in_use}. After a restart of this node that \
         is so for a moment: ask again. If it stays so, give every node the same first line in \
         security.root_key_file, restart those that had another one, and ask again"
    ))
}

impl RewrapReport {
    fn count(&mut self, name: String, outcome: &RewrapOutcome) {
        self.looked_at += 1;
        match outcome {
            RewrapOutcome::Wrapped => self.wrapped += 1,
            RewrapOutcome::Unchanged => {}
            RewrapOutcome::RootKeyMissing => self.out_of_reach.push(name),
        }
    }
}

/// The same keys, written again: the device keeps them as they are unless another root wrapped them.
async fn device(context: &HttpRequestContext, view: &DeviceView) -> Result<(String, RewrapOutcome), HttpProblem> {
    /// Others may change the registration in between.
    const ATTEMPTS_MAX: usize = 5;
    let (key, backend) = (DeviceKey::new(context.tenant, view.id.clone()), &context.app.backend);
    for _ in 0..ATTEMPTS_MAX {
        // Shown to nobody, so that there is nothing to record.
        let read = backend.call(&key, Command::ReadCredentials, context.remaining()).await;
        let (credentials, etag) = match read {
            Ok(reply) => match reply.answer {
                CommandResponse::Credentials { credentials, etag, .. } => (credentials, etag),
                other => return Err(unexpected_reply(&other)),
            },
            Err(CallError::Refused(Refusal::RootKeyUnavailable { .. })) => {
                return Ok((format!("device {}", view.id), RewrapOutcome::RootKeyMissing));
            }
            // Deleted meanwhile.
            Err(CallError::Refused(Refusal::NotRegistered)) => {
                return Ok((view.id.to_string(), RewrapOutcome::Unchanged))
            }
            Err(error) => return Err(HttpProblem::of_call(error, AccessKind::Read)),
        };
        let condition = Precondition::Etag(etag);
        let command = context.audited(Command::SetCredentials { credentials, condition });
        match backend.call(&key, command, context.remaining()).await {
            Ok(reply) if reply.receipt.is_some() => return Ok((view.id.to_string(), RewrapOutcome::Wrapped)),
            Ok(_) => return Ok((view.id.to_string(), RewrapOutcome::Unchanged)),
            Err(CallError::Refused(Refusal::StaleVersion { .. })) => {}
            Err(CallError::Refused(Refusal::NotRegistered)) => {
                return Ok((view.id.to_string(), RewrapOutcome::Unchanged))
            }
            Err(error) => return Err(HttpProblem::of_call(error, AccessKind::Write)),
        }
    }
    let reason = format!(
        "others kept changing device {}, so that its keys may still need the former root key; run it again",
        view.id
    );
    Err(HttpProblem::new(ProblemKind::Overloaded, reason))
}

async fn groups(
    context: &HttpRequestContext,
    key_wrapping: KeyProtection,
    report: &mut RewrapReport,
) -> Result<(), HttpProblem> {
    let catalog = context.app.backend.catalog();
    let is_done = |group: &EnrollmentGroup| {
        let by = |key: &actors::device::SecretKey| key.wrapped().map(|wrapped| wrapped.root);
        by(&group.primary) == key_wrapping.root() && by(&group.secondary) == key_wrapping.root()
    };
    for (id, group) in catalog.groups_of(context.tenant).filter(|(_, group)| group.has_keys()) {
        let name = format!("enrollment group {id}");
        if is_done(group) {
            report.count(name, &RewrapOutcome::Unchanged);
            continue;
        }
        let Ok(plain) = group.with_plaintext_keys((context.tenant, id), key_wrapping) else {
            report.count(name, &RewrapOutcome::RootKeyMissing);
            continue;
        };
        let request = PutEnrollment {
            tenant: context.tenant,
            id: id.to_owned(),
            if_version: Some(group.version),
            group: Box::new(plain),
        };
        admin(context, request).await?;
        report.count(name, &RewrapOutcome::Wrapped);
    }
    Ok(())
}

/// Key by key, each only in the place of itself: one that somebody replaces meanwhile does not come back.
async fn policies(
    context: &HttpRequestContext,
    key_wrapping: KeyProtection,
    report: &mut RewrapReport,
) -> Result<(), HttpProblem> {
    let access = context.app.backend.access().borrow().clone();
    for (name, policy) in access.policies_of(context.tenant) {
        let Ok(plain) = policy.with_plaintext_keys((context.tenant, name), key_wrapping) else {
            report.count(format!("policy {name}"), &RewrapOutcome::RootKeyMissing);
            continue;
        };
        let keys = [
            (WhichKey::Primary, &policy.primary, plain.primary),
            (WhichKey::Secondary, &policy.secondary, plain.secondary),
        ];
        let mut outcome = RewrapOutcome::Unchanged;
        for (which, stored, key) in keys {
            if stored.wrapped().map(|wrapped| wrapped.root) == key_wrapping.root() {
                continue;
            }
            let change = PolicyChange::Renew {
                tenant: context.tenant,
                name: name.to_owned(),
                which,
                former: Some(stored.digest()),
                key,
                at: Timestamp(0),
            };
            match admin(context, change).await {
                Ok(_) => outcome = RewrapOutcome::Wrapped,
                // Deleted or replaced by now: whoever did wrapped it by the root in use.
                Err(problem) if problem.kind.status() == 404 => {}
                Err(problem) => return Err(problem),
            }
        }
        report.count(format!("policy {name}"), &outcome);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise the former root key would be taken out while every key needs it.
    #[test]
    fn rewrap_requires_the_active_root_key() {
        let (former, new) = (RootId([1; 8]), RootId([2; 8]));
        assert_eq!(check_in_use(new, Some(new)), Ok(()));
        for in_use in [Some(new), None] {
            let reason = check_in_use(former, in_use).expect_err("refused");
            assert!(
                reason.contains(&former.to_string()) && reason.contains("security.root_key_file"),
                "{reason}"
            );
        }
    }
}
