//! The kinds of definition. Every property is an exhaustive match, so a new kind does not compile without it.

use actors::level::Level;
use actors::rules::LookupTable;
use serde::{Deserialize, Serialize};

use super::InvalidDefinition;

const NAME_CHARS_MAX: usize = 64;

/// The variant order is part of the storage format: append only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DefinitionKind {
    /// Forwards feed records to a destination.
    Route,
    /// A condition and its actions.
    Rule,
    /// Values that rules look up.
    Table,
    /// The state of the last restore.
    Restore,
    /// How long archived telemetry is kept.
    RetentionPolicy,
    /// A write that could not be reapplied after a failover.
    Conflict,
    /// The tenants to which an enrollment group assigns devices.
    Allocation,
    /// The name and [`actors::edge::EdgeOptions`] of an edge.
    Edge,
    /// The CA that issues a tenant's device certificates.
    DeviceCa,
    /// A DTDL interface, named by its id. Immutable.
    Model,
    /// An [`actors::payload::DecoderSpec`].
    Decoder,
    /// A [`crate::slo::Objective`].
    Slo,
    /// Panels of the console.
    Dashboard,
    /// Since when a root key is in use, named by its check value.
    RootKeyUse,
    /// The settings of the cluster or of a tenant, with their history.
    Settings,
    /// What the file of a node says about the settings of the cluster.
    NodeSettings,
    /// How long another stamp keeps the data of a tenant.
    StampRetention,
    /// The marker of an object store in a directory, named by the directory's path.
    StoreMarker,
    /// The leased record of a load test or drill, named by its id.
    TestRun,
    /// The test run that has drained a node, named by the node's id.
    TestDrain,
    /// The device CAs with which another stamp has served a tenant.
    StampDeviceRoots,
    /// The settings that upstream has for an edge, under its name.
    EdgeSettings,
    /// Whether a model is enforced, under its id.
    ModelSettings,
    /// An [`actors::payload::StandingAssignment`], under the id of its condition.
    ModelAssignment,
    /// Maps the topics of existing devices to telemetry, twin and commands.
    Profile,
}

/// Replicas enforce the limits when they apply a change, so changing one requires a feature level.
pub struct KindProperties {
    /// For messages and audit records.
    pub name: &'static str,
    /// The feature level from which the kind can be stored.
    pub level: Level,
    /// Per tenant.
    pub count_max: usize,
    /// Per definition.
    pub bytes_max: usize,
}

impl DefinitionKind {
    pub(super) const FIRST: Self = Self::Route;
    /// What this stamp records about another one for a tenant. A standby writes them too, and they are deleted with it.
    pub(crate) const OF_OTHER_STAMPS: [Self; 2] = [Self::StampRetention, Self::StampDeviceRoots];

    pub fn properties(self) -> KindProperties {
        let (name, level, count_max, bytes_max) = match self {
            Self::Route => ("route", Level::FEEDS, 100, 16 << 10),
            Self::Rule => ("rule", Level::RULES, 500, 16 << 10),
            Self::Table => ("table", Level::RULES, 32, LookupTable::BYTES_MAX),
            Self::Restore => ("restore", Level::RESTORE_PAUSE, 1, 1 << 10),
            Self::RootKeyUse => ("root key use", Level::PROBES, 10_000, 1 << 10),
            Self::RetentionPolicy => ("retention policy", Level::ARCHIVE, 16, 16 << 10),
            Self::Conflict => ("conflict", Level::STAMPS, 1_000, 16 << 10),
            Self::Allocation => ("allocation", Level::STAMPS, 1_000, 16 << 10),
            Self::Edge => ("edge", Level::EDGES, 1_000, 1 << 10),
            Self::EdgeSettings => ("edge settings", Level::UNATTENDED_EDGES, 1_000, 8 << 10),
            Self::DeviceCa => ("issuing", Level::SECURITY, 1, 64 << 10),
            Self::Model => ("model", Level::INSIGHT, 1_000, 256 << 10),
            Self::ModelSettings => ("model settings", Level::MODEL_ADOPTION, 1_000, 1 << 10),
            Self::ModelAssignment => ("model assignment", Level::MODEL_ADOPTION, 100, 16 << 10),
            Self::Decoder => ("decoder", Level::INSIGHT, 32, 256 << 10),
            Self::Profile => ("profile", Level::PROFILES, 64, 128 << 10),
            Self::Slo => ("slo", Level::METERING, 20, crate::slo::DEFINITION_BYTES_MAX),
            Self::Dashboard => ("dashboard", Level::DASHBOARDS, 100, 64 << 10),
            Self::Settings => ("settings", Level::SETTINGS, 1, 256 << 10),
            Self::NodeSettings => ("node settings", Level::SETTINGS, 1_024, 1 << 20),
            Self::StampRetention => ("stamp retention", Level::SETTINGS, 64, 4 << 10),
            Self::StampDeviceRoots => ("device roots", Level::STAMP_DEVICE_ROOTS, 64, 256 << 10),
            Self::StoreMarker => ("store marker", Level::PROBES, 1_000, 1 << 10),
            Self::TestRun => ("test run", Level::TEST_RUNS, 1_000, 256 << 10),
            Self::TestDrain => ("test drain", Level::TEST_RUNS, 1_000, 1 << 10),
        };
        KindProperties {
            name,
            level,
            count_max,
            bytes_max,
        }
    }

    pub fn name(self) -> &'static str {
        self.properties().name
    }

    /// Whether the kind is replicated with its tenant, as opposed to describing this cluster.
    pub fn belongs_to_tenant(self) -> bool {
        use DefinitionKind::*;
        match self {
            Restore | RootKeyUse | NodeSettings | StampRetention | StoreMarker | TestRun | TestDrain
            | StampDeviceRoots => false,
            Route | Rule | Table | RetentionPolicy | Conflict | Allocation | Edge | DeviceCa | Model | Decoder
            | Slo | Dashboard | Settings | EdgeSettings | ModelSettings | ModelAssignment | Profile => true,
        }
    }

    /// Whether the text can name a destination, which a standby then needs too.
    pub fn names_destinations(self) -> bool {
        use DefinitionKind::*;
        match self {
            Route | Rule | Slo => true,
            Table | Restore | RootKeyUse | RetentionPolicy | Conflict | Allocation | Edge | EdgeSettings | DeviceCa
            | Model | Decoder | Dashboard | Settings | NodeSettings | StampRetention | StoreMarker | TestRun
            | TestDrain | StampDeviceRoots | ModelSettings | ModelAssignment | Profile => false,
        }
    }

    /// Whether a write waits for the shard leaders, so that it applies to everything sent after the response.
    pub fn awaits_leaders(self) -> bool {
        use DefinitionKind::*;
        match self {
            Rule | Table | Model | ModelSettings | ModelAssignment | Decoder | Slo | Dashboard | Profile => true,
            Route | Restore | RootKeyUse | RetentionPolicy | Conflict | Allocation | Edge | EdgeSettings | DeviceCa
            | Settings | NodeSettings | StampRetention | StoreMarker | TestRun | TestDrain | StampDeviceRoots => false,
        }
    }

    /// Whether the text contains a secret. Audit records then show only its member `summary`, and errors quote nothing.
    pub fn has_secret(self) -> bool {
        use DefinitionKind::*;
        match self {
            DeviceCa => true,
            Route | Rule | Table | Restore | RootKeyUse | RetentionPolicy | Conflict | Allocation | Edge
            | EdgeSettings | Model | Decoder | Slo | Dashboard | Settings | NodeSettings | StampRetention
            | StoreMarker | TestRun | TestDrain | StampDeviceRoots | ModelSettings | ModelAssignment | Profile => false,
        }
    }

    pub fn check_name(self, name: &str) -> Result<(), InvalidDefinition> {
        use DefinitionKind::*;
        let subject = match self {
            Route => "a route name",
            Edge | EdgeSettings => "the name of an edge",
            Rule | Table | Decoder | Slo | Dashboard | Profile => "a name",
            // These names are generated, or validated with the content.
            Restore | RootKeyUse | RetentionPolicy | Conflict | Allocation | DeviceCa | Model | Settings
            | NodeSettings | StampRetention | StoreMarker | TestRun | TestDrain | StampDeviceRoots | ModelSettings
            | ModelAssignment => return Ok(()),
        };
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if (1..=NAME_CHARS_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
            return Ok(());
        }
        let reason = format!("{subject} must have 1 to {NAME_CHARS_MAX} letters, digits and -._");
        Err(InvalidDefinition(reason))
    }
}
