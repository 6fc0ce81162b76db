//! `holdfast job …`: work for many devices, and what became of it on each of them.

mod devices;
pub(super) mod document;
pub(super) mod ids;
mod run;
mod shown;
mod watch;

use clap::{Args, Subcommand, ValueEnum};
use reqwest::Method;
use serde_json::{json, Value};

use super::api::{Client, Request};
use super::device::{client, escape, list, Target, Wanted, JSON};
use super::failure::{Exit, Failure};
use super::output::{self, Format, Output};
use super::typed;

const PATH: &str = "/api/v1/jobs";

/// How a job stands with a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum State {
    /// It did not begin there: its wave, its window or its turn has not come
    Waiting,
    /// The device has not taken it up: it is away, or has not answered
    Sent,
    /// The device is at it
    Working,
    /// Proven by the device's own state
    Done,
    /// The device, or the cluster for it, said no
    Refused,
    /// It went wrong, or the device fell silent
    Failed,
    /// The device was not to be reached in time
    Missed,
    /// By a person, a threshold, or because the device is gone
    Cancelled,
}

impl State {
    fn name(self) -> String {
        let value = self.to_possible_value();
        value.map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

/// As a query has them.
fn joined(states: &[State]) -> Option<String> {
    let names: Vec<String> = states.iter().map(|state| state.name()).collect();
    (!names.is_empty()).then(|| names.join(","))
}

#[derive(Args, Clone, Debug)]
pub struct One {
    /// Job id, as `holdfast job list` shows it
    #[arg(value_name = "JOB", value_parser = typed::word)]
    id: String,
    #[command(flatten)]
    target: Target,
}

impl One {
    fn path(&self, rest: &str) -> String {
        format!("{PATH}/{}{rest}", escape(&self.id))
    }
}

#[derive(Subcommand, Clone, Debug)]
pub enum JobCommand {
    /// Begin a job, from a file or from options
    #[command(alias = "create")]
    Run(Box<run::Run>),
    /// List jobs, the newest first
    #[command(after_help = "Example:\n  holdfast job list --limit 10")]
    List {
        /// At most so many, 1..=1000
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
        limit: u32,
        /// Continue after an earlier page
        #[arg(long)]
        cursor: Option<String>,
        #[command(flatten)]
        target: Target,
    },
    /// Show how a job stands: devices by state, with reasons
    #[command(after_help = "Example:\n  holdfast job show j-17")]
    Show(One),
    /// Follow a job until it has ended
    #[command(after_help = "Example:\n  holdfast job watch j-17")]
    Watch(One),
    /// Begin on no further device until `resume`
    #[command(after_help = "Example:\n  holdfast job pause j-17")]
    Pause(One),
    /// Go on with a paused job
    #[command(after_help = "Example:\n  holdfast job resume j-17")]
    Resume(One),
    /// Open the next wave now, whatever it waits for
    #[command(after_help = "Example:\n  holdfast job advance j-17")]
    Advance(One),
    /// End a job: it is cancelled on every device that has not ended it
    #[command(after_help = "Example:\n  holdfast job stop j-17")]
    Stop(One),
    /// Make a new job of the devices on which this one did not succeed
    #[command(after_help = "Example:\n  holdfast job retry j-17 --state missed,refused --until 7d")]
    Retry {
        #[command(flatten)]
        one: One,
        /// Which devices, by the state in which the job ended on them
        #[arg(
            long = "state",
            value_name = "STATES",
            value_enum,
            value_delimiter = ',',
            required = true
        )]
        states: Vec<State>,
        /// When the new job ends: a duration such as 7d, or a time such as 2026-03-01T08:00:00Z
        #[arg(long, value_name = "TIME", value_parser = typed::word)]
        until: Option<String>,
    },
    /// List the devices of a job with state, reason, time and evidence
    Devices(devices::Devices),
}

/// Returns the exit code: following a job judges how it ended.
///
/// # Errors
/// What went wrong, with its exit code.
pub async fn run(command: JobCommand, format: Format) -> Result<u8, Failure> {
    if let JobCommand::Devices(devices) = command {
        devices.run(format).await?;
        return Ok(Exit::Success as u8);
    }
    let output = format.plain()?;
    match command {
        JobCommand::Run(run) => return run.run(output).await,
        JobCommand::Watch(one) => return watch::watch(&client(&one.target)?, &one.id, output).await,
        JobCommand::List { limit, cursor, target } => {
            let wanted = || Wanted {
                cursor: "cursor",
                from: cursor.clone(),
                limit,
            };
            let page = match list(&target, PATH, &[("partial", Some("true".to_owned()))], wanted()).await {
                // A node of an earlier version refuses the parameter.
                Err(failure) if failure.exit == Exit::BadInput => list(&target, PATH, &[], wanted()).await?,
                page => page?,
            };
            shown::jobs(output, &page);
        }
        JobCommand::Show(one) => shown::job(output, &ask(&one, Method::GET, "?partial=true", None).await?),
        JobCommand::Pause(one) => act(&one, "pause", output).await?,
        JobCommand::Resume(one) => act(&one, "resume", output).await?,
        JobCommand::Advance(one) => act(&one, "advance", output).await?,
        JobCommand::Stop(one) => act(&one, "stop", output).await?,
        JobCommand::Retry { one, states, until } => {
            let states: Vec<String> = states.iter().map(|state| state.name()).collect();
            let mut body = json!({ "states": states });
            if let Some(until) = until {
                body["until"] = until.into();
            }
            shown::job(output, &ask(&one, Method::POST, "/retry", Some(body)).await?);
        }
        JobCommand::Devices(_) => {}
    }
    Ok(Exit::Success as u8)
}

async fn act(one: &One, what: &str, output: Output) -> Result<(), Failure> {
    let job = ask(one, Method::POST, &format!("/{what}"), None).await?;
    match output {
        Output::Json => output::json(&job),
        Output::Table => output::line(&shown::headline(&job)),
    }
    Ok(())
}

async fn ask(one: &One, method: Method, rest: &str, body: Option<Value>) -> Result<Value, Failure> {
    send(&client(&one.target)?, method, &one.path(rest), body).await
}

async fn send(client: &Client, method: Method, path: &str, body: Option<Value>) -> Result<Value, Failure> {
    let request = Request {
        path,
        body: body.map(|body| (JSON, body)),
        ..Request::default()
    };
    Ok(client.send(method, request).await?.body)
}

#[cfg(test)]
mod tests;
