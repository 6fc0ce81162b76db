//! Payload generation: templates, variables and random distributions.
//!
//! All output is derived from the seed; this module never reads a clock.

pub mod dist;
pub mod seeded_rng;
pub mod template;
pub mod value;

pub use dist::Dist;
pub use seeded_rng::SeededRng;
pub use template::PayloadTemplate;
pub use value::{PayloadVariable, VariableValue};
