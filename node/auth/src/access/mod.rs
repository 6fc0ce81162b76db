//! Protocol-independent authorization: permissions, the roles and rights that grant them, and tokens.

mod bearer;
pub mod internal_group;
pub mod operation;
pub mod permission;
pub mod right;

pub use bearer::{verify_token, InvalidApiToken};
