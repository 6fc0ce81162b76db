//! Writes the node's rows to raw files, and parses each payload once (`docs/internals/adr/0132`).
//!
//! A file's columns must be known before its first row, so they are chosen from a sample. If a row has a field that the
//! sample lacked, the file ends before it, and the partition's other rows go to a second file.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use worker_protocol::admission::FieldReport;
use worker_protocol::schema::{TableSchema, FIXED_COLUMNS};
use worker_protocol::task::TaskRequest;

use crate::buffer::MessageView;
use crate::builder::BatchBuilder;
use crate::json::FieldExtractor;
use crate::node::NodeConnection;
use crate::received::{sorted_entries, visit_sorted, IndexedEntry};
use crate::writer::FileWriter;
use crate::TaskResult;

/// For each partition. Unit tests exceed it with little data.
const SAMPLE_ROWS: usize = if cfg!(test) { 64 } else { 16_384 };
/// A file has all columns of the table if its sample lacks at most this many. An empty column costs less than a split.
const UNSEEN_COLUMNS_MAX: usize = if cfg!(test) { 2 } else { 64 };

struct FileEncoder<'a> {
    node: NodeConnection<'a>,
    schema: TableSchema,
    extractor: FieldExtractor,
    committed: FieldReport,
}

/// The fields of some or all rows of a partition.
struct FieldSurvey {
    /// Indexed by slot.
    is_seen: Vec<bool>,
    is_complete: bool,
}

pub fn encode(node: NodeConnection<'_>, schema: TableSchema) -> TaskResult<()> {
    let chunks = std::iter::from_fn(|| node.next_rows().transpose()).collect::<Result<Vec<_>, _>>()?;
    let entries = sorted_entries(&chunks)?;
    let partitions: Vec<_> = entries.chunk_by(|a, b| a.partition == b.partition).collect();
    let mut encoder = FileEncoder {
        node,
        extractor: FieldExtractor::discovering(&schema),
        schema,
        committed: FieldReport::default(),
    };
    let surveys = partitions.iter().map(|entries| encoder.survey(entries, SAMPLE_ROWS));
    for (mut survey, entries) in surveys.collect::<TaskResult<Vec<_>>>()?.into_iter().zip(partitions) {
        let mut written = 0;
        while encoder.write_file(entries, &survey, &mut written)?.is_break() {
            survey = encoder.survey(entries, usize::MAX)?;
        }
    }
    encoder.commit_fields()
}

impl FileEncoder<'_> {
    /// Extracts the fields of about `rows_max` rows, from evenly spaced entries.
    fn survey(&mut self, entries: &[IndexedEntry<'_>], rows_max: usize) -> TaskResult<FieldSurvey> {
        let step = entries.iter().map(|entry| entry.rows).sum::<usize>().div_ceil(rows_max);
        let mut is_seen = Vec::new();
        for entry in entries.iter().step_by(step) {
            let _ = entry.visit(&mut |row| {
                self.extractor.extract_row(&row.into());
                for slot in self.extractor.values.iter().map(|(slot, _)| usize::from(*slot)) {
                    is_seen.resize(is_seen.len().max(slot + 1), false);
                    is_seen[slot] = true;
                }
                ControlFlow::Continue(())
            })?;
        }
        Ok(FieldSurvey {
            is_seen,
            is_complete: step == 1,
        })
    }

    /// Writes the rows after the first `written`, and counts them. Breaks before a row that needs another column.
    fn write_file(
        &mut self,
        entries: &[IndexedEntry<'_>],
        survey: &FieldSurvey,
        written: &mut usize,
    ) -> TaskResult<ControlFlow<()>> {
        self.commit_fields()?;
        let mut builder = BatchBuilder::new(&self.extractor, &self.schema, &self.projection(survey))?;
        let mut writer = FileWriter::new(self.node, entries[0].partition);
        let (admitted, mut to_skip) = (self.extractor.admitted_fields(), *written);
        let (mut properties, mut failure) = (Vec::new(), None);
        let flow = visit_sorted(entries, &mut |row| {
            if to_skip > 0 {
                to_skip -= 1;
                return ControlFlow::Continue(());
            }
            self.extractor.extract_row(&row.into());
            if self.extractor.admitted_fields() > admitted || builder.omits_a_field(&self.extractor) {
                return ControlFlow::Break(());
            }
            builder.push(&MessageView::new(row, &mut properties), &self.extractor);
            *written += 1;
            if builder.is_full() {
                failure = write_batch(&mut builder, &mut writer).err();
            }
            failure
                .as_ref()
                .map_or(ControlFlow::Continue(()), |_| ControlFlow::Break(()))
        })?;
        failure.map_or_else(|| write_batch(&mut builder, &mut writer), Err)?;
        writer.finish()?;
        Ok(flow)
    }

    fn commit_fields(&mut self) -> TaskResult<()> {
        let report = self.extractor.new_fields();
        if !report.is_empty() && report != self.committed {
            self.schema = self.node.call(&TaskRequest::AddFields(report.clone()))?;
            self.committed = report;
        }
        Ok(())
    }

    fn projection(&self, survey: &FieldSurvey) -> Vec<usize> {
        let slots = self.extractor.positions(&self.schema).into_iter().zip(&survey.is_seen);
        let mut fields: BTreeSet<_> = slots
            .filter_map(|(field, is_seen)| field.filter(|_| *is_seen))
            .collect();
        if !survey.is_complete && self.schema.columns.len() - fields.len() <= UNSEEN_COLUMNS_MAX {
            fields.extend(0..self.schema.columns.len());
        }
        let fields = fields.into_iter().map(|field| FIXED_COLUMNS.len() + field);
        (0..FIXED_COLUMNS.len()).chain(fields).collect()
    }
}

fn write_batch(builder: &mut BatchBuilder, writer: &mut FileWriter<'_>) -> TaskResult<()> {
    writer.write(&builder.finish()?)
}
