//! Delivers the notifications of alarms: each at least once and under one id, those of one alarm in order, with retries
//! for three days.
//!
//! A pending notification is stored with its device until it is delivered or dead, so no state here has to survive a
//! restart. The catalog's leader collects them from all nodes, so that related notifications are sent together.

mod alertmanager;
mod delivery;
mod history;
mod jobs;
mod mail;
mod mail_retries;
mod methods;
mod presets;
mod probe;
mod rejections;
mod scheduler;
mod sender;

pub use jobs::ImageLinkFactory;
pub use probe::test_destination;
pub use scheduler::{run, NotificationScheduler};
