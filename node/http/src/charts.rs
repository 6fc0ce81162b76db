//! `POST /api/v1/charts`: the query behind every telemetry chart.

use actix_web::HttpResponse;
use actors::expr::Expr;
use node_api::charts::{ChartList, ChartRequest};
use node_base::clock::now;
use node_base::observe::metrics::names;
use node_charts::{ChartError, ChartQuery, ChartRange, ChartService, DeviceSelection};

use super::body::{HttpRequestBody, JSON};
use super::context::HttpRequestContext;
use super::problem::{HttpProblem, ProblemKind};
use super::time_range::parse_range;
use super::{devices, query};

/// Selects the devices that have no model.
const NO_MODEL: &str = "none";

#[utoipa::path(post, path = "/api/v1/charts", tag = "telemetry", operation_id = "queryCharts", request_body = ChartRequest,
    responses((status = 200, description = "A chart for each field, and what the charts omit. Disconnecting cancels the query", body = ChartList),
        (status = 422, description = "The query exceeded `sql.memory_bytes` or `sql.timeout`")))]
pub async fn post(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let request: ChartRequest = body.object(&[JSON])?;
    let range = parse_range(request.from.as_deref(), request.to.as_deref(), now())?;
    let range = ChartRange {
        from: range.from,
        to: range.to,
        ends_now: range.read_to > range.to,
    };
    let devices = select_devices(&context, &request)?;
    let query = ChartQuery::new(request, devices, range)?;
    let services = context.data_services()?;
    let service = ChartService {
        client: context.client(),
        archive: &services.archive,
        sql: &services.sql,
    };
    context.reserve_page().await?;
    let started = std::time::Instant::now();
    let result = context.until_abandoned(service.query(&query)).await?;
    let outcome = match &result {
        Ok(_) => "ok",
        Err(ChartError::TooLarge) => "too_large",
        Err(_) => "failed",
    };
    metrics::counter!(names::CHART_QUERIES, "outcome" => outcome).increment(1);
    metrics::histogram!(names::CHART_QUERY_SECONDS).record(started.elapsed().as_secs_f64());
    Ok(HttpResponse::Ok().json(result?))
}

fn select_devices(context: &HttpRequestContext, request: &ChartRequest) -> Result<DeviceSelection, HttpProblem> {
    if !request.devices.is_empty() {
        let devices = request.devices.iter().map(|id| context.device(id));
        return Ok(DeviceSelection::Named(devices.collect::<Result<_, _>>()?));
    }
    let model = request.model.as_deref().map(|id| match id {
        NO_MODEL => "model IS NULL".to_owned(),
        id => format!("model = '{}'", id.replace('\'', "''")),
    });
    let model = query::condition(None, model.as_deref())?;
    let conditions = model
        .into_iter()
        .chain(query::condition(None, request.condition.as_deref())?);
    let filter = conditions.reduce(Expr::and);
    devices::check_level(context, filter.as_ref().map(Expr::level))?;
    Ok(DeviceSelection::Matching(
        filter.map(|filter| devices::restrict(context, filter)),
    ))
}

impl From<ChartError> for HttpProblem {
    fn from(error: ChartError) -> Self {
        match error {
            ChartError::Invalid { parameter, .. } => {
                Self::new(ProblemKind::BadParameter, error.to_string()).with("parameter", parameter)
            }
            ChartError::TooLarge => Self::new(ProblemKind::BadParameter, error.to_string()),
            ChartError::Call(error) => error.into(),
            ChartError::Archive(error) => error.into(),
            ChartError::Sql(error) => error.into(),
        }
    }
}
