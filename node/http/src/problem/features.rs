//! Maps the errors of features that call the cluster or a store on behalf of a request to problems.

use node_backend::TenantCallError;

use super::{AccessKind, HttpProblem};
use crate::context::unexpected_reply;

impl From<TenantCallError> for HttpProblem {
    fn from(error: TenantCallError) -> Self {
        match error {
            TenantCallError::Read(error) => Self::of_call(error, AccessKind::Read),
            TenantCallError::Write(error) => Self::of_call(error, AccessKind::Write),
            TenantCallError::UnexpectedReply(answer) => unexpected_reply(&answer),
        }
    }
}
