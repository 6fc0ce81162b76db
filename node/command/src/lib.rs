//! How the workflows behind CLI commands, in `node-local` and `chaos`, report failures and progress. `node-cli`
//! prints both.

mod client_error;
pub mod failure;
pub mod progress;
pub mod shell;
