//! The `holdfast` binary: assembles a node from its components and implements the commands that run it.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // a node uses the real clock

mod dev;
mod node;
pub mod serve;

use std::ffi::OsString;
use std::process::ExitCode;

/// Runs the command line and returns its exit code.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let program = node_cli::NodeEntryPoints {
        node: node::run,
        dev: dev::run,
    };
    node_cli::run(arguments, program)
}
