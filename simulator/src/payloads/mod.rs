//! Payload generation: templates, variables, random distributions and binary formats.
//!
//! All output is derived from the seed; this module never reads a clock.

mod cbor;
pub mod dist;
pub mod encoding;
pub mod protobuf;
mod raw;
pub mod seeded_rng;
pub mod template;
pub mod value;

pub use dist::Dist;
pub use encoding::{SimPayloadEncoder, SimPayloadFormat};
pub use seeded_rng::SeededRng;
pub use template::PayloadTemplate;
pub use value::{PayloadVariable, VariableValue};
