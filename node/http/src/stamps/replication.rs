//! Endpoints that replicate a tenant to another stamp, and change which of the two is active. They return once the
//! change has started; its progress is in the tenant's replication state.

use actix_web::http::StatusCode;
use actix_web::{web, HttpResponse};
use cluster::catalog::stamps::ReplicationPhase;
use cluster::catalog::TenantRecord;
use node_api::stamps::{
    FailoverBody, FailoverView, HistoryGapView, ReplicateBody, ReplicationView, ResumeBody, SwitchoverBody,
    VerificationView,
};
use node_base::rfc3339;
use node_regions::{FailoverOptions, StampService, WitnessChange};
use serde::Deserialize;

use super::{millis, service, COUNT_TIMEOUT};
use crate::body::{HttpRequestBody, JSON};
use crate::context::{params, HttpRequestContext};
use crate::problem::{HttpProblem, ProblemKind};

#[derive(Deserialize)]
struct StopParams {
    #[serde(default)]
    force: bool,
}

#[utoipa::path(get, path = "/api/v1/tenants/{name}/replication", tag = "stamps", operation_id = "getReplication",
    params(("name" = String, Path, description = "Tenant name")),
    responses((status = 200, description = "The state as this stamp knows it", body = ReplicationView)))]
pub async fn get(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    respond(&context, &tenant(&context, &name).await?, StatusCode::OK).await
}

#[utoipa::path(put, path = "/api/v1/tenants/{name}/replication", tag = "stamps", operation_id = "replicateTenant",
    params(("name" = String, Path, description = "Tenant name")), request_body = ReplicateBody,
    responses((status = 200, description = "The standby is being created, or exists", body = ReplicationView),
              (status = 409, description = "The state of a stamp does not allow it")))]
pub async fn put(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let (body, tenant): (ReplicateBody, _) = (body.object(&[JSON])?, tenant(&context, &name).await?);
    let witness = match (body.witness, body.remove_witness) {
        (None, false) => WitnessChange::Keep,
        (None, true) => WitnessChange::Remove,
        (Some(stamp), false) => WitnessChange::Set(stamp),
        (Some(_), true) => {
            return Err(HttpProblem::new(
                ProblemKind::InvalidBody,
                "set witness or remove_witness, not both",
            ))
        }
    };
    service(&context)?
        .replicate(tenant.id, &body.to, witness, context.actor())
        .await?;
    respond(&context, &tenant, StatusCode::OK).await
}

#[utoipa::path(delete, path = "/api/v1/tenants/{name}/replication", tag = "stamps", operation_id = "stopReplication",
    params(("name" = String, Path, description = "Tenant name"),
           ("force" = Option<bool>, Query, description = "Proceed on a standby, or without contact")),
    responses((status = 200, description = "The standby deletes its copy", body = ReplicationView),
              (status = 409, description = "The state of a stamp does not allow it")))]
pub async fn stop(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (StopParams { force }, tenant) = (params(&context.request)?, tenant(&context, &name).await?);
    service(&context)?
        .stop_replication(tenant.id, force, context.actor())
        .await?;
    respond(&context, &tenant, StatusCode::OK).await
}

#[utoipa::path(post, path = "/api/v1/tenants/{name}/replication/verify", tag = "stamps", operation_id = "verifyReplication",
    params(("name" = String, Path, description = "Tenant name")),
    responses((status = 202, description = "The stamps compare their digests", body = VerificationView),
              (status = 409, description = "The state of a stamp does not allow it")))]
pub async fn verify(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let started = service(&context)?
        .verify(tenant(&context, &name).await?.id, context.actor())
        .await?;
    Ok(HttpResponse::Accepted().json(VerificationView {
        started_at: rfc3339::text(started),
    }))
}

#[utoipa::path(post, path = "/api/v1/tenants/{name}/replication/resume", tag = "stamps", operation_id = "resumeTenant",
    params(("name" = String, Path, description = "Tenant name")), request_body = ResumeBody,
    responses((status = 200, description = "This stamp accepts writes again", body = ReplicationView),
              (status = 409, description = "The state of a stamp does not allow it")))]
pub async fn resume(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let (body, tenant): (ResumeBody, _) = (body.object(&[JSON])?, tenant(&context, &name).await?);
    if !body.force {
        let detail =
            "if the other stamp has taken over, both will accept writes; confirm with --force (\"force\": true)";
        return Err(HttpProblem::new(ProblemKind::ConfirmationRequired, detail));
    }
    service(&context)?.resume(tenant.id, context.actor()).await?;
    respond(&context, &tenant, StatusCode::OK).await
}

#[utoipa::path(post, path = "/api/v1/tenants/{name}/switchover", tag = "stamps", operation_id = "switchoverTenant",
    params(("name" = String, Path, description = "Tenant name")), request_body = SwitchoverBody,
    responses((status = 202, description = "The switchover has started", body = ReplicationView),
              (status = 409, description = "The state of a stamp does not allow it")))]
pub async fn switchover(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let (body, tenant): (SwitchoverBody, _) = (body.object(&[JSON])?, tenant(&context, &name).await?);
    service(&context)?
        .switchover(tenant.id, body.to.as_deref(), body.force, context.actor())
        .await?;
    respond(&context, &tenant, StatusCode::ACCEPTED).await
}

#[utoipa::path(delete, path = "/api/v1/tenants/{name}/switchover", tag = "stamps", operation_id = "abortSwitchover",
    params(("name" = String, Path, description = "Tenant name")),
    responses((status = 200, description = "This stamp stays active", body = ReplicationView),
              (status = 409, description = "The state of a stamp does not allow it")))]
pub async fn abort_switchover(
    context: HttpRequestContext,
    name: web::Path<String>,
) -> Result<HttpResponse, HttpProblem> {
    let tenant = tenant(&context, &name).await?;
    service(&context)?.abort_switchover(tenant.id, context.actor()).await?;
    respond(&context, &tenant, StatusCode::OK).await
}

#[utoipa::path(post, path = "/api/v1/tenants/{name}/failover", tag = "stamps", operation_id = "failoverTenant",
    params(("name" = String, Path, description = "Tenant name")), request_body = FailoverBody,
    responses((status = 202, description = "This stamp is being promoted", body = ReplicationView),
              (status = 409, description = "The state of a stamp does not allow it")))]
pub async fn failover(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let (body, tenant): (FailoverBody, _) = (body.object(&[JSON])?, tenant(&context, &name).await?);
    let service = service(&context)?;
    let current = view(service, &tenant);
    if !body.accept_data_loss && current.can_take_over {
        let detail = format!(
            "writes of the last {:.1} s may be missing until the other stamp returns; if it is reachable, use a \
             switchover; otherwise confirm with --accept-data-loss (\"accept_data_loss\": true)",
            current.lag_ms.unwrap_or_default() as f64 / 1e3
        );
        return Err(HttpProblem::new(ProblemKind::ConfirmationRequired, detail).with("lag_ms", current.lag_ms));
    }
    if !body.accept_data_loss {
        let detail = format!(
            "the tenant's state on this stamp is {}; a failover needs a standby and --accept-data-loss",
            current.state
        );
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    service
        .failover(
            tenant.id,
            FailoverOptions {
                ignore_witness: body.ignore_witness,
            },
            context.actor(),
        )
        .await?;
    respond(&context, &tenant, StatusCode::ACCEPTED).await
}

pub(super) async fn tenant(context: &HttpRequestContext, name: &str) -> Result<TenantRecord, HttpProblem> {
    let backend = &context.app.backend;
    // Without a leader, what this node knows is still useful.
    backend.sync_catalog(std::time::Duration::from_secs(1)).await;
    let found = backend.tenants().borrow().by_name(name).cloned();
    found.ok_or_else(|| HttpProblem::new(ProblemKind::TenantNotFound, format!("there is no tenant {name:?}")))
}

async fn respond(
    context: &HttpRequestContext,
    tenant: &TenantRecord,
    status: StatusCode,
) -> Result<HttpResponse, HttpProblem> {
    let service = service(context)?;
    futures::join!(
        service.current_report(),
        service.count_conflicts(std::slice::from_ref(&tenant.id), COUNT_TIMEOUT)
    );
    let mut replication = view_with_history(service, tenant).await;
    let settings = replication
        .peer
        .as_ref()
        .and_then(|_| crate::settings::available_snapshot(&context.app));
    replication.retention_warnings = settings.map(|it| it.stamp_warnings(tenant.id)).unwrap_or_default();
    Ok(HttpResponse::build(status).json(replication))
}

pub async fn view_with_history(service: &StampService, tenant: &TenantRecord) -> ReplicationView {
    // In this order, a standby that is shown as complete has been asked for its history.
    let mut replication = view(service, tenant);
    let (archive, uploads) = futures::join!(service.history_gap(tenant.id), service.upload_gap(tenant.id));
    let uploads = uploads.and_then(|gap| match gap {
        node_regions::UploadGap::Closing(reason) => Some((reason, true)),
        node_regions::UploadGap::Blocked(reason) => Some((reason, false)),
        node_regions::UploadGap::Deliberate(_) => None,
    });
    // A transfer comes first, so that a client waits for it.
    let gaps = archive
        .map(|gap| (gap.reason, gap.is_closing))
        .into_iter()
        .chain(uploads);
    let gap = gaps.min_by_key(|(_, is_closing)| !is_closing);
    replication.history_gap = gap.map(|(reason, is_closing)| HistoryGapView { reason, is_closing });
    // Last, because it includes the gaps.
    replication.check = service.roles_of(tenant.id).map(|_| super::check::view(service, tenant));
    replication
}

fn view(service: &StampService, tenant: &TenantRecord) -> ReplicationView {
    let stamps = service.stamps();
    let (phase, own, record) = (
        stamps.phase(tenant.id),
        stamps.name().map(str::to_owned),
        stamps.tenants.get(&tenant.id),
    );
    let local = ReplicationView {
        tenant: tenant.name.clone(),
        state: phase.name().to_owned(),
        since: record.map(|record| rfc3339::text(record.since)),
        accepts_writes: phase.accepts_writes() && service.accepts_writes(tenant.id),
        active_stamp: if phase.accepts_writes() {
            own.clone()
        } else {
            stamps.redirect(tenant.id).map(|stamp| stamp.name.clone())
        },
        stamp: own,
        can_take_over: phase.can_take_over(),
        epoch: record.map_or(0, |record| record.epoch),
        conflicts: service.conflict_count(tenant.id),
        ..ReplicationView::default()
    };
    let Some(record) = record.filter(|_| phase != ReplicationPhase::Unreplicated) else {
        return local;
    };
    let report = service.tenant_report(tenant.id, record.epoch);
    ReplicationView {
        peer: Some(record.peer.clone()),
        peer_state: report
            .peer
            .filter(|(epoch, _)| *epoch == record.epoch)
            .map(|(_, phase)| phase.name().to_owned()),
        lag_ms: service.lag(tenant.id, record).map(millis),
        backlog_bytes: report.backlog_bytes,
        shards_copied: report.shards_copied.0,
        shards: report.shards_copied.1,
        missing_images: report.missing_images,
        verified_at: report.verified_at.map(rfc3339::text),
        witness: record.witness.as_ref().map(|witness| witness.stamp.clone()),
        automatic_failover: record.witness_in_force().is_some(),
        last_failover: record.failover.map(|failover| FailoverView {
            epoch: failover.epoch,
            at: rfc3339::text(failover.at),
            lag_ms: failover.lag_ms,
            recovered: failover.is_recovered,
        }),
        problem: service.problem(tenant.id, record),
        ..local
    }
}
