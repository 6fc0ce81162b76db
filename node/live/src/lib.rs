//! Live events: what happens to devices, told to whoever watches, as it is committed.
//!
//! [`hub::LiveHub`] is an actix actor that follows the shards somebody watches and sorts what happens
//! into the subscribers' bounded outboxes; [`session::LiveSession`] is one subscriber's side, from which
//! `http::events` takes frames to write. Knows no sockets, and nothing of how events become
//! durable: pages of them come through [`source::LiveSource`].
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // subscribers live in real time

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
#[cfg(test)]
mod tests;

pub use cursor::LiveCursor;
pub use filter::{InvalidLiveFilter, LiveFilter};
