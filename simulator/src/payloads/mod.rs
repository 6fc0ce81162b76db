//! What messages hold: templates, variables that move, and distributions.
//!
//! Everything comes from the seed; nothing here looks at a clock.

pub mod dist;
pub mod seeded_rng;
pub mod template;
pub mod value;

pub use dist::Dist;
pub use seeded_rng::SeededRng;
pub use template::PayloadTemplate;
pub use value::{PayloadVariable, VariableValue};
