//! `POST /api/v1/sql`: runs a read-only query and streams its result.

use actix_web::web::Bytes;
use actix_web::HttpResponse;
use actors::wire::text;
use futures::{Stream, StreamExt as _};
use node_api::sql::{SqlParams, SqlRequest, SqlResult};
use node_formats::csv::output::MEDIA_TYPE as CSV;
use node_formats::sql_result::{IncompleteResult, ResultLine, ResultReader};
use node_sql::SqlError;

use super::body::{HttpRequestBody, JSON};
use super::context::{params, HttpRequestContext};
use super::problem::{HttpProblem, ProblemKind};
use super::respond::bad_param;

#[utoipa::path(post, path = "/api/v1/sql", tag = "sql", operation_id = "querySql", params(SqlParams),
    request_body(content((SqlRequest = "application/json"), (String = "text/plain"))),
    responses((status = 200, description = "The result. The deadline is `sql.timeout`; disconnecting cancels the query. CSV has its notices in the header `Holdfast-Warning`", content((SqlResult = "application/json"), (String = "text/csv"))),
        (status = 422, description = "The query exceeded `sql.memory_bytes` or `sql.timeout`")))]
pub async fn post(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let is_csv = match params::<SqlParams>(&context.request)?.format.as_deref() {
        None | Some("json") => false,
        Some("csv") => true,
        Some(other) => return Err(bad_param("format", other, "json or csv")),
    };
    let request = parse_request(body)?;
    let query = context.data_services()?.sql.query(context.tenant, request);
    let mut chunks = context.until_abandoned(query).await??;
    // The first chunk is complete when the query returns, and starts with the line that has the notices.
    let first = chunks.next().await;
    if let Some(Ok(first)) = first.as_ref().filter(|_| is_csv) {
        super::warnings::set(&context, notices(first).into_iter());
    }
    let json = response_body(context, futures::stream::iter(first).chain(chunks));
    Ok(if is_csv {
        HttpResponse::Ok().content_type(CSV).streaming(to_csv(Box::pin(json)))
    } else {
        HttpResponse::Ok().content_type(JSON).streaming(json)
    })
}

fn notices(json: &[u8]) -> Vec<String> {
    let header = json.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
    let mut all = Vec::new();
    // The conversion to CSV reports an invalid line.
    let _ = ResultReader::default().push(header, |line, _| {
        if let ResultLine::Header { notices, .. } = line {
            all = notices;
        }
        Ok::<(), IncompleteResult>(())
    });
    all
}

/// CSV has no end mark, so a result that is incomplete for any reason aborts the connection.
fn to_csv(
    json: impl Stream<Item = Result<Bytes, actix_web::Error>> + Unpin,
) -> impl Stream<Item = Result<Bytes, actix_web::Error>> {
    futures::stream::try_unfold(Some((json, ResultReader::default())), |state| async move {
        let Some((mut json, mut reader)) = state else {
            return Ok(None);
        };
        let (chunk, mut csv) = (json.next().await.transpose()?, String::new());
        let append = |line: ResultLine<'_>, _: &[u8]| {
            csv.push_str(&line.to_csv());
            Ok::<(), IncompleteResult>(())
        };
        let read = match &chunk {
            Some(chunk) => reader.push(chunk, append),
            None => reader.finish(append),
        };
        read.map_err(actix_web::error::ErrorServiceUnavailable)?;
        Ok::<_, actix_web::Error>(Some((Bytes::from(csv), chunk.map(|_| (json, reader)))))
    })
    // An empty chunk would end the response.
    .filter(|chunk| std::future::ready(!chunk.as_ref().is_ok_and(Bytes::is_empty)))
}

/// The format is detected from the content, because `curl -d` labels both formats as a form. SQL never starts with `{`.
fn parse_request(mut body: HttpRequestBody) -> Result<SqlRequest, HttpProblem> {
    if body.without_bom().trim_ascii_start().starts_with(b"{") {
        body.content_type = None;
        return body.exact_object(&[JSON]);
    }
    let query = text::decode(&body.bytes);
    Ok(SqlRequest {
        query: query.map_err(|error| HttpProblem::new(ProblemKind::InvalidBody, format!("the body {error}")))?,
        ..SqlRequest::default()
    })
}

/// An error aborts the connection, so that no client mistakes a partial result for a complete one.
fn response_body(
    context: HttpRequestContext,
    chunks: impl Stream<Item = Result<Bytes, SqlError>> + Unpin,
) -> impl Stream<Item = Result<Bytes, actix_web::Error>> {
    futures::stream::try_unfold((context, chunks), |(context, mut chunks)| async move {
        let chunk = context.until_abandoned(chunks.next()).await?;
        let chunk = chunk.transpose().map_err(HttpProblem::from)?;
        Ok(chunk.map(|chunk| (chunk, (context, chunks))))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(bytes: &'static [u8]) -> Result<String, ProblemKind> {
        let body = HttpRequestBody {
            bytes: Bytes::from_static(bytes),
            content_type: Some("application/x-www-form-urlencoded".to_owned()),
        };
        parse_request(body)
            .map(|request| request.query)
            .map_err(|problem| problem.kind)
    }

    #[actix_web::test]
    async fn only_a_complete_result_becomes_complete_csv() {
        let rows = "{\"columns\":[{\"name\":\"=a\"}],\"notices\":[],\"rows\":[\n[\"a;=1\"]\n,[-1.10]\n";
        for (end, expected) in [
            ("]}", Some("'=a\n\"a;=1\"\n-1.10\n")),
            ("", None),
            ("{\"error\":\"failed\"}\n", None),
        ] {
            let json = format!("{rows}{end}");
            let chunks = json.as_bytes().chunks(5).map(|chunk| Ok(Bytes::copy_from_slice(chunk)));
            let parts: Vec<_> = to_csv(futures::stream::iter(chunks)).collect().await;
            let parts: Result<Vec<Bytes>, _> = parts.into_iter().collect();
            let csv = parts.ok().map(|parts| String::from_utf8(parts.concat()).unwrap());
            assert_eq!(csv.as_deref(), expected);
        }
    }

    #[test]
    fn a_query_is_json_or_text() {
        for body in [
            &br#"{"query":"SELECT 1"}"#[..],
            b"\xef\xbb\xbf {\"sql\":\"SELECT 1\"}",
            b"SELECT 1",
            b"\xff\xfeS\0E\0L\0E\0C\0T\0 \x001\0",
        ] {
            assert_eq!(parse(body).as_deref(), Ok("SELECT 1"), "{body:?}");
        }
        assert_eq!(parse(br#"{"statement":"SELECT 1"}"#), Err(ProblemKind::UnknownField));
        assert_eq!(parse(b"SELECT '\xe4'"), Err(ProblemKind::InvalidBody));
    }
}
