//! Who may do what, whichever way they come in: permissions, the roles and rights that give them, and tokens.

mod bearer;
pub mod internal_group;
pub mod operation;
pub mod permission;
pub mod right;

pub use bearer::{verify_token, InvalidApiToken};
