//! `holdfast profile …`: manages and tests the profiles that map the topics of existing devices.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use node_api::profiles::{ProfileBody, ProfileTestBody, ProfileTestView, ProfileView};
use node_profile_catalog::{views, ProfileSource};
use node_profiles::Profile;
use serde_json::{json, Value};
use simulator::scenario::text;

use crate::device::{client, display_value, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::value_parsers;

/// Above the limit of a profile in any encoding, so that the compiler reports that limit.
const FILE_BYTES_MAX: u64 = 1 << 20;
const STANDARD_INPUT: &str = "-";

#[derive(Args, Clone, Debug)]
pub struct ProfileNameArgs {
    /// Profile name
    #[arg(value_name = "NAME", value_parser = value_parsers::trimmed)]
    name: String,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Args, Clone, Debug)]
pub struct ProfileTestArgs {
    /// TOML file, - for standard input, or the name of a profile
    #[arg(value_name = "PROFILE", value_parser = value_parsers::path())]
    profile: PathBuf,
    /// The topic on which the device publishes
    #[arg(long, value_name = "TOPIC")]
    topic: String,
    /// Payload as text [default: empty]
    #[arg(long, value_name = "TEXT", allow_negative_numbers = true)]
    payload: Option<String>,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Subcommand, Clone, Debug)]
pub enum ProfileCommand {
    /// Create or replace a profile
    #[command(
        after_help = "Example:\n  holdfast profile put plug.toml\n\nThe file:\n  [[publish]]\n  topic = \
        \"tele/{base}/STATE\"\n  to = \"reported\"\n  [messages]\n  topic = \"cmnd/{base}/{name}\""
    )]
    Put {
        /// TOML file, or - for standard input
        #[arg(value_name = "FILE", value_parser = value_parsers::path())]
        file: PathBuf,
        /// Profile name [default: the file name without its extension]
        #[arg(long, value_name = "NAME", value_parser = value_parsers::trimmed)]
        name: Option<String>,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// List the built-in profiles and those of the tenant
    #[command(after_help = "Example:\n  holdfast profile list")]
    List(ClusterTarget),
    /// Print a profile as TOML
    #[command(after_help = "Example:\n  holdfast profile show tasmota")]
    Show(ProfileNameArgs),
    /// Show what a profile does with a message, without storing anything
    #[command(
        after_help = "Example:\n  holdfast profile test plug.toml --topic tele/kitchen/SENSOR --payload '{}'\n  \
        holdfast profile test tasmota --topic tele/kitchen/LWT --payload Online"
    )]
    Test(ProfileTestArgs),
    /// Delete a profile
    #[command(after_help = "Example:\n  holdfast profile delete plug")]
    Delete {
        #[command(flatten)]
        one: ProfileNameArgs,
        /// Delete it although devices have it; they can then no longer connect
        #[arg(long)]
        force: bool,
    },
}

pub async fn run(command: ProfileCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        ProfileCommand::Put { file, name, target } => {
            let source = read(&file)?.source().to_owned();
            let name = name_of(&file, name)?;
            let response = client(&target)?.put_profile(&name, &ProfileBody { source }).await?;
            let text = format!("profile {name} is saved; `holdfast device create ID --profile {name}` uses it");
            output.print_line(&response.raw, &text);
        }
        ProfileCommand::List(target) => {
            let response = client(&target)?.list_profiles().await?;
            output.print(&response.raw, || {
                let rows = response.body.items.into_iter().map(row);
                output::table(&["NAME", "ORIGIN", "CHANGED", "BY", "DESCRIPTION"], rows.collect());
            });
        }
        ProfileCommand::Show(ProfileNameArgs { name, target }) => {
            let view = match views::built_in(&name) {
                Some(view) => view,
                None => client(&target)?.profile(&name).await?.body,
            };
            output.print(&json!(view), || {
                output::text(view.source.as_deref().unwrap_or_default());
            });
            if let Some(error) = &view.error {
                output::warning(error);
            }
        }
        ProfileCommand::Test(test) => {
            let result = test.run().await?;
            output.print(&json!(result), || {
                output::wrapped_table(&["FIELD", "VALUE"], test_rows(&result))
            });
        }
        ProfileCommand::Delete { one, force } => {
            client(&one.target)?.delete_profile(&one.name, force).await?;
            let text = format!("profile {} is deleted", one.name);
            output.print_line(&json!({ "deleted": one.name }), &text);
        }
    }
    Ok(())
}

impl ProfileTestArgs {
    async fn run(self) -> Result<ProfileTestView, CliError> {
        let (path, payload) = (&self.profile, self.payload.unwrap_or_default());
        let name = path.to_string_lossy();
        let is_toml = path.extension().is_some_and(|it| it.eq_ignore_ascii_case("toml"));
        if path.is_file() || is_toml || name.contains('/') || name == STANDARD_INPUT {
            return Ok(views::test(&read(path)?, &self.topic, payload.as_bytes()));
        }
        if let Some(profile) = node_profiles::built_in(&name) {
            return Ok(views::test(profile, &self.topic, payload.as_bytes()));
        }
        let body = ProfileTestBody {
            profile: Some(name.into_owned()),
            source: None,
            topic: self.topic,
            payload,
        };
        Ok(client(&self.target)?.test_profile(&body).await?.body)
    }
}

fn read(file: &Path) -> Result<Profile, CliError> {
    let (path, name) = if file.as_os_str() == STANDARD_INPUT {
        (Path::new("/dev/stdin"), "standard input".to_owned())
    } else {
        (file, file.display().to_string())
    };
    let source = text::read(path, FILE_BYTES_MAX)
        .map_err(|error| CliError::new(Exit::BadInput, format!("{name} cannot be read")).because(error))?;
    Profile::parse(&source).map_err(|error| CliError::new(Exit::BadInput, format!("{name} is invalid")).because(error))
}

fn name_of(file: &Path, given: Option<String>) -> Result<String, CliError> {
    let stem = file.file_stem().filter(|_| file.as_os_str() != STANDARD_INPUT);
    let name = given.or_else(|| Some(stem?.to_string_lossy().into_owned()));
    let name = name.ok_or_else(|| CliError::new(Exit::Usage, "the profile has no name").advise("add --name NAME"))?;
    ProfileSource::check_name(&name).map_err(|error| {
        CliError::new(Exit::BadInput, format!("{name:?} cannot be the name of your profile"))
            .because(error)
            .advise("choose a name with --name NAME")
    })?;
    Ok(name)
}

fn row(view: ProfileView) -> Vec<String> {
    vec![
        view.name,
        if view.built_in { "built-in" } else { "tenant" }.to_owned(),
        view.updated_at.unwrap_or_default(),
        view.by.unwrap_or_default(),
        view.error.unwrap_or(view.description),
    ]
}

/// One row for each field that applies, and for each variable.
fn test_rows(result: &ProfileTestView) -> Vec<Vec<String>> {
    let entry = match (result.entry, result.line, &result.pattern) {
        (Some(entry), Some(line), Some(pattern)) => format!("{entry}, line {line}: {pattern}"),
        (_, _, Some(pattern)) => pattern.clone(),
        _ => "none matches".to_owned(),
    };
    let mut rows = vec![vec!["entry".to_owned(), entry]];
    let variables = result.variables.iter();
    rows.extend(variables.map(|(name, value)| vec![format!("{{{name}}}"), value.clone()]));
    let fields = [
        ("to", json!(result.to)),
        ("child", json!(result.child)),
        ("stream", json!(result.stream)),
        ("time", json!(result.time)),
        ("message_id", json!(result.message_id)),
        ("patch", json!(result.patch)),
        ("online", json!(result.online)),
        ("rid", json!(result.rid)),
        ("status", json!(result.status)),
        ("reply_topic", json!(result.reply_topic)),
        ("problem", json!(result.problem)),
    ];
    let given = fields.into_iter().filter(|(_, value)| *value != Value::Null);
    rows.extend(given.map(|(name, value)| vec![name.to_owned(), display_value(&value)]));
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_is_the_stem_of_the_file_unless_it_is_given() {
        for (file, given, expected) in [
            ("profiles/plug.toml", None, Some("plug")),
            ("plug.v2.toml", None, Some("plug.v2")),
            ("tasmota.toml", Some("plug"), Some("plug")),
            ("-", Some("plug"), Some("plug")),
            ("-", None, None),
            ("tasmota.toml", None, None),
            ("plug (1).toml", None, None),
        ] {
            let name = name_of(Path::new(file), given.map(str::to_owned));
            assert_eq!(name.as_deref().ok(), expected, "{file}");
            assert!(name.err().is_none_or(|error| error.advice.contains("--name")), "{file}");
        }
    }
}
