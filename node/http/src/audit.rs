//! Audit log endpoints: search the records of changes and denied requests, and read the hash chains that prove the log
//! is complete.

use actix_web::{web, HttpResponse};
use actors::id::{NodeId, TenantId};
use actors::wire::codec;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use base64::Engine as _;
use cluster::audit::{
    AuditChainHead, AuditCursor, AuditHash, AuditOrder, AuditReadRequest, AuditReadResponse, AuditRecord,
    AuditRecordKind as RecordKind, AuditSearch, ChainId, CLUSTER,
};
use cluster::catalog::token::hex;
use node_api::audit::{
    AuditList, AuditListParams, ChainItem, ChainList, ChainPage, ChainParams, ChainView, ChainsParams, RecordView,
};
use node_base::clock::now;
use node_base::rfc3339;
use serde_json::value::RawValue;

use super::context::{params, HttpRequestContext};
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::respond::{bad_param, limit, number};
use super::time_range::parse_time;

const LIMIT: u32 = 100;
/// Upper limit on the length of a cursor, with headroom.
const CURSOR_BYTES_MAX: usize = 128;

#[utoipa::path(get, path = "/api/v1/audit", tag = "audit", operation_id = "listAudit", params(AuditListParams),
    responses((status = 200, description = "Records of all chains, ordered by time", body = AuditList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let params: AuditListParams = params(&context.request)?;
    let search = search(&context, &params)?;
    let order = match params.order.as_deref() {
        None | Some("asc") => AuditOrder::OldestFirst,
        Some("desc") => crate::security::require_level(&context.app).map(|()| AuditOrder::NewestFirst)?,
        Some(other) => return Err(bad_param("order", other, "asc or desc")),
    };
    context.reserve_page().await?;
    let call = context.app.backend.audit_search(search, order, context.remaining());
    let found = context.finish(call, AccessKind::Read).await?;
    let items = found.records.into_iter();
    Ok(HttpResponse::Ok().json(AuditList {
        items: items.map(|(chain, record, hash)| view(chain, record, &hash)).collect(),
        next: found.next.map(|position| write_cursor(&position)),
    }))
}

fn search(context: &HttpRequestContext, params: &AuditListParams) -> Result<AuditSearch, HttpProblem> {
    let time =
        |name: &str, text: &Option<String>| text.as_deref().map(|text| parse_time(name, text, now())).transpose();
    let kind = params
        .kind
        .as_deref()
        .map(|text| RecordKind::parse(text).ok_or_else(|| bad_param("kind", text, "changed, read or refused")));
    let after = params.cursor.as_deref().map(|text| {
        read_cursor(text).ok_or_else(|| {
            HttpProblem::new(
                ProblemKind::BadCursor,
                "invalid cursor; use the `next` value of the previous page",
            )
        })
    });
    let object = match &params.device {
        Some(id) => format!("device {}", context.device(id)?.device),
        None => params.object.clone().unwrap_or_default(),
    };
    Ok(AuditSearch {
        tenants: tenants(context),
        since: time("since", &params.since)?,
        until: time("until", &params.until)?,
        kind: kind.transpose()?,
        who: params.who.clone().unwrap_or_default(),
        what: params.what.clone().unwrap_or_default(),
        object,
        after: after.transpose()?,
        limit: limit(params.limit.as_deref(), LIMIT)?,
    })
}

/// Returns the tenants whose chains are visible: the selected tenant or, for a cluster token that selects none, all
/// tenants and the cluster itself.
fn tenants(context: &HttpRequestContext) -> Vec<TenantId> {
    match context.principal.selected_tenant {
        Some(tenant) => vec![tenant],
        None => {
            let tenants = context.app.backend.tenants();
            let known = tenants.borrow().all().map(|tenant| tenant.id).collect::<Vec<_>>();
            [vec![CLUSTER], known].concat()
        }
    }
}

#[utoipa::path(get, path = "/api/v1/audit/chains", tag = "audit", operation_id = "listAuditChains", params(ChainsParams),
    responses((status = 200, description = "The first and last position of each chain. Save them to verify later that no records were removed", body = ChainList)))]
pub async fn chains(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let params: ChainsParams = params(&context.request)?;
    let node = node(params.node.as_deref())?;
    let mut tenants = tenants(&context);
    // The chains of a temporary tenant are deleted with it, which a verification would report as tampering.
    tenants.retain(|tenant| !tenant.is_temporary() || context.principal.selected_tenant.is_some());
    let call = context.app.backend.audit_heads(tenants, node, context.remaining());
    let heads = context.finish(call, AccessKind::Read).await?;
    let chains = heads.iter().map(|(chain, head)| head_view(*chain, head)).collect();
    Ok(HttpResponse::Ok().json(ChainList { chains }))
}

#[utoipa::path(get, path = "/api/v1/audit/chains/{chain}", tag = "audit", operation_id = "getAuditChain",
    params(("chain" = String, Path, description = "The chain's name, from the list of chains"), ChainParams),
    responses((status = 200, description = "The chain's records in their hashed form, each with the previous hash", body = ChainPage),
        (status = 404, description = "The chain does not exist or belongs to another tenant")))]
pub async fn chain(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let params: ChainParams = params(&context.request)?;
    let missing = || {
        HttpProblem::new(
            ProblemKind::NotFound,
            format!("there is no chain {name}; see /api/v1/audit/chains"),
        )
    };
    let chain: ChainId = name.parse().map_err(|_| missing())?;
    let shards = context.app.shard_count().await;
    let exists = chain.shard == actors::id::ShardId::CATALOG || usize::from(chain.shard.0) < shards;
    if !exists || !tenants(&context).contains(&chain.tenant) {
        return Err(missing());
    }
    let request = AuditReadRequest::Page {
        chain,
        after: number("after", params.after.as_deref())?.unwrap_or(0),
        limit: limit(params.limit.as_deref(), LIMIT)?,
    };
    context.reserve_page().await?;
    let call = context
        .app
        .backend
        .audit(request, node(params.node.as_deref())?, context.remaining());
    let AuditReadResponse::Page(page) = context.finish(call, AccessKind::Read).await? else {
        return Err(HttpProblem::new(
            ProblemKind::Internal,
            "the audit log returned an unexpected response; report this as a bug",
        ));
    };
    let mut before = page.before;
    let items = page.records.into_iter().map(|(record, hash)| {
        let previous = std::mem::replace(&mut before, hash);
        ChainItem {
            chain: chain.to_string(),
            seq: record.seq,
            at_ms: record.at.0,
            kind: record.kind.name().to_owned(),
            who: record.who,
            name: record.name,
            from: record.from,
            node: record.node,
            what: record.what,
            object: record.object,
            before: record.before,
            after: record.after,
            count: record.count,
            since_ms: record.since.0,
            until_ms: record.until.0,
            previous: hex(&previous),
            hash: hex(&hash),
        }
    });
    Ok(HttpResponse::Ok().json(ChainPage {
        items: items.collect(),
        head: head_view(chain, &page.head),
    }))
}

fn head_view(chain: ChainId, head: &AuditChainHead) -> ChainView {
    ChainView {
        chain: chain.to_string(),
        first: head.first,
        anchor: hex(&head.anchor),
        last: head.last,
        hash: hex(&head.hash),
    }
}

fn view(chain: ChainId, record: AuditRecord, hash: &AuditHash) -> RecordView {
    let value = |text: String| RawValue::from_string(text).ok();
    RecordView {
        chain: chain.to_string(),
        seq: record.seq,
        at: rfc3339::text(record.at),
        kind: record.kind.name().to_owned(),
        who: record.who,
        name: record.name,
        from: record.from,
        node: record.node,
        what: record.what,
        object: record.object,
        before: value(record.before),
        after: value(record.after),
        count: record.count,
        since: rfc3339::text(record.since),
        until: rfc3339::text(record.until),
        hash: hex(hash),
    }
}

fn node(text: Option<&str>) -> Result<Option<NodeId>, HttpProblem> {
    number("node", text)
}

fn write_cursor(position: &AuditCursor) -> String {
    URL_SAFE_NO_PAD.encode(codec::seal(position))
}

fn read_cursor(text: &str) -> Option<AuditCursor> {
    if text.len() > CURSOR_BYTES_MAX {
        return None;
    }
    codec::open(&URL_SAFE_NO_PAD.decode(text).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use actors::time::Timestamp;

    #[test]
    fn cursor_round_trips_and_invalid_cursors_fail() {
        let position = AuditCursor {
            at: Timestamp(u64::MAX),
            chain: "4294967295-65534".parse().unwrap(),
            seq: u64::MAX,
        };
        let text = write_cursor(&position);
        assert!(text.len() <= CURSOR_BYTES_MAX);
        assert_eq!(read_cursor(&text), Some(position));
        for bad in ["", "x", &text[1..], &"a".repeat(200)] {
            assert_eq!(read_cursor(bad), None);
        }
    }
}
