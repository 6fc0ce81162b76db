//! Live events: streams device events to subscribers as they are committed.
//!
//! [`hub::LiveHub`] is an actix actor that follows the subscribed shards and distributes their events to the
//! subscribers' bounded outboxes. [`session::LiveSession`] is one subscriber's end, from which `http::events` takes
//! frames to write. This crate handles neither sockets nor durability: it reads pages of events through
//! [`source::LiveSource`].
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // subscribers run in real time

pub mod alarm;
mod cursor;
mod event;
mod feed;
mod filter;
pub mod hub;
pub mod mqtt_text;
mod outbox;
pub mod record;
pub mod session;
pub mod source;
pub mod telemetry;
#[cfg(test)]
mod tests;

pub use cursor::LiveCursor;
pub use filter::{InvalidLiveFilter, LiveFilter};
