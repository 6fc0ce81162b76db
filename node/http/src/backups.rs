//! Backup endpoints: show the backup status, start a full backup, and erase a device from all restores.

use actix_web::HttpResponse;
use actors::id::DeviceKey;
use node_backup::drill_monitor::DrillStatus;
use node_backup::drills::DrillReport;
use node_backup::service::{BackupOverview, BackupService, ErasureRecordError, FullBackupProgress};
use node_backup::writer::BackupHealthProblem;
use node_base::clock::now;
use node_base::rfc3339;
use node_objectstore::BlobStoreError;
use serde::Serialize;
use serde_json::{json, Value};
use utoipa::ToSchema;

use super::context::HttpRequestContext;
use super::problem::{HttpProblem, ProblemKind};

/// The state of the backup, as the responding node sees it in the backup store.
#[derive(Debug, Serialize, ToSchema)]
pub struct BackupView {
    /// The backup location: a directory or `s3://bucket/prefix`. Null if backups are disabled.
    pub depot: Option<String>,
    /// This cluster's folder in the backup location.
    pub name: Option<String>,
    /// The oldest restore point.
    pub oldest: Option<String>,
    /// The newest restore point. Null if there is none yet.
    pub restorable: Option<String>,
    /// The backup has had no gap since this time. Null if it has a gap or no full backup yet.
    pub continuous_since: Option<String>,
    /// Age of the newest restore point.
    pub age_seconds: Option<f64>,
    /// Interval between incremental backups.
    pub interval_seconds: f64,
    /// The retention period, `backup.retention`.
    pub keep_seconds: u64,
    pub trouble: Option<TroubleView>,
    /// Problems found by checks of the backup store.
    pub problems: Vec<BackupProblemView>,
    /// Bytes buffered on this node's disk for upload.
    pub waiting_bytes: u64,
    /// Progress of the most recently requested full backup.
    pub bases: Option<BasesView>,
    pub last_drill: Option<DrillView>,
    /// The last restore drill that passed.
    pub last_passed: Option<DrillView>,
    /// When the next scheduled drill is due. Null if drills are disabled or there is no backup yet.
    pub next_drill_at: Option<String>,
    /// No drill has passed within a day after one was due.
    pub drill_overdue: bool,
}

/// The error that currently prevents this node from writing backups.
#[derive(Debug, Serialize, ToSchema)]
pub struct TroubleView {
    pub since: String,
    pub error: String,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct BackupProblemView {
    /// `store`, `gap`, `stalled`, `incomplete`, `retention`, `root_key` or `unrestored`.
    pub kind: String,
    pub message: String,
    pub advice: String,
}

impl From<BackupHealthProblem> for BackupProblemView {
    fn from(problem: BackupHealthProblem) -> Self {
        Self {
            kind: problem.kind.as_str().to_owned(),
            message: problem.message,
            advice: problem.advice.to_owned(),
        }
    }
}

#[derive(Debug, Serialize, ToSchema)]
pub struct BasesView {
    pub since: String,
    /// Number of shards that have finished, out of `total`. The catalog counts as one shard.
    pub done: usize,
    pub total: usize,
}

/// The result of a restore drill.
#[derive(Debug, Serialize, ToSchema)]
pub struct DrillView {
    pub at: String,
    pub passed: bool,
    /// Time until the restored cluster responded.
    pub seconds_to_answer: f64,
    pub problems: Vec<String>,
}

impl From<FullBackupProgress> for BasesView {
    fn from(bases: FullBackupProgress) -> Self {
        let FullBackupProgress { since, done, total } = bases;
        Self {
            since: rfc3339::text(since),
            done,
            total,
        }
    }
}

impl From<DrillReport> for DrillView {
    fn from(report: DrillReport) -> Self {
        Self {
            at: rfc3339::text(report.at),
            passed: report.passed,
            seconds_to_answer: report.seconds_to_answer,
            problems: report.problems,
        }
    }
}

impl BackupView {
    fn disabled() -> Self {
        Self {
            depot: None,
            name: None,
            oldest: None,
            restorable: None,
            continuous_since: None,
            age_seconds: None,
            interval_seconds: 0.0,
            keep_seconds: 0,
            trouble: None,
            problems: Vec::new(),
            waiting_bytes: 0,
            bases: None,
            last_drill: None,
            last_passed: None,
            next_drill_at: None,
            drill_overdue: false,
        }
    }

    fn of(overview: BackupOverview, mut drills: DrillStatus) -> Self {
        let BackupOverview {
            state,
            interval,
            retention,
            store,
        } = overview;
        let trouble = state.failure.map(|trouble| TroubleView {
            since: rfc3339::text(trouble.since),
            error: trouble.error,
        });
        let (found, read_error) = match store {
            Ok(found) => (found, None),
            Err(error) => (Default::default(), Some(error)),
        };
        for report in found.last_drill.iter().chain(&found.last_passed) {
            drills.add(report);
        }
        let read_error = read_error.map(|error| TroubleView {
            since: rfc3339::text(now()),
            error: error.to_string(),
        });
        let age = state.restorable.map(|at| now().0.saturating_sub(at.0) as f64 / 1000.0);
        Self {
            depot: Some(state.location),
            name: state.history,
            // There is no oldest restore point until the first one is complete.
            oldest: found.oldest.filter(|_| state.restorable.is_some()).map(rfc3339::text),
            restorable: state.restorable.map(rfc3339::text),
            continuous_since: found
                .continuous_since
                .filter(|since| Some(*since) <= state.restorable)
                .map(rfc3339::text),
            age_seconds: age,
            interval_seconds: interval.as_secs_f64(),
            keep_seconds: retention.as_secs(),
            trouble: trouble.or(read_error),
            problems: state.problems.into_iter().map(BackupProblemView::from).collect(),
            waiting_bytes: state.spool_bytes,
            bases: found.full_backups.map(BasesView::from),
            next_drill_at: drills.next_at().map(rfc3339::text),
            drill_overdue: drills.is_overdue(now()),
            last_drill: drills.last.map(DrillView::from),
            last_passed: drills.last_passed.map(DrillView::from),
        }
    }
}

#[utoipa::path(get, path = "/api/v1/backups", tag = "backups", operation_id = "getBackups",
    responses((status = 200, description = "The available restore points and the result of the last restore drill", body = BackupView)))]
pub async fn get(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let view = match &context.app.config.backups {
        Some(backups) => BackupView::of(backups.overview().await, backups.drills.status()),
        None => BackupView::disabled(),
    };
    Ok(HttpResponse::Ok().json(view))
}

/// Identifies the cluster's backups, even if it writes none.
#[derive(Debug, Serialize, ToSchema)]
pub struct LineageView {
    /// The name of this cluster's backups.
    pub name: String,
    /// The backup that the cluster was restored from, followed by the ancestors of that backup.
    pub ancestors: Vec<String>,
}

#[utoipa::path(get, path = "/api/v1/backups/lineage", tag = "backups", operation_id = "getBackupLineage",
    responses((status = 200, description = "Which backups belong to this cluster; checked before devices are restored", body = LineageView)))]
pub async fn lineage(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let config = &context.app.config;
    let known = config.origin.as_ref().and_then(|origin| Some((origin.info()?, origin)));
    let (about, origin) = known.ok_or_else(|| {
        HttpProblem::new(
            ProblemKind::NotReady,
            "the node has not loaded the cluster's metadata yet; retry",
        )
    })?;
    // A node that joined after the restore knows the ancestors only from the manifest.
    let recorded = config.backups.as_deref().map(BackupService::ancestors);
    let recorded = recorded.filter(|ancestors| !ancestors.is_empty());
    Ok(HttpResponse::Ok().json(LineageView {
        name: about.history,
        ancestors: recorded.unwrap_or_else(|| origin.ancestors.clone()),
    }))
}

#[derive(Debug, Serialize, ToSchema)]
pub struct WantedView {
    /// Once `restorable` reaches this time, everything acknowledged before the request is in the backup.
    pub since: String,
}

#[utoipa::path(post, path = "/api/v1/backups", tag = "backups", operation_id = "createBackup",
    responses((status = 202, description = "A full backup of every shard was requested; `bases` in the backup status shows its progress", body = WantedView)))]
pub async fn create(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let at = now();
    let backups = service(&context)?;
    backups
        .request_full_backups(at)
        .await
        .map_err(|error| unavailable(&error, "no backup was started"))?;
    let since = rfc3339::text(at);
    context.audit_change(
        "backup".to_owned(),
        &Value::Null,
        &json!({ "bases": "wanted", "since": since }),
    );
    Ok(HttpResponse::Accepted().json(WantedView { since }))
}

/// Excludes an already deleted device from restores to any restore point.
///
/// # Errors
/// Fails if the erasure has not been written to the backup store.
pub async fn erase(context: &HttpRequestContext, device: DeviceKey) -> Result<(), HttpProblem> {
    let backups = service(context)?;
    backups.erase(device, now()).await.map_err(|error| {
        let (kind, advice) = match &error {
            ErasureRecordError::Spooled(_) => (
                ProblemKind::BackupStoreUnavailable,
                "this node will upload the erasure when the backup store is reachable; repeat the request to confirm \
                 it",
            ),
            ErasureRecordError::Lost(..) => (
                ProblemKind::BackupStoreUnavailable,
                "backups still contain the device; repeat the request",
            ),
        };
        HttpProblem::new(
            kind,
            format!("the device was deleted, but writing the erasure to the backup store failed: {error}; {advice}"),
        )
    })
}

/// # Errors
/// Returns 409 if backups are disabled.
pub fn service(context: &HttpRequestContext) -> Result<&BackupService, HttpProblem> {
    context.app.config.backups.as_deref().ok_or_else(|| {
        let detail = "backups are disabled on this node because backup.url is not set; nothing was done";
        HttpProblem::new(ProblemKind::BackupNotConfigured, detail)
    })
}

fn unavailable(error: &BlobStoreError, advice: &str) -> HttpProblem {
    HttpProblem::new(ProblemKind::BackupStoreUnavailable, format!("{error}; {advice}; retry"))
}
