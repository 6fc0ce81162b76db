//! Telemetry over HTTP: paginated reads, and parsing of a single message from headers and body. See [`super::ingest`]
//! for writes.

use actix_web::http::header::HeaderMap;
use actix_web::{web, HttpResponse};
use actors::device::{check_telemetry, CommandResponse, TelemetryMessage};
use actors::event_time::{self, AZURE_TIME_PROPERTY};
use actors::ports::{CallError, CallReply};
use cluster::api::{TelemetryPage, TelemetryQuery, TelemetryRow};
use node_api::telemetry::{TelemetryList, TelemetryParams};
use node_base::observe::metrics::names;
use node_base::rfc3339;
use node_live::telemetry::telemetry_item;

use super::body::HttpRequestBody;
use super::context::{params, HttpRequestContext};
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::respond::{bad_param, limit, number, LIMIT_MAX};

const LIMIT_DEFAULT: u32 = 100;
/// Maximum payload bytes per page. A page always contains at least one row.
const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

pub const ID_HEADER: &str = "Idempotency-Key";
pub const STREAM_HEADER: &str = "X-Holdfast-Stream";
pub const TIME_HEADER: &str = "X-Holdfast-Device-Time";
/// Azure's creation time, as a system property and as an application property.
const AZURE_TIME_HEADERS: [&str; 2] = [AZURE_TIME_PROPERTY, "iothub-app-iothub-creation-time-utc"];
/// Header names ignore case, so properties sent this way have lower-case names.
pub const PROPERTY_PREFIX: &str = "x-holdfast-property-";

fn telemetry_query(params: &TelemetryParams) -> Result<TelemetryQuery, HttpProblem> {
    let time = |name, text: Option<&str>| {
        let expected = "RFC 3339 (with + written as %2B) or milliseconds since 1970";
        text.map(|text| rfc3339::parse(text).ok_or_else(|| bad_param(name, text, expected)))
            .transpose()
    };
    let query = TelemetryQuery {
        after_seq: number("after_seq", params.after_seq.as_deref())?.unwrap_or(0),
        from: time("from", params.from.as_deref())?,
        to: time("to", params.to.as_deref())?,
        limit: limit(params.limit.as_deref(), LIMIT_DEFAULT)?,
    };
    match (query.from, query.to) {
        (Some(from), Some(to)) if from > to => Err(HttpProblem::new(
            ProblemKind::BadParameter,
            "from is later than to; swap them",
        )
        .with("parameter", "from")),
        _ => Ok(query),
    }
}

#[utoipa::path(get, path = "/api/v1/devices/{id}/telemetry", tag = "telemetry", operation_id = "getTelemetry",
    params(("id" = String, Path, description = "Device id"), TelemetryParams),
    responses((status = 200, description = "Rows ordered by seq", body = TelemetryList)))]
pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let params: TelemetryParams = params(&context.request)?;
    let mut query = telemetry_query(&params)?;
    // Rows are not ordered by device time, so that range is applied to each page.
    let (from, to) = match params.time.as_deref() {
        None | Some("stored") => (None, None),
        Some("device") => (query.from.take(), query.to.take()),
        Some(other) => return Err(bad_param("time", other, "stored or device")),
    };
    let limit = query.limit as usize;
    if from.is_some() || to.is_some() {
        query.limit = LIMIT_MAX;
    }
    context.reserve_page().await?;
    let page = context.app.backend.telemetry(&device, query, context.remaining());
    let mut page = context.finish(page, AccessKind::Read).await?;
    page.rows.retain(|row| {
        let time = row.telemetry.device_time.unwrap_or(row.enqueued_at);
        from.is_none_or(|from| time >= from) && to.is_none_or(|to| time < to)
    });
    let page = truncate_page(keep_first(page, limit), PAGE_BYTES_MAX);
    let (rules, mut decoded_bytes) = (context.app.backend.rules(), 0);
    let mut list = TelemetryList {
        items: Vec::new(),
        next: page.next,
    };
    for row in page.rows {
        if decoded_bytes > PAGE_BYTES_MAX {
            list.next = list.items.last().map(|item| item.seq);
            break;
        }
        let item = telemetry_item(&rules.schemas(device.tenant).decoders, device.device.as_str(), row);
        decoded_bytes += item
            .decoded
            .iter()
            .chain(&item.readings)
            .map(|json| json.get().len())
            .sum::<usize>();
        list.items.push(item);
    }
    Ok(HttpResponse::Ok().json(list))
}

/// Truncates a page to the payload limit.
fn truncate_page(page: TelemetryPage, bytes_max: usize) -> TelemetryPage {
    let mut bytes = 0;
    let fits = |row: &TelemetryRow| {
        bytes += row.telemetry.bytes();
        bytes <= bytes_max
    };
    let keep = page.rows.iter().map(fits).take_while(|fits| *fits).count().max(1);
    keep_first(page, keep)
}

fn keep_first(mut page: TelemetryPage, keep: usize) -> TelemetryPage {
    if keep < page.rows.len() {
        page.rows.truncate(keep);
        page.next = page.rows.last().map(|row| row.seq);
    }
    page
}

pub(super) fn record_ingest_metrics(outcome: &actors::ports::CallResult) {
    let ingested = |outcome: &'static str| metrics::counter!(names::INGEST_MESSAGES, "outcome" => outcome);
    if let Ok(CallReply {
        answer: CommandResponse::Batch(items),
        ..
    }) = outcome
    {
        let repeated = items.iter().filter(|(_, repeated)| *repeated).count();
        ingested("repeated").increment(repeated as u64);
        ingested("acknowledged").increment((items.len() - repeated) as u64);
        return;
    }
    let outcome = match outcome {
        Ok(reply) if matches!(reply.answer, CommandResponse::Telemetry { repeated: true, .. }) => "repeated",
        Ok(_) => "acknowledged",
        Err(CallError::Refused(_)) => "refused",
        Err(CallError::Overloaded { .. }) => "overloaded",
        Err(CallError::NotLeader { .. }) => "not_leader",
        Err(CallError::Unknown) => "unknown",
    };
    ingested(outcome).increment(1);
}

pub(super) fn message(headers: &HeaderMap, body: HttpRequestBody) -> Result<TelemetryMessage, HttpProblem> {
    let device_time = text(headers, TIME_HEADER)?.map(|value| {
        rfc3339::parse(&value).ok_or_else(|| bad_header(TIME_HEADER, "is neither RFC 3339 nor milliseconds since 1970"))
    });
    let mut device_time = device_time.transpose()?;
    for name in AZURE_TIME_HEADERS {
        if let Some(value) = text(headers, name)?.filter(|_| device_time.is_none()) {
            let parsed = event_time::parse_azure(&value);
            device_time = Some(parsed.ok_or_else(|| bad_header(name, "is not an RFC 3339 time"))?);
        }
    }
    let properties = properties(headers)?;
    let telemetry = TelemetryMessage {
        stream: text(headers, STREAM_HEADER)?.unwrap_or_default(),
        content_type: body.content_type,
        device_time: device_time.or_else(|| event_time::from_properties(&properties).ok().flatten()),
        properties,
        message_id: id_header(headers)?,
        body: body.bytes.into(),
    };
    check_telemetry(&telemetry).map_err(|refusal| HttpProblem::of_refusal(refusal, AccessKind::Write))?;
    Ok(telemetry)
}

/// Returns the client-supplied message id.
pub(super) fn id_header(headers: &HeaderMap) -> Result<Option<String>, HttpProblem> {
    text(headers, ID_HEADER)
}

/// A header that appears at most once and is UTF-8.
pub(super) fn text(headers: &HeaderMap, name: &str) -> Result<Option<String>, HttpProblem> {
    let mut values = headers.get_all(name);
    let Some(value) = values.next() else {
        return Ok(None);
    };
    if values.next().is_some() {
        return Err(bad_header(name, "appears twice; send it once"));
    }
    let text = std::str::from_utf8(value.as_bytes()).map_err(|_| bad_header(name, "is not UTF-8"))?;
    Ok(Some(text.to_owned()))
}

fn properties(headers: &HeaderMap) -> Result<Vec<(String, String)>, HttpProblem> {
    let mut properties = Vec::new();
    for (name, value) in headers {
        let Some(property) = name.as_str().strip_prefix(PROPERTY_PREFIX) else {
            continue;
        };
        if property.is_empty() {
            return Err(bad_header(name.as_str(), "has no property name"));
        }
        let value = std::str::from_utf8(value.as_bytes()).map_err(|_| bad_header(name.as_str(), "is not UTF-8"))?;
        properties.push((property.to_owned(), value.to_owned()));
    }
    // Headers with different names are unordered; the stable sort preserves the order of values with the same name.
    properties.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(properties)
}

fn bad_header(name: &str, reason: &str) -> HttpProblem {
    HttpProblem::new(ProblemKind::BadHeader, format!("{name} {reason}; nothing was stored")).with("header", name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use actors::wire::receipt::Receipt;

    fn row(seq: u64, bytes: usize) -> TelemetryRow {
        let receipt = Receipt {
            shard: actors::id::ShardId(0),
            term: 1,
            index: seq,
            seq,
        };
        let telemetry = TelemetryMessage {
            body: vec![0; bytes],
            ..TelemetryMessage::default()
        };
        TelemetryRow {
            seq,
            enqueued_at: actors::time::Timestamp(0),
            receipt,
            will: false,
            telemetry,
        }
    }

    /// A truncated page has a continuation cursor and at least one row.
    #[test]
    fn page_is_truncated_at_byte_limit() {
        let page = |next| TelemetryPage {
            rows: (1..=4).map(|seq| row(seq, 10)).collect(),
            next,
        };
        let seqs = |page: &TelemetryPage| page.rows.iter().map(|r| r.seq).collect::<Vec<_>>();
        let complete = truncate_page(page(Some(9)), 40);
        assert_eq!((seqs(&complete), complete.next), (vec![1, 2, 3, 4], Some(9)));
        let some = truncate_page(page(None), 25);
        assert_eq!((seqs(&some), some.next), (vec![1, 2], Some(2)));
        let one = truncate_page(page(None), 1);
        assert_eq!((seqs(&one), one.next), (vec![1], Some(1)));
        let none = truncate_page(
            TelemetryPage {
                rows: vec![],
                next: None,
            },
            1,
        );
        assert_eq!((seqs(&none), none.next), (vec![], None));
    }
}
