//! The rules of a device: `decide` may refuse, `apply` may not, `answer` says what came of it.
//!
//! Pure: the same state and the same input give the same bytes on every replica.

mod answer;
mod apply;
mod audit;
mod command;
mod credentials;
mod decide;
mod document;
mod event;
pub mod jobs;
mod messages;
mod refusal;
mod rejections;
mod restored;
mod state;
mod tombstone;
mod travel;
mod twin;
mod window;
mod wrapped;

pub use answer::{
    answer, device_view, Answer, Connection, DeviceView, MessagesView, SectionView, TakenMessage, TwinView,
};
pub use apply::{apply, Unappliable};
pub use command::{
    CloseCause, Command, Delivery, Fence, OpenSession, Origin, Policy, Precondition, Qos, Section, SectionWrite,
    Subscription, Telemetry, TwinMatch, Will, WriteMode, EXPIRY_NEVER_SECS,
};
pub use credentials::{
    Credentials, CredentialsKind, Key, Proof, Proven, Thumbprint, KEY_BYTES_MAX, KEY_BYTES_MIN, SIGNED_BYTES_MAX,
};
use decide::check_properties;
pub use decide::{check_telemetry, decide};
pub use document::is_exact;
pub use event::{Event, MessageQueued, SessionOpened, TelemetryRecorded, TwinSectionChanged};
pub(crate) use jobs::Settings;
pub use jobs::{place_of, JobId, Share, ShareAsk, ShareState, Shares, Standing, Why};
pub use messages::{check_message, DeadLetter, Message, Messages, Outcome, Queued, Settlement, PACKET_IDS, PUSHED_MAX};
pub use refusal::Refusal;
pub use rejections::{
    PublishPosition, RejectedMessage, RejectionCommand, RejectionEvent, Rejections, REJECTED_BYTES_MAX, REJECTIONS_MAX,
};
pub use restored::{after_restore, next_era, twin_version_after_restore, TWIN_VERSIONS_SKIPPED};
pub use state::{
    DeviceState, Due, Enrolled, Registration, SectionState, Session, Status, TelemetryHead, Twin, REFUSALS_KEPT,
};
pub use tombstone::VersionFloor;
pub use travel::{AnswerMore, CommandMore};
pub(crate) use twin::MODEL;
pub use twin::{check_section_write, desired_patch_json, told_section};
pub use window::Windows;
pub use wrapped::{KeyCare, NoChance, Owner, RootId, Wrapped, Wrapper, NONCE_BYTES};
