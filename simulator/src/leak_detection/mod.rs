//! Leak detection for soak tests of hours to weeks: samples each node's metrics and checks whether resource usage
//! grows.

pub mod scrape;
pub mod slope;
mod verdict;

pub use scrape::{NodeSample, Scraper};
pub use slope::{fit, Slope, Trend};
pub use verdict::{findings, GrowthFinding};
