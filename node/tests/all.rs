//! CLI integration tests, combined into one binary so that they are linked once.

mod common;

mod cli_directory;
mod cli_exit_codes;
mod cli_lifecycle;
mod first_use;
