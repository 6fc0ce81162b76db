//! IDs, time, feature levels and wire formats: the types that nodes share with clients and test tools. The crate
//! contains no device logic, so that an edit to that logic does not recompile its users.

pub mod id;
pub mod level;
#[cfg(feature = "planted")]
pub mod planted;
pub mod registration;
pub mod time;
pub mod wire;
