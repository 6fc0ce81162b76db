//! `holdfast model …`: manages device models in DTDL.

mod display;
pub mod files;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use cluster::catalog::DefinitionKind;
use dtdl::DeviceModel;
use node_api::models::{ModelAssignment, ModelAssignmentBody, ModelEnforcement, ModelSettingsBody};
use serde_json::json;

use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::sample::{warn_if_incomplete, SampleArgs};
use crate::value_parsers;
use files::ModelFiles;

#[derive(Args, Clone, Debug)]
pub struct ModelIdArgs {
    /// Model id, such as 'dtmi:acme:Pump;1'. Quote it, because a shell ends the command at the semicolon
    #[arg(value_name = "DTMI", value_parser = value_parsers::trimmed)]
    id: String,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Args, Clone, Debug)]
pub struct ModelFileArgs {
    /// DTDL files or directories; - reads standard input
    #[arg(value_name = "PATH", required = true, value_parser = value_parsers::path())]
    paths: Vec<PathBuf>,
    /// Reject unknown language extensions instead of warning
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Subcommand, Clone, Debug)]
pub enum ModelCommand {
    /// Validate and upload models
    #[command(after_help = "Example:\n  holdfast model put models/")]
    Put {
        #[command(flatten)]
        files: ModelFileArgs,
        /// Reject or only report writes that contradict the models [default: drafts report, others are enforced]
        #[arg(long, value_name = "MODE", value_parser = enforcement_parser())]
        enforcement: Option<ModelEnforcement>,
    },
    /// Set whether a model rejects or only reports contradicting writes
    #[command(after_help = "Example:\n  holdfast model set 'dtmi:acme:Pump;1' --enforcement enforce")]
    Set {
        #[command(flatten)]
        one: ModelIdArgs,
        /// Reject or only report writes that contradict the model
        #[arg(long, value_name = "MODE", value_parser = enforcement_parser())]
        enforcement: ModelEnforcement,
    },
    /// List models
    #[command(after_help = "Example:\n  holdfast model list")]
    List(ClusterTarget),
    /// Show a model's telemetry, properties and commands
    #[command(after_help = "Example:\n  holdfast model show 'dtmi:acme:Pump;1'")]
    Show {
        #[command(flatten)]
        one: ModelIdArgs,
        /// Print a summary, the uploaded document, or a JSON Schema
        #[arg(long, default_value = "summary", value_parser = ["summary", "dtdl", "json-schema"])]
        format: String,
    },
    /// Validate models without uploading them
    #[command(after_help = "Example:\n  holdfast model check pump.json")]
    Check(ModelFileArgs),
    /// Compare two models, and mark breaking changes
    #[command(after_help = "Example:\n  holdfast model diff 'dtmi:acme:Pump;1' pump-2.json")]
    Diff {
        /// The earlier model: an id or a file
        #[arg(value_name = "OLD", value_parser = value_parsers::path())]
        old: PathBuf,
        /// The later model: an id or a file
        #[arg(value_name = "NEW", value_parser = value_parsers::path())]
        new: PathBuf,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Draft a model from stored telemetry
    #[command(
        after_help = "Example:\n  holdfast model infer --where \"tags.kind = 'pump'\" --from -1d --id 'dtmi:acme:Pump;1'"
    )]
    Infer {
        /// Id of the draft
        #[arg(long, value_name = "DTMI", default_value = "dtmi:example:Device;1", value_parser = value_parsers::trimmed)]
        id: String,
        #[command(flatten)]
        sample: SampleArgs,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Assign a model to devices that announce none
    #[command(after_help = "Example:\n  holdfast model assign 'dtmi:acme:Pump;1' --where \"tags.kind = 'pump'\"")]
    Assign {
        #[command(flatten)]
        one: ModelIdArgs,
        /// Condition that selects the devices; `true` selects all
        #[arg(long = "where", value_name = "CONDITION")]
        condition: String,
        /// Remove the assignment instead
        #[arg(long)]
        remove: bool,
        /// Also cover devices that satisfy the condition later
        #[arg(long)]
        standing: bool,
    },
    /// List or delete standing assignments
    #[command(after_help = "Example:\n  holdfast model assignments")]
    Assignments {
        /// Delete the assignment with this id; its devices lose the model
        #[arg(long, value_name = "ID", value_parser = value_parsers::trimmed)]
        delete: Option<String>,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Count missing, unknown and mistyped fields in stored telemetry
    #[command(after_help = "Example:\n  holdfast model report 'dtmi:acme:Pump;1' --from -1h")]
    Report {
        #[command(flatten)]
        one: ModelIdArgs,
        #[command(flatten)]
        sample: SampleArgs,
    },
    /// Delete a model
    #[command(after_help = "Example:\n  holdfast model delete 'dtmi:acme:Pump;1'")]
    Delete(ModelIdArgs),
}

fn enforcement_parser() -> impl TypedValueParser<Value = ModelEnforcement> {
    PossibleValuesParser::new(["enforce", "report"]).map(|name| match name.as_str() {
        "report" => ModelEnforcement::Report,
        _ => ModelEnforcement::Enforce,
    })
}

pub async fn run(command: ModelCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        ModelCommand::Put { files, enforcement } => put(&files, enforcement, output).await?,
        ModelCommand::Set { one, enforcement } => {
            let body = ModelSettingsBody { enforcement };
            let response = client(&one.target)?.put_model_settings(&one.id, &body).await?;
            output.print_line(&response.raw, &format!("{}: {}", one.id, display::effect(enforcement)));
        }
        ModelCommand::Assignments { delete: None, target } => {
            let response = client(&target)?.list_model_assignments().await?;
            output.print(&response.raw, || display::assignments(response.body.items));
        }
        ModelCommand::Assignments {
            delete: Some(id),
            target,
        } => {
            client(&target)?.delete_model_assignment(&id).await?;
            let line = format!("assignment {id} is deleted; its devices lose the model in the background");
            output.print_line(&json!({ "deleted": id }), &line);
        }
        ModelCommand::Check(args) => {
            let models = ModelFiles::read(&args.paths)?.check(&args.target, args.strict).await?;
            let ids: Vec<_> = models.iter().map(|model| &model.id).collect();
            output.print(&json!({ "valid": ids }), || {
                output::line(&format!("{} valid", display::models(ids.len())))
            });
        }
        ModelCommand::List(target) => {
            let response = client(&target)?.list_models().await?;
            output.print(&response.raw, || display::list(response.body.items));
        }
        ModelCommand::Show { one, format } => {
            let response = client(&one.target)?.model(&one.id, &format).await?;
            match (output, format.as_str()) {
                (OutputMode::Table, "summary") => display::summary(response.parse()?.body),
                _ => output::json(&response.raw),
            }
        }
        ModelCommand::Diff { old, new, target } => {
            let changes = dtdl::diff(&*load(&old, &target).await?, &*load(&new, &target).await?);
            let breaking = changes.iter().filter(|change| change.breaking).count();
            output.print(&json!({ "changes": changes, "breaking": breaking }), || {
                display::changes(changes, breaking)
            });
        }
        ModelCommand::Infer { id, sample, target } => {
            let draft = client(&target)?.infer_model(&id, sample.into()).await?.body;
            output::line(&format!("{:#}", draft.model));
            draft
                .warnings
                .iter()
                .for_each(|warning| output::warn(&format!("warning: {warning}")));
            warn_if_incomplete(&draft.coverage);
        }
        ModelCommand::Assign {
            one,
            condition,
            remove,
            standing,
        } => {
            let total = assign(
                &one,
                ModelAssignmentBody {
                    condition,
                    remove,
                    standing,
                    cursor: None,
                },
            )
            .await?;
            output.print(&json!(total), || display::assignment(&total, remove, standing));
            total.warnings.iter().for_each(|warning| output::warning(warning));
        }
        ModelCommand::Report { one, sample } => {
            let response = client(&one.target)?.model_report(&one.id, sample.into()).await?;
            warn_if_incomplete(&response.body.coverage);
            output.print(&response.raw, || display::report(response.body));
        }
        ModelCommand::Delete(one) => {
            client(&one.target)?.delete_model(&one.id).await?;
            output.print_line(&json!({ "deleted": one.id }), &format!("model {} is deleted", one.id));
        }
    }
    Ok(())
}

/// Uploads nothing if a model is invalid or contradicts a stored version.
async fn put(args: &ModelFileArgs, enforcement: Option<ModelEnforcement>, output: OutputMode) -> Result<(), CliError> {
    let (files, client) = (ModelFiles::read(&args.paths)?, client(&args.target)?);
    let models = files.check(&args.target, args.strict).await?;
    let stored: BTreeSet<_> = client
        .list_models()
        .await?
        .body
        .items
        .into_iter()
        .map(|model| model.id)
        .collect();
    let (known, new): (Vec<_>, Vec<_>) = models.iter().partition(|model| stored.contains(&model.id));
    let count = stored.len() + new.len();
    let count_max = DefinitionKind::Model.properties().count_max;
    if count > count_max {
        return Err(CliError::new(
            Exit::BadInput,
            format!("the tenant would have {count} models, and the limit is {count_max}"),
        )
        .advise("nothing was uploaded; select fewer files, or delete unused models"));
    }
    let mut reporting = Vec::new();
    for model in known.iter().chain(&new) {
        let uploaded = client
            .put_model(&model.id, &files.documents[model.document], enforcement)
            .await;
        let uploaded = uploaded.map_err(|error| CliError {
            message: format!("failed to upload {}", model.id),
            ..error.into()
        })?;
        reporting.extend((uploaded.body.enforcement == ModelEnforcement::Report).then_some(&model.id));
    }
    let result = json!({ "created": new.len(), "unchanged": known.len(), "reporting": reporting, "models": models.iter().map(|model| &model.id).collect::<Vec<_>>() });
    output.print(&result, || {
        output::line(&format!(
            "{} saved: {} new, {} unchanged",
            display::models(models.len()),
            new.len(),
            known.len()
        ));
        for id in &reporting {
            output::line(&format!("{id}: {}", display::effect(ModelEnforcement::Report)));
        }
    });
    Ok(())
}

async fn load(id_or_file: &Path, target: &ClusterTarget) -> Result<Arc<DeviceModel>, CliError> {
    let mut files = ModelFiles::default();
    match id_or_file
        .to_str()
        .filter(|id| id.starts_with("dtmi:") && !id_or_file.exists())
    {
        Some(id) => files.add(id.to_owned(), client(target)?.model(id, "dtdl").await?.raw),
        None => files = ModelFiles::read(&[id_or_file.to_owned()])?,
    }
    match files.check(target, false).await {
        Err(error) if id_or_file.is_file() => files::local_model(&[id_or_file.to_owned()]).or(Err(error)),
        checked => files::root_model(&checked?),
    }
}

async fn assign(one: &ModelIdArgs, mut request: ModelAssignmentBody) -> Result<ModelAssignment, CliError> {
    let (client, mut total) = (client(&one.target)?, ModelAssignment::default());
    loop {
        let page = client.assign_model(&one.id, &request).await?.body;
        total.changed += page.changed;
        total.unchanged += page.unchanged;
        total.announced += page.announced;
        if !page.warnings.is_empty() {
            total.warnings = page.warnings;
        }
        let Some(next) = page.next else { return Ok(total) };
        request.cursor = Some(next);
    }
}
