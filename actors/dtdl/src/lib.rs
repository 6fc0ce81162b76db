//! Parses and validates device models in DTDL v2 and v3, and checks device data against them.
//!
//! `parser` validates one document against the tables in `metamodel`, `linker` resolves its references, and
//! [`ModelLibrary`] processes documents in dependency order. The result is a [`DeviceModel`]. All input is untrusted.
//! The crate performs no I/O.

mod changes;
mod inference;
mod json_schema;
mod library;
mod linker;
mod metamodel;
mod model;
mod parser;
mod schema;
mod syntax;
#[cfg(test)]
mod tests;
mod units;
mod values;

pub use changes::{diff, ModelChange};
pub use inference::ModelInference;
pub use library::{BatchCheck, CheckedModel, ModelDiagnostic, ModelLibrary};
pub use model::{ContentKind, DeviceModel, ModelField};
pub use syntax::is_model_id;
pub use values::{FieldMismatch, MismatchKind};
