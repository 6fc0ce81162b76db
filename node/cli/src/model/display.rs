//! Prints the results of `holdfast model` as text.

use dtdl::ModelChange;
use node_api::models::{FieldMismatchCount, ModelAssignment, ModelFieldView, ModelReport, ModelView};

use crate::output;

/// The subject and verb of a sentence.
pub fn models(count: usize) -> String {
    match count {
        1 => "1 model is".to_owned(),
        _ => format!("{count} models are"),
    }
}

pub fn list(models: Vec<ModelView>) {
    let row = |it: ModelView| {
        vec![
            it.id,
            it.display_name.unwrap_or_default(),
            format!("v{}", it.dtdl_version),
            it.telemetry.to_string(),
            it.properties.to_string(),
            it.commands.to_string(),
        ]
    };
    output::table(
        &["ID", "NAME", "DTDL", "TELEMETRY", "PROPERTIES", "COMMANDS"],
        models.into_iter().map(row).collect(),
    );
}

pub fn summary(mut model: ModelView) {
    let row = |it: ModelFieldView| {
        let kind = if it.writable {
            format!("writable {}", it.kind)
        } else {
            it.kind
        };
        vec![
            it.path,
            kind,
            it.schema,
            it.unit.unwrap_or_default(),
            it.display_name.unwrap_or_default(),
        ]
    };
    let rows = model.fields.drain(..).map(row).collect();
    list(vec![model]);
    output::line("");
    output::table(&["FIELD", "KIND", "SCHEMA", "UNIT", "NAME"], rows);
}

pub fn changes(changes: Vec<ModelChange>, breaking: usize) {
    let count = changes.len();
    let row = |it: ModelChange| {
        vec![
            it.path,
            it.change.to_owned(),
            if it.breaking { "yes" } else { "no" }.to_owned(),
            it.detail,
        ]
    };
    if count > 0 {
        output::wrapped_table(
            &["FIELD", "CHANGE", "BREAKING", "DETAIL"],
            changes.into_iter().map(row).collect(),
        );
    }
    output::line(&format!("changes: {count}, breaking: {breaking}"));
}

pub fn assignment(
    ModelAssignment {
        changed,
        unchanged,
        announced,
        ..
    }: &ModelAssignment,
) {
    output::line(&match (changed + unchanged, announced) {
        (0, 0) => "no device satisfies the condition".to_owned(),
        (_, 0) => format!("devices: {changed} changed, {unchanged} unchanged"),
        _ => {
            format!("devices: {changed} changed, {unchanged} unchanged; {announced} keep the model that they announced")
        }
    });
}

pub fn report(
    ModelReport {
        coverage,
        mismatched,
        undecodable,
        fields,
        ..
    }: ModelReport,
) {
    let row = |it: FieldMismatchCount| {
        vec![
            it.field,
            it.kind,
            it.count.to_string(),
            it.devices.to_string(),
            format!("{} seq {}", it.device, it.seq),
            it.detail,
        ]
    };
    if !fields.is_empty() {
        output::wrapped_table(
            &["FIELD", "MISMATCH", "MESSAGES", "DEVICES", "EXAMPLE", "DETAIL"],
            fields.into_iter().map(row).collect(),
        );
    }
    output::advice(&match (coverage.devices, coverage.messages) {
        (0, _) => "no selected device has this model; see `holdfast model assign DTMI --where CONDITION`".to_owned(),
        (_, 0) => "its devices have no stored messages in this period".to_owned(),
        (devices, messages) => format!("{mismatched} of {messages} messages from {devices} devices contradict the model, and {undecodable} are undecodable"),
    });
}
