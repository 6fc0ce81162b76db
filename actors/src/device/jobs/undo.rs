//! The values that a job replaced in `desired` while its device was offline, retained so that the job can be withdrawn.
//! These types are stored, so only append fields. Requires [`crate::level::Level::JOB_CONTROL`].

use serde::{Deserialize, Serialize};

use super::execution::JobId;

/// The undo record of one job execution. It is deleted when the execution ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PatchUndo {
    pub job: JobId,
    pub values: Vec<ReplacedValue>,
}

/// One path of `desired`. The values are JSON; `null` means a missing property.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedValue {
    pub path: Vec<String>,
    pub previous: String,
    pub written: String,
}
