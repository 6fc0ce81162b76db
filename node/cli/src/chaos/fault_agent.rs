//! Arguments of the fault agent process.

use std::path::PathBuf;

use chaos::agent::process::run_fault_agent;
use clap::Args;

use crate::failure::{CliError, Exit};

#[derive(Args, Clone, Debug)]
pub struct FaultAgentArgs {
    /// Wait until the fault agent of this journal exits, then clean up its faults
    #[arg(long, hide = true, value_name = "JOURNAL")]
    after: Option<PathBuf>,
}

pub fn serve(args: &FaultAgentArgs) -> Result<u8, CliError> {
    run_fault_agent(args.after.as_deref()).map(|()| Exit::Success as u8)
}
