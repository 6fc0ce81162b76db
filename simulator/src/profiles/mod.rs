//! The kinds of devices: what a file says of them, those that ship, and the machines that obey.
//!
//! A machine takes what it is told and the time, and says what to do; it opens no socket and
//! looks at no clock.

mod builtin;
pub mod desired;
pub mod firmware;
pub mod methods;
pub mod misbehavior;
mod model;
pub mod outage;

pub use builtin::{builtin_profiles, source, NAMES};
pub use model::{
    ConnectivityProfile, DeviceProfile, FirmwareProfile, GatewayProfile, IntervalSpread, IntervalsByState,
    MethodProfile, MisbehaviorProfile, StreamProfile, TwinProfile,
};
