//! Rewraps a tenant's keys after a root key rotation, one page of devices per request, so that the old root key can be
//! removed.

use actix_web::HttpResponse;
use actors::device::{
    Command, CommandResponse, CredentialsKind, DeviceView, KeyProtection, Precondition, Refusal, RootId,
};
use actors::expr::{Expr, ExprDialect};
use actors::id::DeviceKey;
use actors::ports::CallError;
use actors::time::Timestamp;
use cluster::admin::PutEnrollment;
use cluster::catalog::policy::WhichKey;
use cluster::catalog::{EnrollmentGroup, PolicyChange};
use cluster::state_kinds::{InRewrap, RowKind};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use node_api::rewrap::{RewrapParams, RewrapReport};
use node_est::ca::DeviceCa;

use super::context::{params, unexpected_reply, HttpRequestContext};
use super::membership::admin;
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::{cursor, devices};

/// Number of devices rewrapped concurrently, so that their writes share commits.
const CONCURRENCY: usize = 32;

enum RewrapOutcome {
    Wrapped,
    Unchanged,
    RootKeyMissing,
}

#[utoipa::path(post, path = "/api/v1/keys/rewrap", tag = "access", operation_id = "rewrapKeys", params(RewrapParams),
    responses((status = 200, description = "The result of the rewrap. Idempotent", body = RewrapReport),
        (status = 409, description = "The cluster has no root key, or uses a different one than this node")))]
pub async fn post(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let params: RewrapParams = params(&context.request)?;
    let key_wrapping = context.app.backend.key_protection();
    let Some(root) = key_wrapping.root() else {
        let reason = "this cluster has no root key, so keys are stored unwrapped; see docs/encryption.md";
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, reason));
    };
    // A running node has its cluster handle before it serves requests.
    if let Some(cluster) = context.app.control.get().and_then(|control| control.cluster.get()) {
        let in_use = *cluster.root().borrow();
        check_in_use(root, in_use).map_err(|reason| HttpProblem::new(ProblemKind::ClusterConflict, reason))?;
    }
    let mut report = RewrapReport {
        root: root.to_string(),
        ..RewrapReport::default()
    };
    if params.cursor.is_none() {
        for kind in RowKind::ALL {
            match kind.lifecycle().rewrap {
                InRewrap::EnrollmentKeys => groups(&context, key_wrapping, &mut report).await?,
                InRewrap::PolicyKeys => policies(&context, key_wrapping, &mut report).await?,
                InRewrap::DeviceCaKeys => device_ca(&context, key_wrapping, &mut report).await?,
                // Devices follow page by page.
                InRewrap::DeviceKeys | InRewrap::ActiveRoot | InRewrap::NoKeys => {}
            }
        }
    }
    // Includes modules and individual enrollments.
    let all = Expr::parse("identity != ''", ExprDialect::Device)
        .ok()
        .filter(|_| crate::security::require_level(&context.app).is_ok());
    let page = devices::page(
        &context,
        all.as_ref(),
        params.limit.as_deref(),
        params.cursor.as_deref(),
    )
    .await?;
    let with_keys = page
        .devices
        .iter()
        .filter(|view| matches!(view.credentials, CredentialsKind::Keys | CredentialsKind::Issued(_)));
    let outcome: Vec<(String, RewrapOutcome)> = stream::iter(with_keys)
        .map(|view| device(&context, view))
        .buffer_unordered(CONCURRENCY)
        .try_collect()
        .await?;
    outcome
        .into_iter()
        .for_each(|(name, outcome)| count(&mut report, name, &outcome));
    report.next = page
        .next
        .map(|after| cursor::write(context.tenant, all.as_ref(), after));
    Ok(HttpResponse::Ok().json(report))
}

/// Checks that this node's first root key, which wraps keys, is the one that the cluster uses. Otherwise the rewrapped
/// keys would depend on the root key that is to be removed.
fn check_in_use(local: RootId, in_use: Option<RootId>) -> Result<(), String> {
    if in_use == Some(local) {
        return Ok(());
    }
    let in_use = in_use.map_or_else(|| "none yet".to_owned(), |root| root.to_string());
    Err(format!(
        "this node wraps keys with the root key {local}, but the cluster uses {in_use}. This is temporary after a \
         node restart, so retry. If it persists, give every node the same first line in security.root_key_file, \
         restart the nodes that differed, and retry"
    ))
}

fn count(report: &mut RewrapReport, name: String, outcome: &RewrapOutcome) {
    report.looked_at += 1;
    match outcome {
        RewrapOutcome::Wrapped => report.wrapped += 1,
        RewrapOutcome::Unchanged => {}
        RewrapOutcome::RootKeyMissing => report.out_of_reach.push(name),
    }
}

/// Writes a device's keys again. The device actor changes them only if another root key wrapped them.
async fn device(context: &HttpRequestContext, view: &DeviceView) -> Result<(String, RewrapOutcome), HttpProblem> {
    /// Attempts in case of concurrent updates to the registration.
    const ATTEMPTS_MAX: usize = 5;
    let (key, backend) = (DeviceKey::new(context.tenant, view.id.clone()), &context.app.backend);
    for _ in 0..ATTEMPTS_MAX {
        // Not audited, because the keys are not returned to the caller.
        let read = backend.call(&key, Command::ReadCredentials, context.remaining()).await;
        let (credentials, etag) = match read {
            Ok(reply) => match reply.answer {
                CommandResponse::Credentials { credentials, etag, .. } => (credentials, etag),
                other => return Err(unexpected_reply(&other)),
            },
            Err(CallError::Refused(Refusal::RootKeyUnavailable { .. })) => {
                return Ok((format!("device {}", view.id), RewrapOutcome::RootKeyMissing));
            }
            // The device was deleted concurrently.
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
        "failed to rewrap the keys of device {} because of concurrent changes, so they may still need the old root \
         key; run the rewrap again",
        view.id
    );
    Err(HttpProblem::new(ProblemKind::Overloaded, reason))
}

async fn device_ca(
    context: &HttpRequestContext,
    roots: KeyProtection,
    report: &mut RewrapReport,
) -> Result<(), HttpProblem> {
    let Some((mut ca, revision)) = DeviceCa::read(&context.app.backend.definitions(), context.tenant) else {
        return Ok(());
    };
    let outcome = match ca.rewrap(context.tenant, roots) {
        Ok(true) => crate::ca::store(context, &ca, revision)
            .await
            .map(|()| RewrapOutcome::Wrapped)?,
        Ok(false) => RewrapOutcome::Unchanged,
        Err(_) => RewrapOutcome::RootKeyMissing,
    };
    count(report, "device CA".to_owned(), &outcome);
    Ok(())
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
            count(report, name, &RewrapOutcome::Unchanged);
            continue;
        }
        let Ok(plain) = group.with_plaintext_keys((context.tenant, id), key_wrapping) else {
            count(report, name, &RewrapOutcome::RootKeyMissing);
            continue;
        };
        let request = PutEnrollment {
            tenant: context.tenant,
            id: id.to_owned(),
            if_version: Some(group.version),
            group: Box::new(plain),
        };
        admin(context, request).await?;
        count(report, name, &RewrapOutcome::Wrapped);
    }
    Ok(())
}

/// Rewraps each policy key with a compare-and-swap, so that a concurrently replaced key is not restored.
async fn policies(
    context: &HttpRequestContext,
    key_wrapping: KeyProtection,
    report: &mut RewrapReport,
) -> Result<(), HttpProblem> {
    let access = context.app.backend.access().borrow().clone();
    for (name, policy) in access.policies_of(context.tenant) {
        let Ok(plain) = policy.with_plaintext_keys((context.tenant, name), key_wrapping) else {
            count(report, format!("policy {name}"), &RewrapOutcome::RootKeyMissing);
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
                // The key was deleted, or replaced by one that the current root key wraps.
                Err(problem) if problem.kind.status() == 404 => {}
                Err(problem) => return Err(problem),
            }
        }
        count(report, format!("policy {name}"), &outcome);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise the old root key could be removed while every key still depends on it.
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
