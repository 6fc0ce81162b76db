//! Finds the newest audit records that match a search. The API returns pages oldest first, so the time range is
//! bisected until its later half fits on one page. This avoids reading most older records.

use actors::wire::duration;
use clap::ValueEnum as _;
use node_api::audit::{AuditListParams, RecordView};
use node_api::client::ApiClient;
use node_base::clock::now;
use node_base::rfc3339;
use serde_json::Value;

use super::AuditListArgs;
use crate::failure::{CliError, Exit};
use actors::time::Timestamp;

/// A half-open time range in milliseconds; `to` is `None` if unbounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SearchRange {
    from: u64,
    to: Option<u64>,
}

impl SearchRange {
    /// Splits the range into an earlier and a later half, if possible. `now` is used as the end of an unbounded range.
    fn halves(self, now: u64) -> Option<(Self, Self)> {
        let end = self.to.unwrap_or(now.max(self.from));
        let middle = self.from + (end - self.from) / 2;
        (middle > self.from).then_some((
            Self {
                from: self.from,
                to: Some(middle),
            },
            Self {
                from: middle,
                to: self.to,
            },
        ))
    }
}

/// A record, and its JSON as the node sent it.
type RecordWithJson = (RecordView, Value);

struct AuditSearchPage {
    items: Vec<RecordWithJson>,
    next: Option<String>,
}

/// Returns at most `args.last` records, oldest first, and one more if there are earlier ones.
pub async fn records(client: &ApiClient, args: &AuditListArgs) -> Result<Vec<RecordWithJson>, CliError> {
    let ago = duration::parse(&args.since).map_err(|reason| {
        CliError::new(Exit::Usage, format!("--since {} is not a valid duration", args.since))
            .because(reason)
            .advise("example: --since 7d")
    })?;
    let ago = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
    let now = now().0;
    let last = args.last as usize + 1;
    // Collected newest first and reversed at the end.
    let mut found: Vec<RecordWithJson> = Vec::new();
    let mut spans = vec![SearchRange {
        from: now.saturating_sub(ago),
        to: None,
    }];
    while let Some(span) = spans.pop().filter(|_| found.len() < last) {
        let mut page = page(client, args, span, None).await?;
        if page.next.is_some() {
            if let Some((earlier, later)) = span.halves(now) {
                spans.extend([earlier, later]);
                continue;
            }
        }
        // A range that cannot be split further is read in full.
        let mut items = std::mem::take(&mut page.items);
        while let Some(cursor) = page.next.take() {
            page = self::page(client, args, span, Some(cursor)).await?;
            items.append(&mut page.items);
            items.drain(..items.len().saturating_sub(last));
        }
        found.extend(items.into_iter().rev());
    }
    found.truncate(last);
    found.reverse();
    Ok(found)
}

async fn page(
    client: &ApiClient,
    args: &AuditListArgs,
    span: SearchRange,
    cursor: Option<String>,
) -> Result<AuditSearchPage, CliError> {
    let kind = args.kind.and_then(|kind| kind.to_possible_value());
    let time = |millis| rfc3339::text(Timestamp(millis));
    let params = AuditListParams {
        since: Some(time(span.from)),
        until: span.to.map(time),
        who: args.who.clone(),
        what: args.what.clone(),
        device: args.device.clone(),
        object: args.object.clone(),
        kind: kind.map(|kind| kind.get_name().to_owned()),
        limit: Some((args.last + 1).clamp(100, 1000).to_string()),
        cursor,
        timeout_ms: None,
        order: None,
    };
    let response = client.search_audit_log(&params).await?;
    let raw_items = response.raw_items().to_vec();
    Ok(AuditSearchPage {
        items: response.body.items.into_iter().zip(raw_items).collect(),
        next: response.body.next,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bisection_covers_range_and_terminates() {
        let span = |from, to| SearchRange { from, to };
        let halves = span(0, None).halves(10);
        assert_eq!(halves, Some((span(0, Some(5)), span(5, None))));
        assert_eq!(span(5, Some(7)).halves(10), Some((span(5, Some(6)), span(6, Some(7)))));
        assert_eq!(span(5, Some(6)).halves(10), None);
        // Node clocks may be ahead of the local clock.
        assert_eq!(span(10, None).halves(10), None);
        assert_eq!(span(12, None).halves(10), None);
    }
}
