//! Endpoints that link this cluster to other stamps.

pub mod check;
pub mod conflicts;
pub mod device_roots;
pub mod replication;
pub mod standby;

use std::time::Duration;

use actix_web::http::header::CACHE_CONTROL;
use actix_web::{web, HttpResponse};
use cluster::catalog::stamps::ReplicationPhase;
use node_api::stamps::{
    CreateInvitationBody, InvitationView, LinkStampBody, PendingInvitationView, StampLinkView, StampsView,
};
use node_base::clock::now;
use node_base::rfc3339;
use node_link::invitation;
use node_regions::StampService;

use super::body::{HttpRequestBody, JSON};
use super::context::HttpRequestContext;
use super::problem::{HttpProblem, ProblemKind};

/// How long `link` waits for the first status exchange.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a status waits for the shards to count their conflicts.
const COUNT_TIMEOUT: Duration = Duration::from_millis(500);

fn service(context: &HttpRequestContext) -> Result<&StampService, HttpProblem> {
    Ok(&context.data_services()?.stamps)
}

fn millis(duration: Duration) -> u64 {
    duration.as_millis() as u64
}

#[utoipa::path(get, path = "/api/v1/stamps", tag = "stamps", operation_id = "getStamps",
    responses((status = 200, description = "This stamp, its links and its replicated tenants", body = StampsView)))]
pub async fn get(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    Ok(HttpResponse::Ok().json(view(&context).await?))
}

#[utoipa::path(post, path = "/api/v1/stamps/invitations", tag = "stamps", operation_id = "inviteStamp",
    request_body = CreateInvitationBody,
    responses((status = 201, description = "Valid once, for 24 hours; replaces an earlier one", body = InvitationView),
              (status = 409, description = "This stamp has another name, or the limit of stamps is reached")))]
pub async fn invite(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let body: CreateInvitationBody = body.object(&[JSON])?;
    let created = service(&context)?
        .invite(&body.name, body.own_name.as_deref(), context.actor())
        .await?;
    Ok(HttpResponse::Created()
        .insert_header((CACHE_CONTROL, "no-store"))
        .json(InvitationView {
            invitation: invitation::to_text(&created),
            name: created.invitee,
            from: created.inviter.profile.name,
            expires_at: rfc3339::text(created.expires),
        }))
}

#[utoipa::path(post, path = "/api/v1/stamps", tag = "stamps", operation_id = "linkStamp", request_body = LinkStampBody,
    responses((status = 200, description = "The stamps are linked", body = StampsView),
              (status = 409, description = "The invitation has expired, or is for a stamp with another name")))]
pub async fn link(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let body: LinkStampBody = body.object(&[JSON])?;
    let invitation =
        invitation::parse(&body.invitation).map_err(|reason| HttpProblem::new(ProblemKind::InvalidBody, reason))?;
    let (service, inviter) = (service(&context)?, invitation.inviter.profile.name.clone());
    service.link(invitation, context.actor()).await?;
    let contact = async {
        while !service
            .current_report()
            .await
            .links
            .get(&inviter)
            .is_some_and(|link| link.is_up())
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    // Otherwise the response shows the link as down.
    let _ = tokio::time::timeout(CONTACT_TIMEOUT, contact).await;
    Ok(HttpResponse::Ok().json(view(&context).await?))
}

#[utoipa::path(delete, path = "/api/v1/stamps/{name}", tag = "stamps", operation_id = "unlinkStamp",
    params(("name" = String, Path, description = "Stamp name")),
    responses((status = 204, description = "This stamp's side of the link, or the invitation, is removed"),
              (status = 409, description = "A tenant needs the link")))]
pub async fn unlink(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    service(&context)?.unlink(&name, context.actor()).await?;
    Ok(HttpResponse::NoContent().finish())
}

async fn view(context: &HttpRequestContext) -> Result<StampsView, HttpProblem> {
    let service = service(context)?;
    let replicated = service.replicated_tenants();
    let (mut report, ()) = futures::join!(
        service.current_report(),
        service.count_conflicts(&replicated, COUNT_TIMEOUT)
    );
    let (stamps, tenants) = (service.stamps(), context.app.backend.tenants().borrow().clone());
    let links = stamps.peers.iter().map(|(name, peer)| {
        let link = report.links.remove(name).unwrap_or_default();
        let levels = service.levels_of(name);
        StampLinkView {
            feature_level: levels.map(|it| it.active.0),
            supported_level: levels.map(|it| it.supported.0),
            name: name.clone(),
            state: if link.is_up() { "up" } else { "down" }.to_owned(),
            urls: peer.profile.urls.clone(),
            shards: peer.profile.shards,
            last_contact_ms: link.contact.map(|age| millis(age.get())),
            round_trip_ms: link.is_up().then(|| millis(link.round_trip)),
            problems: link.error.into_iter().chain(link.refusals.into_values()).collect(),
        }
    });
    let invitations = stamps
        .invitations
        .iter()
        .filter(|(_, invitation)| now() < invitation.expires);
    let invitations = invitations.map(|(name, it)| PendingInvitationView {
        name: name.clone(),
        expires_at: rfc3339::text(it.expires),
    });
    let replicated = tenants
        .all()
        .filter(|tenant| stamps.phase(tenant.id) != ReplicationPhase::Unreplicated);
    let replicated = replicated.map(|tenant| replication::view_with_history(service, tenant));
    let replicated = futures::future::join_all(replicated).await;
    Ok(StampsView {
        name: stamps.name().map(str::to_owned),
        urls: service.profile().map(|profile| profile.urls).unwrap_or_default(),
        shards: context.app.backend.shard_count(),
        links: links.collect(),
        invitations: invitations.collect(),
        tenants: replicated,
    })
}
