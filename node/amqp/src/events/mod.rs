//! Serves the feeds as Azure event hubs: start positions, event format and partition ownership.

pub mod claim;
pub mod encode;
pub mod hub;
pub mod reader;
pub mod selector;
