//! `holdfast enrollment …`: manages enrollment groups, which allow devices to register themselves.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use node_auth::tls;
use reqwest::Method;
use serde_json::{json, Value};

use super::device::{
    call, escape, json_object, list, show_device, show_next, show_rows, ClusterTarget, PageRange, JSON,
};
use super::failure::{CliError, Exit};
use super::output::{self, OutputMode};

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum ReprovisionArg {
    /// Return the device's assignment and keep its twin
    Keep,
    /// Reset the device's desired properties and tags to the group's initial values
    Reset,
    /// Leave the device unchanged
    Never,
}

impl ReprovisionArg {
    fn name(self) -> &'static str {
        match self {
            Self::Keep => "keep",
            Self::Reset => "reset",
            Self::Never => "never",
        }
    }
}

#[derive(Args, Clone, Debug)]
pub struct EnrollmentGroupArgs {
    /// Group id
    #[arg(value_name = "ID")]
    id: String,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Subcommand, Clone, Debug)]
pub enum EnrollmentCommand {
    /// Create a group with two new keys, from which device keys are derived, or with a CA
    #[command(
        after_help = "Examples:\n  holdfast enrollment create meters --desired '{\"interval\": 60}' --tags \
             '{\"site\": \"north\"}'\n  holdfast enrollment create pumps --ca-cert factory-ca.pem"
    )]
    Create {
        #[command(flatten)]
        group: EnrollmentGroupArgs,
        /// Use a CA instead of keys: a root or intermediate certificate (PEM) that issues the device certificates;
        /// repeat during a CA rotation
        #[arg(long = "ca-cert", alias = "authority", value_name = "FILE")]
        authority: Vec<PathBuf>,
        /// Initial desired properties of new devices
        #[arg(long, value_name = "JSON", value_parser = json_object)]
        desired: Option<Value>,
        /// Initial tags of new devices
        #[arg(long, value_name = "JSON", value_parser = json_object)]
        tags: Option<Value>,
        /// What to do when a device registers again
        #[arg(long, value_enum, default_value = "keep")]
        reprovision: ReprovisionArg,
        /// New devices stay disabled until `holdfast device enable ID`
        #[arg(long)]
        quarantine: bool,
    },
    /// List the devices that registered with a group: when, how often, and whether they are enabled
    #[command(
        after_help = "Examples:\n  holdfast enrollment registrations meters\n  holdfast device list --filter \
             'enrollment=meters and status=disabled'"
    )]
    Registrations {
        #[command(flatten)]
        group: EnrollmentGroupArgs,
        /// Devices per page, 1 to 1000
        #[arg(long, value_name = "N", default_value_t = 100)]
        limit: u32,
        /// Continue after an earlier page
        #[arg(long, value_name = "TEXT")]
        cursor: Option<String>,
    },
    /// Show a group, keys included
    #[command(after_help = "Example:\n  holdfast enrollment show meters --output json")]
    #[command(alias = "get")]
    Show(EnrollmentGroupArgs),
    /// List the groups
    #[command(after_help = "Example:\n  holdfast enrollment list")]
    List(ClusterTarget),
    /// Delete a group; its registered devices are kept
    #[command(after_help = "Example:\n  holdfast enrollment delete meters")]
    Delete(EnrollmentGroupArgs),
}

/// # Errors
/// Returns the failure with its exit code.
pub async fn run(command: EnrollmentCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        EnrollmentCommand::Create {
            group,
            authority,
            desired,
            tags,
            reprovision,
            quarantine,
        } => {
            let headers = vec![("if-none-match", "*".to_owned())];
            let authorities = authorities(&authority)?;
            let body = json!({
                "authorities": authorities, "desired": desired, "tags": tags, "reprovision": reprovision.name(),
                "quarantine": quarantine,
            });
            let body = Some((JSON, without_nulls(body)));
            let response = call(&group.target, Method::PUT, &path(&group.id), headers, body).await?;
            show_device(output, &response.body);
        }
        EnrollmentCommand::Show(group) => {
            let response = call(&group.target, Method::GET, &path(&group.id), vec![], None).await?;
            show_device(output, &response.body);
        }
        EnrollmentCommand::List(target) => {
            let response = call(&target, Method::GET, "/api/v1/enrollments", vec![], None).await?;
            match output {
                OutputMode::Json => output::json(&response.body),
                OutputMode::Table => show_rows(&response.body, &["id", "enabled", "reprovision", "updated_at"], None),
            }
        }
        EnrollmentCommand::Registrations { group, limit, cursor } => {
            let range = PageRange {
                cursor: "cursor",
                from: cursor,
                limit,
            };
            let page = list(&group.target, &format!("{}/registrations", path(&group.id)), &[], range).await?;
            match output {
                OutputMode::Json => output::json(&page),
                OutputMode::Table => {
                    let columns = ["device", "status", "first_at", "last_at", "credentials"];
                    show_rows(&page, &columns, None);
                    show_next(&page);
                }
            }
        }
        EnrollmentCommand::Delete(group) => {
            call(&group.target, Method::DELETE, &path(&group.id), vec![], None).await?;
            match output {
                OutputMode::Table => output::line(&format!("enrollment group {} is deleted", group.id)),
                OutputMode::Json => output::json(&json!({"id": group.id, "deleted": true})),
            }
        }
    }
    Ok(())
}

/// Reads all certificates in these files as PEM text. Returns `None` if there are no files.
fn authorities(files: &[PathBuf]) -> Result<Option<Vec<String>>, CliError> {
    let mut texts = Vec::new();
    for file in files {
        let found = tls::certificates(file).map_err(|reason| {
            CliError::new(Exit::BadInput, reason)
                .advise("provide a certificate in PEM format: -----BEGIN CERTIFICATE-----")
        })?;
        texts.extend(found.iter().map(|der| tls::pem(der)));
    }
    Ok((!texts.is_empty()).then_some(texts))
}

fn path(id: &str) -> String {
    format!("/api/v1/enrollments/{}", escape(id))
}

fn without_nulls(body: Value) -> Value {
    match body {
        Value::Object(fields) => fields.into_iter().filter(|(_, value)| !value.is_null()).collect(),
        other => other,
    }
}
