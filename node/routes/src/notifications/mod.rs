//! Delivers alarm notifications: at least once, with a stable ID, in order per alarm, and with retries for three days.
//!
//! Pending notifications are stored in the device's state until they are delivered or dead-lettered, so this module
//! keeps no durable state. The catalog leader collects them from all nodes, so that related notifications are sent
//! together.

mod alertmanager;
mod delivery;
mod history;
mod jobs;
mod labels;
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
