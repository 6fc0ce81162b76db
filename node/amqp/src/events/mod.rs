//! The feeds as Azure's event hubs: where a reader begins, what its events look like, and who may read.

pub mod claim;
pub mod encode;
pub mod hub;
pub mod reader;
pub mod selector;
