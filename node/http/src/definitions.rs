//! What the endpoints of all definitions share: lookups, conditional headers, entity tags and problems.

use actix_web::http::header::ETAG;
use actix_web::{HttpResponse, HttpResponseBuilder};
use cluster::catalog::{DefinitionKind, DefinitionType, InvalidDefinition, StoredDefinition, UnreadableDefinition};
use node_backend::{DefinitionError, DefinitionWriter, RevisionCondition};
use utoipa::openapi::path::{Parameter, ParameterBuilder, ParameterIn};
use utoipa::{IntoParams, PartialSchema as _};

use crate::context::HttpRequestContext;
use crate::etag::{self, IfMatchHeader};
use crate::problem::{HttpProblem, ProblemKind};

/// Describes the headers that [`writer`] reads in the OpenAPI document.
pub struct ConditionHeaders;

impl IntoParams for ConditionHeaders {
    fn into_params(_: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        let header = |name: &str, description: &str| {
            let header = ParameterBuilder::new().name(name).parameter_in(ParameterIn::Header);
            header
                .description(Some(description))
                .schema(Some(String::schema()))
                .build()
        };
        vec![
            header("If-None-Match", "`*`: only if it does not exist"),
            header("If-Match", "Only if it still has this ETag; `*`: only if it exists"),
        ]
    }
}

/// Writes for the caller, under the request's conditional headers.
pub fn writer(context: &HttpRequestContext) -> Result<DefinitionWriter<'_>, HttpProblem> {
    let condition = if etag::must_be_absent(context.headers())? {
        Some(RevisionCondition::Equals(0))
    } else {
        match etag::if_match(context.headers())? {
            IfMatchHeader::Absent => None,
            IfMatchHeader::Any => Some(RevisionCondition::Exists),
            IfMatchHeader::Version(revision) => Some(RevisionCondition::Equals(revision)),
        }
    };
    Ok(DefinitionWriter {
        client: context.client(),
        by: context.actor(),
        condition,
    })
}

pub fn find<T: DefinitionType>(context: &HttpRequestContext, name: &str) -> Result<StoredDefinition<T>, HttpProblem> {
    let stored = context.app.backend.definitions().find(context.tenant, name);
    stored.ok_or_else(|| not_found(T::KIND, name))
}

pub fn all<T: DefinitionType>(context: &HttpRequestContext) -> Vec<StoredDefinition<T>> {
    context.app.backend.definitions().list(context.tenant).collect()
}

/// Logs and omits an unreadable definition, so that it does not fail a whole list.
pub fn or_skip<V>(view: Result<V, UnreadableDefinition>) -> Option<V> {
    view.inspect_err(UnreadableDefinition::log).ok()
}

pub async fn remove<T: DefinitionType>(context: &HttpRequestContext, name: &str) -> Result<HttpResponse, HttpProblem> {
    find::<T>(context, name)?;
    writer(context)?.remove::<T>(name).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Starts a 200 response with the definition's `ETag`.
pub fn tagged<T>(stored: &StoredDefinition<T>) -> HttpResponseBuilder {
    let mut response = HttpResponse::Ok();
    response.insert_header((ETAG, etag::text(stored.record.revision)));
    response
}

pub fn not_found(kind: DefinitionKind, name: &str) -> HttpProblem {
    use DefinitionKind::*;
    let noun = kind.name();
    let missing = |problem| HttpProblem::new(problem, format!("there is no {noun} {name:?}"));
    let mut problem = missing(match kind {
        Route => ProblemKind::RouteNotFound,
        Rule | Table => ProblemKind::RuleNotFound,
        Model => ProblemKind::ModelNotFound,
        Decoder => ProblemKind::DecoderNotFound,
        Profile => ProblemKind::ProfileNotFound,
        Slo => ProblemKind::SloNotFound,
        Dashboard => ProblemKind::DashboardNotFound,
        Edge => ProblemKind::EdgeNotFound,
        RetentionPolicy => return missing(ProblemKind::RetentionPolicyNotFound),
        ModelAssignment => return missing(ProblemKind::AssignmentNotFound),
        Restore | RootKeyUse | Conflict | Allocation | Settings | NodeSettings | StampRetention | StoreMarker
        | TestRun | TestDrain | StampDeviceRoots | EdgeSettings | ModelSettings => {
            return missing(ProblemKind::NotFound)
        }
        DeviceCa => return crate::ca::missing(),
    });
    problem.detail += &format!("; `holdfast {noun} list` shows them");
    problem
}

impl From<DefinitionError> for HttpProblem {
    fn from(error: DefinitionError) -> Self {
        match error {
            DefinitionError::Invalid(detail) => Self::new(ProblemKind::InvalidBody, detail),
            DefinitionError::Conflict(detail) => Self::new(ProblemKind::ClusterConflict, detail),
            DefinitionError::PreconditionFailed(detail) => Self::new(ProblemKind::PreconditionFailed, detail),
            DefinitionError::Missing(kind) => Self::new(not_found(kind, "").kind, error.to_string()),
            DefinitionError::StaleCatalog => crate::stale_catalog::not_current(),
            DefinitionError::Call(error) => error.into(),
        }
    }
}

impl From<InvalidDefinition> for HttpProblem {
    fn from(error: InvalidDefinition) -> Self {
        Self::new(ProblemKind::InvalidBody, error.0)
    }
}

impl From<UnreadableDefinition> for HttpProblem {
    fn from(error: UnreadableDefinition) -> Self {
        Self::new(ProblemKind::Internal, error.to_string())
    }
}
