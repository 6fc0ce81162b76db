//! Delivers the notifications of alarms: each at least once and under one id, those of one alarm in order, with retries
//! for three days.
//!
//! A pending notification is stored with its device until it is delivered or dead, so no state here has to survive a
//! restart. The catalog's leader collects them from all nodes, so that related notifications are sent together.

mod alertmanager;
mod calls;
mod clerk;
mod history;
mod jobs;
mod mail;
mod mail_retries;
mod post;
mod presets;
mod probe;
mod rejections;
mod sender;

pub use clerk::{run, Desk};
pub use jobs::Links;
pub use probe::test_destination;
