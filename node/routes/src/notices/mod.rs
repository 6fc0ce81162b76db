//! Tells people and programs of alarms, as rules want it: each notice at least once and under one id, those of an alarm in
//! order, for three days.
//!
//! What is owed lies with its device, and leaves it only when it has arrived or died. So nothing here matters when a node
//! ends. One node, which leads the catalog, collects from all: notices that belong together go out together.

mod calls;
mod clerk;
mod jobs;
mod mail;
mod post;
mod rejections;

pub use clerk::{run, Desk};
pub use jobs::Links;
