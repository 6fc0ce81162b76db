//! The state of a cluster that was restored from a backup, and the resume that ends its pause.

use std::time::Duration;

use actix_web::HttpResponse;
use actors::restore::RestoreState;
use cluster::admin::{AdminAsk, DeniedKind};
use node_base::clock::now;
use node_base::health::Worry;
use node_base::stamp;
use serde::Serialize;
use utoipa::ToSchema;

use super::context::{App, Context};
use super::membership;
use super::problem::{Ask, Kind, Problem};

/// Between two attempts to resume while this node's catalog is behind.
const RETRY: Duration = Duration::from_millis(50);
/// Missing images that a warning names.
const NAMED_MAX: usize = 3;

/// Why a job does not proceed.
pub(super) const JOB_PAUSED: &str = "the cluster was restored from a backup; `holdfast backup resume` resumes all jobs";

/// The last restore.
#[derive(Debug, Serialize, ToSchema)]
pub struct RestoreView {
    /// Jobs, routes, notifications and the actions of rules wait for `POST /api/v1/backups/resume`.
    pub paused: bool,
    /// The restore point; null: the cluster was never restored.
    pub restored_to: Option<String>,
    /// When the restored cluster first started.
    pub started_at: Option<String>,
    pub resumed_at: Option<String>,
    /// Firmware images that no connected node has. Backups contain none.
    pub missing_artifacts: Vec<MissingArtifact>,
    /// What an operator has to do, as in `GET /api/v1/cluster`.
    pub health_issues: Vec<Worry>,
    /// The former name of `health_issues`, with the same content.
    pub worries: Vec<Worry>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct MissingArtifact {
    pub tenant: String,
    pub artifact: String,
    pub name: String,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct ResumeView {
    /// False: the cluster was not paused, and nothing changed.
    pub was_paused: bool,
    pub resumed_at: Option<String>,
}

#[utoipa::path(get, path = "/api/v1/backups/restore", tag = "backups", operation_id = "getRestore",
    responses((status = 200, description = "Whether the cluster was restored, is paused, and lacks firmware images", body = RestoreView)))]
pub async fn get(context: Context) -> Result<HttpResponse, Problem> {
    let state = context.app.backend.definitions().restore();
    let health_issues = warnings(&context.app);
    Ok(HttpResponse::Ok().json(RestoreView {
        paused: state.is_paused(),
        restored_to: state.restored_to.map(stamp::text),
        started_at: state.started_at.map(stamp::text),
        resumed_at: state.resumed_at.map(stamp::text),
        missing_artifacts: missing_artifacts(&context.app),
        worries: health_issues.clone(),
        health_issues,
    }))
}

#[utoipa::path(post, path = "/api/v1/backups/resume", tag = "backups", operation_id = "resumeAfterRestore",
    responses((status = 200, description = "Jobs, routes, notifications and the actions of rules run, in all tenants", body = ResumeView)))]
pub async fn resume(context: Context) -> Result<HttpResponse, Problem> {
    let backend = &context.app.backend;
    let answer = |was_paused, state: RestoreState| {
        let resumed_at = state.resumed_at.map(stamp::text);
        Ok(HttpResponse::Ok().json(ResumeView { was_paused, resumed_at }))
    };
    loop {
        let definitions = backend.definitions();
        let mut state = definitions.restore();
        if !state.is_paused() {
            return answer(false, state);
        }
        // The audit record of the restore comes first.
        if state.started_at.is_some() {
            state.resumed_at = Some(now());
            let update = AdminAsk::ChangeDefinition(Box::new(definitions.restore_update(state)));
            let call = backend.admin(Some(context.by()), update, context.left());
            match context.finish(call, Ask::Write).await? {
                Ok(_) => return answer(true, state),
                Err(denied) if denied.kind == DeniedKind::Stale => {}
                Err(denied) => return Err(membership::problem(denied, Kind::NotFound)),
            }
        }
        if context.left() <= RETRY {
            let detail = "the restored cluster has not finished starting, and is still paused; try again";
            return Err(Problem::new(Kind::NotReady, detail));
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// The pause, and images that must be uploaded again.
pub(super) fn warnings(app: &App) -> Vec<Worry> {
    let state = app.backend.definitions().restore();
    let mut warnings = Vec::new();
    if let Some(point) = state.restored_to.filter(|_| state.is_paused()) {
        warnings.push(Worry {
            serious: false,
            what: format!(
                "jobs, routes, notifications and the actions of rules are paused after the restore to {}",
                stamp::text(point)
            ),
            advice: "stop the jobs that must not run again, then run `holdfast backup resume`".to_owned(),
            since: state.started_at.map(stamp::text),
        });
    }
    let missing = missing_artifacts(app);
    if !missing.is_empty() {
        let named = missing.iter().take(NAMED_MAX);
        let mut names: Vec<String> = named
            .map(|image| format!("{:?} of {}", image.name, image.tenant))
            .collect();
        names.extend((missing.len() > NAMED_MAX).then(|| format!("{} more", missing.len() - NAMED_MAX)));
        warnings.push(Worry {
            serious: false,
            what: format!(
                "firmware images are missing on all connected nodes: {}",
                names.join(", ")
            ),
            advice: "backups contain no images: upload each again with `holdfast artifact add FILE`, or remove it; \
                     `holdfast artifact list` shows them with 0 copies"
                .to_owned(),
            since: None,
        });
    }
    warnings
}

fn missing_artifacts(app: &App) -> Vec<MissingArtifact> {
    let Some(handout) = &app.config.images else {
        return Vec::new();
    };
    let (images, tenants) = (handout.images(), app.backend.tenants().borrow().clone());
    let missing = images
        .by_id
        .iter()
        .filter(|((_, id), _)| handout.store().is_unavailable(*id));
    missing
        .map(|((tenant, id), image)| MissingArtifact {
            tenant: tenants
                .get(*tenant)
                .map(|tenant| tenant.name.clone())
                .unwrap_or_default(),
            artifact: id.to_string(),
            name: image.name.clone(),
        })
        .collect()
}
