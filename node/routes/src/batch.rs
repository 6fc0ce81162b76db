//! Builds a batch for delivery from a page of feed records.

use std::collections::BTreeSet;
use std::sync::Arc;

use actors::expr::Expr;
use actors::feed::DecodedFeedRecord;
use actors::payload::DecoderSet;
use cluster::api::FeedPage;
use node_kafka::records::RecordOrigin;
use node_live::record::to_json;

/// Maximum batch size, unless a single record is larger.
pub const BATCH_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub struct RouteRecord {
    pub number: u64,
    pub record: DecodedFeedRecord,
    pub kind: &'static str,
    /// The record as JSON. Always set for changes; for telemetry only if JSON is needed.
    pub text: Option<Arc<str>>,
}

#[derive(Debug)]
pub struct RouteBatch {
    pub source: RecordOrigin,
    /// The records in feed order. Empty only if none was selected.
    pub items: Vec<RouteRecord>,
    /// The offset at which to continue after this batch.
    pub next: u64,
    /// Offsets that the destination has acknowledged, including in earlier attempts.
    pub acknowledged: BTreeSet<u64>,
    /// Number of records before `next` that were omitted because they are corrupt.
    pub corrupt: u64,
    /// Records before `next` that are left out because the condition could not be evaluated.
    pub unevaluated: u64,
}

/// Selects the records of a batch and their format.
#[derive(Clone)]
pub struct RecordSelection<'a> {
    pub source: RecordOrigin,
    pub condition: Option<&'a Expr>,
    pub as_json: bool,
    pub decoders: DecoderSet,
}

/// Keeps a retried batch identical, or makes it smaller.
#[derive(Clone, Copy, Debug)]
pub struct RouteBatchLimits {
    /// The highest offset allowed in the batch.
    pub last: u64,
    pub count: usize,
}

impl Default for RouteBatchLimits {
    fn default() -> Self {
        Self {
            last: u64::MAX,
            count: usize::MAX,
        }
    }
}

impl RouteBatch {
    /// Omits the records that the destination has already `acknowledged`.
    pub fn build(
        page: &FeedPage,
        selection: RecordSelection<'_>,
        limits: RouteBatchLimits,
        acknowledged: BTreeSet<u64>,
    ) -> Self {
        let (mut items, mut bytes, mut next) = (Vec::new(), 0, page.next());
        let RecordSelection { source, condition, .. } = selection;
        let (mut corrupt, mut unevaluated) = (0, 0);
        for (number, stored) in page.records() {
            if number > limits.last {
                next = number;
                break;
            }
            let record = match DecodedFeedRecord::decode(source.topic, stored) {
                Ok(record) => record,
                // The record was erased.
                Err(_) if stored.is_empty() => continue,
                Err(error) => {
                    tracing::error!(shard = %source.shard, number, %error, "failed to decode a feed record");
                    corrupt += 1;
                    continue;
                }
            };
            let needs_json = selection.as_json || condition.is_some() || matches!(record, DecodedFeedRecord::Change(_));
            let json = needs_json.then(|| to_json(source.shard, source.tenant, &record, &selection.decoders));
            let is_selected = condition.is_none_or(|condition| {
                let json = json.as_ref().and_then(|(_, text)| serde_json::from_str(text).ok());
                let result = condition.evaluate_event(&json.unwrap_or_default());
                unevaluated += u64::from(result.is_none());
                result == Some(true)
            });
            if !is_selected || acknowledged.contains(&number) {
                continue;
            }
            let (kind, text) = json.map_or(("telemetry", None), |(kind, text)| (kind, Some(text)));
            bytes += text.as_ref().map_or(0, |text| text.len()).max(stored.len());
            if !items.is_empty() && (bytes > BATCH_BYTES_MAX || items.len() >= limits.count) {
                next = number;
                break;
            }
            items.push(RouteRecord {
                number,
                record,
                kind,
                text,
            });
        }
        Self {
            source,
            items,
            next,
            acknowledged,
            corrupt,
            unevaluated,
        }
    }

    /// One record, sent outside the order of the feed.
    pub fn single(source: RecordOrigin, item: RouteRecord) -> Self {
        Self {
            source,
            next: item.number + 1,
            items: vec![item],
            acknowledged: BTreeSet::new(),
            corrupt: 0,
            unevaluated: 0,
        }
    }

    /// The records that the destination has not acknowledged yet.
    pub fn pending(&self) -> impl Iterator<Item = &RouteRecord> {
        self.items
            .iter()
            .filter(|item| !self.acknowledged.contains(&item.number))
    }
}

#[cfg(test)]
pub mod testing {
    use actors::device::TelemetryMessage;
    use actors::feed::{FeedTopic, TelemetryRecord};
    use actors::id::{DeviceId, ShardId, TenantId};
    use actors::time::Timestamp;
    use actors::wire::codec;
    use cluster::api::FeedRun;

    use super::*;

    pub const SOURCE: RecordOrigin = RecordOrigin {
        tenant: TenantId::DEFAULT,
        topic: FeedTopic::Telemetry,
        shard: ShardId(3),
    };

    /// A page that starts at offset 70, with one record per device and body.
    pub fn page(sent: &[(&str, &str)]) -> FeedPage {
        let mut records = Vec::new();
        for (seq, (device, body)) in (1..).zip(sent) {
            let sent = TelemetryRecord {
                device: DeviceId::parse(device).expect("an id"),
                seq,
                at: Timestamp(1_000 + seq),
                term: 1,
                index: seq,
                will: false,
                telemetry: TelemetryMessage {
                    body: body.as_bytes().to_vec(),
                    properties: vec![("room".into(), "4".into())],
                    ..TelemetryMessage::default()
                },
            };
            actors::feed::append(&mut records, |out| codec::encode_into(out, &sent));
        }
        FeedPage {
            from: 70,
            runs: vec![FeedRun { first: 70, records }],
            ..FeedPage::default()
        }
    }

    pub fn batch(sent: &[(&str, &str)]) -> RouteBatch {
        let selection = RecordSelection {
            decoders: DecoderSet::default(),
            source: SOURCE,
            condition: None,
            as_json: true,
        };
        RouteBatch::build(&page(sent), selection, RouteBatchLimits::default(), BTreeSet::new())
    }
}

#[cfg(test)]
mod tests {
    use actors::expr::ExprDialect;

    use super::testing::{page, SOURCE};
    use super::*;

    /// Returns the offsets in the batch and the next offset.
    fn build(condition: &str, limits: RouteBatchLimits, acknowledged: &[u64]) -> (Vec<u64>, u64) {
        let condition = Expr::parse(condition, ExprDialect::Event).expect("a condition");
        let selection = RecordSelection {
            decoders: DecoderSet::default(),
            source: SOURCE,
            condition: Some(&condition),
            as_json: false,
        };
        let page = page(&[("a", "1"), ("b", "5"), ("a", "7"), ("c", "9"), ("a", "2")]);
        let batch = RouteBatch::build(&page, selection, limits, acknowledged.iter().copied().collect());
        (batch.items.iter().map(|item| item.number).collect(), batch.next)
    }

    #[test]
    fn batch_contains_selected_records_and_next_offset() {
        let all = RouteBatchLimits::default();
        assert_eq!(build("body > 4", all, &[]), (vec![71, 72, 73], 75));
        assert_eq!(
            build("device = 'a' AND properties.room = '4'", all, &[72]),
            (vec![70, 74], 75)
        );
        assert_eq!(build("body > 9", all, &[]), (vec![], 75));
        let count = RouteBatchLimits { count: 2, ..all };
        assert_eq!(build("body > 4", count, &[]), (vec![71, 72], 73));
        assert_eq!(build("body > 4", count, &[71]), (vec![72, 73], 75));
        assert_eq!(
            build("body > 0", RouteBatchLimits { last: 71, ..all }, &[]),
            (vec![70, 71], 72)
        );
    }

    #[test]
    fn a_wrong_type_is_counted_and_a_missing_value_is_not() {
        let condition = Expr::parse("body.t > 80", ExprDialect::Event).expect("a condition");
        let selection = RecordSelection {
            decoders: DecoderSet::default(),
            source: SOURCE,
            condition: Some(&condition),
            as_json: false,
        };
        let bodies = [
            r#"{"t":"95"}"#,
            r#"{"p":1}"#,
            r#"{"t":20}"#,
            r#"{"t":95}"#,
            r#"{"t":"hot"}"#,
        ];
        let page = page(&bodies.map(|body| ("a", body)));
        for (last, unevaluated) in [(73, 1), (74, 2)] {
            let limits = RouteBatchLimits {
                last,
                count: usize::MAX,
            };
            let batch = RouteBatch::build(&page, selection.clone(), limits, BTreeSet::new());
            assert_eq!((batch.items.len(), batch.unevaluated), (1, unevaluated));
        }
    }

    #[test]
    fn batch_is_size_limited_but_not_empty() {
        let long = "x".repeat(BATCH_BYTES_MAX * 2 / 3);
        let selection = RecordSelection {
            decoders: DecoderSet::default(),
            source: SOURCE,
            condition: None,
            as_json: true,
        };
        let page = page(&[("a", &long), ("b", &long)]);
        let batch = RouteBatch::build(&page, selection, RouteBatchLimits::default(), BTreeSet::new());
        assert_eq!((batch.items.len(), batch.next), (1, 71));
    }
}
