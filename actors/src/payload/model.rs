//! Relates messages to device models.

use std::sync::{Arc, LazyLock};

use dtdl::{ContentKind, DeviceModel, ModelField, ModelLibrary};

use super::{DecoderSet, StandingAssignment};
use crate::device::TelemetryMessage;

/// The property in which Azure's SDKs name the component, over MQTT and over AMQP.
pub(crate) const COMPONENT_PROPERTIES: [&str; 2] = ["$.sub", "dt-subject"];

/// What a tenant has defined about its payloads.
#[derive(Clone, Debug, Default)]
pub struct TenantSchemas {
    pub decoders: DecoderSet,
    pub models: Arc<ModelLibrary>,
    /// In order of precedence: the newest first.
    pub assignments: Vec<Arc<StandingAssignment>>,
}

impl TenantSchemas {
    pub fn none() -> &'static Self {
        static NONE: LazyLock<TenantSchemas> = LazyLock::new(TenantSchemas::default);
        &NONE
    }
}

/// The component of the device's model that sent the message.
pub fn component_of(message: &TelemetryMessage) -> Option<&str> {
    let property = message
        .properties
        .iter()
        .find(|(name, _)| COMPONENT_PROPERTIES.contains(&name.as_str()));
    property.map(|(_, component)| component.as_str())
}

/// Looks up a path below `body`, which may start with the name of the component that sent the message.
pub fn lookup_in_component<T>(
    component: Option<&str>,
    steps: &[String],
    get: impl Fn(&[String]) -> Option<T>,
) -> Option<T> {
    get(steps).or_else(|| match steps {
        [first, rest @ ..] if Some(first.as_str()) == component && !rest.is_empty() => get(rest),
        _ => None,
    })
}

/// The telemetry at a path below `body`. `None` if components define it with different units.
pub fn telemetry_field<'a>(model: &'a DeviceModel, steps: &[String]) -> Option<&'a ModelField> {
    let is_at_path = |field: &&ModelField| field.path == steps || field.component.iter().chain(&field.path).eq(steps);
    let mut fields = model
        .fields()
        .iter()
        .filter(|field| field.kind == ContentKind::Telemetry)
        .filter(is_at_path);
    fields
        .next()
        .filter(|first| fields.all(|other| other.unit == first.unit))
}
