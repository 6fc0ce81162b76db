//! What operators want of many devices, as one device knows it: its shares of jobs, and the settings that standing
//! configurations hold.
//!
//! The rules are in `decide/shares.rs` and `decide/settings.rs`. Knows nothing of other devices, waves or counts.

mod share;
mod standing;
mod text;
mod undo;
mod window;

pub use share::{
    Counts, Held, JobId, Returned, Share, ShareAsk, ShareState, Shares, Why, DETAIL_BYTES_MAX, SHARES_MAX,
};
pub use standing::{place_of, Configuration, Halt, Order, Proof, Settings, Standing, Work, EVERYBODY};
pub(super) use text::{agrees, at, leaves};
pub use undo::{PatchUndo, ReplacedValue};
pub use window::{Window, Zone};
