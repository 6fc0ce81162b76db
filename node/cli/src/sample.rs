//! The options that select stored telemetry for `model report`, `model infer` and `decoder test`.

use clap::Args;
use node_api::models::{SampleCoverage, SampleParams};

use crate::{output, value_parsers};

#[derive(Args, Clone, Debug)]
pub struct SampleArgs {
    /// Only devices that satisfy this condition, such as "tags.kind = 'pump'"
    #[arg(long = "where", value_name = "CONDITION")]
    condition: Option<String>,
    /// Start time, absolute (2026-03-01T08:00:00Z) or relative (-7d)
    #[arg(long, value_name = "TIME", default_value = "-24h", allow_hyphen_values = true, value_parser = value_parsers::trimmed)]
    from: String,
    /// End time [default: now]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = value_parsers::trimmed)]
    to: Option<String>,
}

impl From<SampleArgs> for SampleParams {
    fn from(SampleArgs { condition, from, to }: SampleArgs) -> Self {
        Self {
            condition,
            from: Some(from),
            to,
            timeout_ms: Some("60000".to_owned()),
        }
    }
}

pub fn warn_if_incomplete(coverage: &SampleCoverage) {
    if !coverage.is_complete {
        output::warn(&format!(
            "warning: the result covers only the first {} devices; select less with --where or --from",
            coverage.devices
        ));
    }
}
