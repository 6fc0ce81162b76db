//! Prints the results of `holdfast model` as text.

use dtdl::ModelChange;
use node_api::models::{
    FieldMismatchCount, ModelAssignment, ModelEnforcement, ModelFieldView, ModelReport, ModelView,
    StandingAssignmentView,
};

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
            it.enforcement.name().to_owned(),
        ]
    };
    output::table(
        &[
            "ID",
            "NAME",
            "DTDL",
            "TELEMETRY",
            "PROPERTIES",
            "COMMANDS",
            "ENFORCEMENT",
        ],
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

pub fn effect(enforcement: ModelEnforcement) -> &'static str {
    match enforcement {
        ModelEnforcement::Enforce => "writes that contradict the model are rejected",
        ModelEnforcement::Report => "writes that contradict the model are accepted and reported",
    }
}

pub fn assignment(result: &ModelAssignment, is_removal: bool, is_standing: bool) {
    let (changed, unchanged, kept) = (result.changed, result.unchanged, result.announced);
    let reason = match (is_removal, is_standing) {
        (true, _) => "the model, because they announced it or a standing assignment selects them",
        (false, true) => "a model that they announced, or that an explicit or newer assignment gave them",
        (false, false) => "the model that they announced",
    };
    // The cluster applies a standing assignment at the same time, and reaches some devices first.
    let counts = if is_standing && !is_removal {
        format!("{} have the model", changed + unchanged)
    } else {
        format!("{changed} changed, {unchanged} unchanged")
    };
    output::line(&match (changed + unchanged, kept) {
        (0, 0) => "no device satisfies the condition".to_owned(),
        (_, 0) => format!("devices: {counts}"),
        _ => format!("devices: {counts}; {kept} keep {reason}"),
    });
    match (is_removal, is_standing) {
        (true, _) => {}
        (false, true) => output::line("devices that satisfy the condition later get the model too"),
        (false, false) => output::line("to include devices that satisfy the condition later, add --standing"),
    }
}

pub fn assignments(all: Vec<StandingAssignmentView>) {
    let row = |it: StandingAssignmentView| vec![it.id, it.model, it.condition, it.updated_at];
    output::table(
        &["ID", "MODEL", "WHERE", "ASSIGNED"],
        all.into_iter().map(row).collect(),
    );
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
