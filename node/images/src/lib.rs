//! Images of firmware as devices get them: under a signed link over HTTP, or piece by piece over MQTT.
//!
//! Whoever asks, by whichever way, shares one bound on the bytes that this node sends. The files are
//! [`cluster::images`]', the requests those of the two doors.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // what is sent is bounded in real time

mod bandwidth;
pub mod chunk;
pub mod link;
pub mod server;

pub use chunk::ImageChunkRequest;
pub use link::{LinkKey, SignedImageLink};
pub use server::{DownloadError, ImageDownload, ImageServer, ImageServerDeps};
