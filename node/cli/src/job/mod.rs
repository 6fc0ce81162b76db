//! `holdfast job …`: runs operations on many devices and shows the result for each one.

mod devices;
mod display;
pub(super) mod document;
pub(super) mod ids;
mod run;
mod watch;

use clap::{Args, Subcommand, ValueEnum};
use node_api::client::ApiResponse;
use node_api::jobs::{JobControl, JobList, JobListParams, JobRetryBody};

use super::device::{client, ClusterTarget};
use super::failure::{CliError, Exit};
use super::output::{Format, OutputMode};
use super::value_parsers;

/// State of a job execution on one device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ExecutionStateArg {
    /// Not started: waiting for its wave, its time window or its turn
    Waiting,
    /// Dispatched, but the device is offline or has not responded
    Sent,
    /// In progress on the device
    Working,
    /// Completed, as confirmed by the device's state
    Done,
    /// Rejected by the device, or by the cluster on its behalf
    Refused,
    /// Failed, or the device stopped reporting
    Failed,
    /// The device was not reachable before the deadline
    Missed,
    /// Cancelled by a user, by a threshold, or because the device was deleted
    Cancelled,
}

impl ExecutionStateArg {
    fn name(self) -> String {
        let value = self.to_possible_value();
        value.map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

/// Formats the states as a query parameter value.
fn states_param(states: &[ExecutionStateArg]) -> Option<String> {
    let names: Vec<String> = states.iter().map(|state| state.name()).collect();
    (!names.is_empty()).then(|| names.join(","))
}

#[derive(Args, Clone, Debug)]
pub struct JobIdArgs {
    /// Job id from `holdfast job list`
    #[arg(value_name = "JOB", value_parser = value_parsers::trimmed)]
    id: String,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Subcommand, Clone, Debug)]
pub enum JobCommand {
    /// Start a job from a file or from options
    #[command(alias = "create")]
    Run(Box<run::JobRunArgs>),
    /// List jobs, newest first
    #[command(after_help = "Example:\n  holdfast job list --limit 10")]
    List {
        /// Maximum number of jobs, 1 to 1000
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
        limit: u32,
        /// Continue after an earlier page
        #[arg(long)]
        cursor: Option<String>,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Show a job's status: device counts by state, with reasons
    #[command(after_help = "Example:\n  holdfast job show j-17")]
    Show(JobIdArgs),
    /// Follow a job until it has ended
    #[command(after_help = "Example:\n  holdfast job watch j-17")]
    Watch(JobIdArgs),
    /// Pause a job: no further executions start until `resume`
    #[command(after_help = "Example:\n  holdfast job pause j-17")]
    Pause(JobIdArgs),
    /// Resume a paused job
    #[command(after_help = "Example:\n  holdfast job resume j-17")]
    Resume(JobIdArgs),
    /// Start the next wave now, regardless of its conditions
    #[command(after_help = "Example:\n  holdfast job advance j-17")]
    Advance(JobIdArgs),
    /// Stop a job and cancel all unfinished executions
    #[command(alias = "cancel", after_help = "Example:\n  holdfast job stop j-17")]
    Stop(JobIdArgs),
    /// Create a new job for the devices on which this one did not succeed
    #[command(after_help = "Example:\n  holdfast job retry j-17 --state missed,refused --until 7d")]
    Retry {
        #[command(flatten)]
        one: JobIdArgs,
        /// Retry the devices whose execution ended in one of these states
        #[arg(
            long = "state",
            value_name = "STATES",
            value_enum,
            value_delimiter = ',',
            required = true
        )]
        states: Vec<ExecutionStateArg>,
        /// Deadline of the new job: a duration such as 7d, or a time such as 2026-03-01T08:00:00Z
        #[arg(long, value_name = "TIME", value_parser = value_parsers::trimmed)]
        until: Option<String>,
    },
    /// List the devices of a job with state, reason, time and evidence
    Devices(devices::JobDevicesArgs),
}

/// Returns the exit code, which reflects the job's result when the job is watched.
pub async fn run(command: JobCommand, format: Format) -> Result<u8, CliError> {
    if let JobCommand::Devices(devices) = command {
        devices.run(format).await?;
        return Ok(Exit::Success as u8);
    }
    let output = format.plain()?;
    match command {
        JobCommand::Run(run) => return run.run(output).await,
        JobCommand::Watch(one) => return watch::watch(&client(&one.target)?, &one.id, output).await,
        JobCommand::List { limit, cursor, target } => display::jobs(output, &list(&target, limit, cursor).await?),
        JobCommand::Show(one) => display::job(output, &client(&one.target)?.job(&one.id).await?),
        JobCommand::Pause(one) => control(&one, JobControl::Pause, output).await?,
        JobCommand::Resume(one) => control(&one, JobControl::Resume, output).await?,
        JobCommand::Advance(one) => control(&one, JobControl::Advance, output).await?,
        JobCommand::Stop(one) => control(&one, JobControl::Stop, output).await?,
        JobCommand::Retry { one, states, until } => {
            let states = states.iter().map(|state| state.name()).collect();
            let body = JobRetryBody { states, until };
            display::job(output, &client(&one.target)?.retry_job(&one.id, &body).await?);
        }
        JobCommand::Devices(_) => {}
    }
    Ok(Exit::Success as u8)
}

/// One request is enough, because only the last page of jobs is shorter than `limit`.
async fn list(target: &ClusterTarget, limit: u32, cursor: Option<String>) -> Result<ApiResponse<JobList>, CliError> {
    let client = client(target)?;
    let params = |partial| JobListParams {
        limit: Some(limit.to_string()),
        cursor: cursor.clone(),
        partial,
        timeout_ms: None,
    };
    match client.list_jobs(params(true)).await.map_err(CliError::from) {
        // Older nodes reject `partial`.
        Err(failure) if failure.exit == Exit::BadInput => Ok(client.list_jobs(params(false)).await?),
        page => page,
    }
}

async fn control(one: &JobIdArgs, control: JobControl, output: OutputMode) -> Result<(), CliError> {
    let job = client(&one.target)?.control_job(&one.id, control).await?;
    output.print_line(&job.raw, &display::headline(&job.body));
    Ok(())
}

#[cfg(test)]
mod tests;
