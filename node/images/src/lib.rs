//! Serves firmware images to devices: through a signed URL over HTTP, or in chunks over MQTT.
//!
//! All downloads from a node share one bandwidth limit. [`cluster::images`] stores the files; the HTTP and MQTT
//! listeners handle the requests.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // bandwidth is limited in real time

mod bandwidth;
pub mod chunk;
pub mod link;
pub mod server;

pub use chunk::ImageChunkRequest;
pub use link::{LinkKey, SignedImageLink};
pub use server::{DownloadError, ImageDownload, ImageServer, ImageServerDeps, ImageServerSettings};
