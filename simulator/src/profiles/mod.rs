//! Device profiles: the file format, the built-in profiles, and the state machines that implement their behavior.
//!
//! Each state machine takes inputs and the current time and returns actions. It performs no I/O and reads no clock.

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
