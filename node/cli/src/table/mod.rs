//! `holdfast table …`: values that rules look up, as spreadsheets have them.

mod file;
mod number;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::json;

use super::device::{call, escape, show_rows, Target, JSON};
use super::failure::{Exit, Failure};
use super::output::{self, Output};
use super::typed;

const PATH: &str = "/api/v1/tables";

#[derive(Args, Clone, Debug)]
pub struct OneTable {
    /// Table name
    #[arg(value_name = "NAME", value_parser = typed::word)]
    name: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Subcommand, Clone, Debug)]
pub enum TableCommand {
    /// Make a table, or replace it
    #[command(
        after_help = "Example:\n  holdfast table put limits limits.csv\n\nThe file:\n  tags.kind,max\n  pump,80\n  fan,60.5\n\nA rule then says:\n  raise = \"body.t > ref.limits.max\""
    )]
    Put {
        /// Table name
        #[arg(value_name = "NAME", value_parser = typed::word)]
        name: String,
        /// CSV or JSON file
        #[arg(value_name = "FILE", value_parser = typed::path())]
        file: PathBuf,
        #[command(flatten)]
        target: Target,
    },
    /// List tables
    #[command(after_help = "Example:\n  holdfast table list --dir /tmp/hf")]
    List(Target),
    /// Show the rows of a table as JSON
    #[command(after_help = "Example:\n  holdfast table show limits")]
    Show(OneTable),
    /// Delete a table; rules find nothing there any more
    #[command(after_help = "Example:\n  holdfast table delete limits")]
    Delete(OneTable),
}

/// # Errors
/// What went wrong, with its exit code.
pub async fn run(command: TableCommand, output: Output) -> Result<(), Failure> {
    let path = |name: &str| format!("{PATH}/{}", escape(name));
    match command {
        TableCommand::Put { name, file, target } => {
            let rows = file::read(&file).map_err(|error| {
                Failure::new(Exit::BadInput, format!("{} is refused", file.display())).because(error)
            })?;
            for warning in [file::mixed_columns(&rows), file::formatted_columns(&rows)].concat() {
                output::warn(&warning);
            }
            let count = rows.as_array().map_or(1, Vec::len);
            let answer = call(&target, Method::PUT, &path(&name), vec![], Some((JSON, rows))).await?;
            match output {
                Output::Json => output::json(&answer.body),
                Output::Table => output::line(&format!(
                    "table {name} has {count} rows; rules name them ref.{name}.COLUMN"
                )),
            }
        }
        TableCommand::List(target) => {
            let answer = call(&target, Method::GET, PATH, vec![], None).await?;
            match output {
                Output::Json => output::json(&answer.body),
                Output::Table => show_rows(&answer.body, &["name", "bytes", "updated_at", "by"], None),
            }
        }
        TableCommand::Show(one) => {
            let answer = call(&one.target, Method::GET, &path(&one.name), vec![], None).await?;
            output::json(&answer.body);
        }
        TableCommand::Delete(one) => {
            call(&one.target, Method::DELETE, &path(&one.name), vec![], None).await?;
            match output {
                Output::Json => output::json(&json!({ "deleted": one.name })),
                Output::Table => output::line(&format!("table {} is deleted", one.name)),
            }
        }
    }
    Ok(())
}
