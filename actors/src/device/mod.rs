//! The device state machine. `decide` validates a command and either rejects it or produces events, `apply` applies
//! events without business checks, and `answer` builds the response.
//!
//! All three are pure: the same state and input produce the same bytes on every replica.

mod answer;
mod apply;
mod assignment;
mod audit;
mod command;
mod component_marker;
mod credentials;
mod decide;
mod dedup;
mod document;
mod duplicates;
mod event;
mod exactly_once;
mod extensions;
mod failover;
mod fork;
mod issued;
pub mod jobs;
mod login;
mod messages;
mod password;
mod profile;
mod profile_session;
mod refusal;
mod rejections;
mod restored;
mod state;
mod tombstone;
mod twin;
mod twin_merge;
mod wrapped;

pub use answer::{
    answer, device_view, CommandResponse, ConnectionView, DeviceView, MessagesView, SectionView, TakenMessage, TwinView,
};
pub use apply::{apply, InvalidEvent};
pub use assignment::{AssignmentChange, ProfileAssignment};
pub use command::{
    CloseCause, Command, Fence, NewDevice, OpenSession, Policy, Precondition, PublishDelivery, Qos, SectionWrite,
    SessionSubscription, TelemetryMessage, TwinMatch, TwinSection, Will, WriteMode, WriteOrigin, EXPIRY_NEVER_SECS,
};
pub use component_marker::mark_components;
pub(crate) use component_marker::{mark_for_device, MARKER_KEY};
pub use credentials::{
    AuthProof, CredentialsKind, DeviceCredentials, SecretKey, Thumbprint, VerifiedCredential, KEY_BYTES_MAX,
    KEY_BYTES_MIN, SIGNED_BYTES_MAX,
};
use decide::check_properties;
pub use decide::{check_telemetry, decide, test_run_mark, TEST_RUN_MARK_PREFIX};
pub use dedup::DedupWindows;
pub use duplicates::Duplicate;
pub use event::{Event, MessageQueued, SessionOpened, TelemetryRecorded, TwinSectionChanged};
pub use exactly_once::{
    ExactlyOnceCommand, ExactlyOnceStep, PacketIdChanged, UnreleasedPacket, UnreleasedPackets, UNRELEASED_MAX,
};
pub use extensions::{CommandExtension, ResponseExtension};
pub use failover::{FailoverMark, RecoveredAlarm, RecoveredChanges, RecoveredState, RecoveryCommand};
pub use fork::{fork_event, unmerged_changes, SectionHistory, SectionStep, TwinFork, TwinForked, UnmergedChanges};
pub use issued::{DeviceCertificate, IssuedCredentials, VALID_CERTIFICATES_MAX};
pub(crate) use jobs::ConfigurationSettings;
pub use jobs::{
    rollout_position, ActiveJobSet, DeviceJobs, ExecutionReason, ExecutionRequest, ExecutionState, JobExecution, JobId,
};
pub use login::{InvalidLogin, Login, LoginDigest, LoginProof, LOGIN_BYTES_MAX, LOGIN_TOKEN_BYTES_MIN};
pub use messages::{
    check_message, CloudToDeviceMessage, DeadLetterEntry, DeliveryOutcome, MessageQueueState, QueuedMessage,
    Settlement, PACKET_IDS, PUSHED_MAX,
};
pub use password::{PasswordHash, PASSWORD_SALT_BYTES};
pub use profile::{DeviceProfileState, ProfileCommand, ProfileEvent};
pub use profile_session::{
    ProfileSessionCommand, ProfileSessionEvent, ProfileSessionState, SessionProfile, TopicVariables,
    PROFILE_SUBSCRIPTIONS_MAX,
};
pub use refusal::Refusal;
pub use rejections::{
    PublishPosition, RejectedMessage, RejectionCommand, RejectionEvent, RejectionLog, REJECTED_BYTES_MAX,
    REJECTIONS_MAX,
};
pub use restored::{after_restore, next_era, twin_version_after_restore, TWIN_VERSIONS_SKIPPED};
pub use state::{
    DeviceDeadlines, DeviceRegistration, DeviceSession, DeviceState, DeviceTwin, EnrollmentRecord, RegistrationStatus,
    SectionState, TelemetryHead, SESSION_REJECTIONS_MAX,
};
pub use tombstone::VersionFloor;
pub use twin::{announced_model, check_section_write, desired_patch_json, split_model, with_model};
pub(crate) use twin::{ASSIGNED, MODEL, STANDING};
pub use wrapped::{KeyOwner, KeyProtection, KeyWrapper, RandomUnavailableError, RootId, WrappedKey, NONCE_BYTES};
