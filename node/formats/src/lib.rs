//! Formats that the server, the CLI and the test tools share: CSV, and the numbers, latency histograms, charts
//! and HTML of reports. This crate depends on no other crate of the workspace.

pub mod charts;
pub mod csv;
pub mod html;
pub mod latency;
pub mod numbers;
pub mod sql_result;
