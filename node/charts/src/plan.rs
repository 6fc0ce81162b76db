//! Decides where each path is read: in messages, or in rollups if those outlived the messages or are much smaller.

use std::collections::BTreeSet;
use std::ops::Range;

use node_api::charts::ChartTime;
use node_archive::RangeCoverage;

use crate::buckets::ChartBuckets;
use crate::query::ChartQuery;
use crate::scan::{ChartSource, Scan, ScanPiece, ScanRow, StoredPath};
use crate::ChartError;

/// Below this many archived values in the range, reading the messages is fast anyway.
const FEW_VALUES: u64 = 2_000_000;
/// About how many values of messages are read in the time of one rollup row.
const ROLLUP_ROW_COST: u64 = 35;
/// Beyond this many values, a chart takes rollups even if their buckets do not fit its own.
const TOO_MANY_VALUES: u64 = 2_000_000_000;

pub struct ReadPlan {
    times: Range<i64>,
    /// The whole buckets of a rollup that can replace messages.
    pub rollup: Option<ScanPiece>,
    /// Whether the rollup is faster, and so used for every path that it has completely.
    is_faster: bool,
    /// The paths that are read from the rollup.
    pub rolled: BTreeSet<StoredPath>,
}

impl ReadPlan {
    pub fn new(query: &ChartQuery, buckets: &ChartBuckets, coverage: Option<&RangeCoverage>) -> Self {
        let times = query.times();
        let coverage = coverage.filter(|_| query.time == ChartTime::Device);
        let chosen = coverage.and_then(|coverage| {
            let is_aligned = |width: &i64| !query.has_points() || buckets.is_aligned_to(*width);
            let widths = Vec::from_iter(coverage.complete_rollups.keys().map(|width| *width as i64));
            // The edges of the range are read from messages, which may have expired.
            let is_short = |width: &i64| *width <= buckets.step_ms;
            let aligned = widths.iter().copied().rfind(|it| is_aligned(it) && is_short(it));
            let width = aligned.or(widths.first().copied())?;
            let is_smaller = coverage.complete_rollups[&(width as u64)] * ROLLUP_ROW_COST < coverage.message_values;
            let values_min = if aligned.is_some() { FEW_VALUES } else { TOO_MANY_VALUES };
            let is_faster = is_smaller && coverage.message_values > values_min && !coverage.has_mixed_rollups;
            let ceil = |time: i64| (time + width - 1).div_euclid(width) * width;
            let last = if query.range.ends_now {
                ceil(times.end)
            } else {
                times.end / width * width
            };
            let end = if is_faster {
                last
            } else {
                last.min(ceil(coverage.expired_until_ms?))
            };
            let piece = ScanPiece {
                rollup_ms: Some(width),
                times: ceil(times.start)..end,
            };
            Some((piece, is_faster)).filter(|(piece, _)| !piece.times.is_empty())
        });
        Self {
            times,
            is_faster: chosen.as_ref().is_some_and(|(_, is_faster)| *is_faster),
            rollup: chosen.map(|(piece, _)| piece),
            rolled: BTreeSet::new(),
        }
    }

    /// Like [`Self::read`], but first finds out for which paths the rollup has more values than the messages.
    pub async fn choose_and_read(
        &mut self,
        source: &ChartSource<'_>,
        scan: Scan<'_>,
        counts: impl Fn(&ScanRow) -> bool,
    ) -> Result<Vec<ScanRow>, ChartError> {
        let all = Vec::from_iter(0..scan.paths.len());
        let is_rolled = |position: &usize| self.is_faster && source.is_rolled_up(&scan.paths[*position]);
        let (certain, uncertain): (Vec<_>, Vec<_>) = all.iter().copied().partition(is_rolled);
        let has_expired = source.coverage().is_some_and(|it| it.expired_until_ms.is_some());
        let candidates = if has_expired && self.rollup.is_some() {
            &all
        } else {
            &certain
        };
        let mut rows = read_pieces(source, scan, &uncertain, &self.pieces(false)).await?;
        let mut rolled_rows = read_pieces(source, scan, candidates, &self.pieces(true)).await?;
        let [plain, rolled] = [&rows, &rolled_rows].map(|rows| {
            let mut totals = vec![0; all.len()];
            for (position, stats) in rows.iter().filter(|row| counts(row)).flat_map(|row| &row.values) {
                totals[*position] += stats.count;
            }
            totals
        });
        let is_rolled = |position: usize| certain.contains(&position) || rolled[position] > plain[position];
        let paths = all.iter().filter(|position| is_rolled(**position));
        self.rolled = paths.map(|position| scan.paths[*position].clone()).collect();
        for (rows, keeps_rolled) in [(&mut rows, false), (&mut rolled_rows, true)] {
            for row in rows {
                row.values.retain(|(position, _)| is_rolled(*position) == keeps_rolled);
            }
        }
        rows.append(&mut rolled_rows);
        Ok(rows)
    }

    pub async fn read(&self, source: &ChartSource<'_>, scan: Scan<'_>) -> Result<Vec<ScanRow>, ChartError> {
        let (rolled, plain): (Vec<_>, Vec<_>) =
            (0..scan.paths.len()).partition(|it| self.rolled.contains(&scan.paths[*it]));
        let mut rows = read_pieces(source, scan, &plain, &self.pieces(false)).await?;
        rows.append(&mut read_pieces(source, scan, &rolled, &self.pieces(true)).await?);
        Ok(rows)
    }

    /// Oldest first.
    fn pieces(&self, is_rolled: bool) -> Vec<ScanPiece> {
        let messages = |times| ScanPiece { rollup_ms: None, times };
        let pieces = match self.rollup.clone().filter(|_| is_rolled) {
            Some(rollup) => {
                let (head, tail) = (self.times.start..rollup.times.start, rollup.times.end..self.times.end);
                vec![messages(head), rollup, messages(tail)]
            }
            None => vec![messages(self.times.clone())],
        };
        pieces.into_iter().filter(|piece| !piece.times.is_empty()).collect()
    }
}

/// Scans only the paths at `positions`.
async fn read_pieces(
    source: &ChartSource<'_>,
    scan: Scan<'_>,
    positions: &[usize],
    pieces: &[ScanPiece],
) -> Result<Vec<ScanRow>, ChartError> {
    let paths = Vec::from_iter(positions.iter().map(|position| scan.paths[*position].clone()));
    let mut rows = Vec::new();
    for piece in pieces.iter().filter(|_| !paths.is_empty()) {
        rows.append(&mut source.scan(Scan { paths: &paths, ..scan }, piece).await?);
    }
    for (position, _) in rows.iter_mut().flat_map(|row| &mut row.values) {
        *position = positions[*position];
    }
    Ok(rows)
}
