//! The `holdfast` program: one node put together from its parts, and the commands that run it.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // a node lives in real time

mod dev;
mod node;
pub mod serve;

use std::ffi::OsString;
use std::process::ExitCode;

/// Does what the command line says; the exit code says how it ended.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let program = node_cli::NodeEntryPoints {
        node: node::run,
        dev: dev::run,
    };
    node_cli::run(arguments, program)
}
