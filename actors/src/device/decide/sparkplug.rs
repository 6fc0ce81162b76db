//! Keeps the latest Sparkplug B birth of a device, and applies it to deaths, commands, and data that its connection
//! could not resolve (`docs/internals/adr/0158`).

use std::sync::Arc;

use super::DecisionContext;
use crate::device::{CloudToDeviceMessage, Event, ProfileEvent, Refusal, TelemetryMessage};
use crate::level::Level;
use crate::payload::sparkplug::{
    is_sparkplug, BirthTable, SparkplugPayload, METRICS_PROPERTY, NAME_PROPERTY, STALE_DEATH_STREAM,
};

impl DecisionContext<'_> {
    /// Completes a message that is about to be stored. Returns the event that follows it, if the birth changes.
    pub(super) fn resolve_sparkplug(&self, message: &mut TelemetryMessage, is_uploaded: bool) -> Option<Event> {
        if !is_sparkplug(message) {
            // The child's gateway device has another profile now.
            let is_former_child = self.state.birth().is_some() && self.state.profile_name().is_none();
            return is_former_child.then(|| ProfileEvent::BirthChanged(None).into());
        }
        let is_resolved = is_uploaded || message.properties.iter().any(|(name, _)| name == METRICS_PROPERTY);
        let payload = || SparkplugPayload::parse(&message.body).ok();
        match message.stream.as_str() {
            "NBIRTH" | "DBIRTH" => {
                let has_profile = self.state.profile_name().is_some() || self.state.profile.is_some();
                // Upstream does not see the session of a child on an edge.
                let may_store = has_profile || is_uploaded && self.policy.active_jobs.level >= Level::PROFILES;
                let table = BirthTable::of(&payload().filter(|_| may_store)?);
                let is_new = self.state.birth() != Some(&table);
                return is_new.then(|| ProfileEvent::BirthChanged(Some(Arc::new(table))).into());
            }
            "NDATA" | "DDATA" if !is_resolved => {
                let (properties, _) = self.state.birth()?.annotate(&payload()?);
                message.properties.extend(properties);
            }
            "NDEATH" if !is_uploaded && !self.state.birth()?.is_ended_by(payload().as_ref()) => {
                STALE_DEATH_STREAM.clone_into(&mut message.stream);
            }
            _ => {}
        }
        None
    }

    /// The message with the type of its metric, for a connection that has no birth. `None` for other devices.
    pub(super) fn typed_command(
        &self,
        message: &CloudToDeviceMessage,
    ) -> Result<Option<CloudToDeviceMessage>, Refusal> {
        let Some(birth) = self.state.birth() else {
            return Ok(None);
        };
        let name = message.properties.iter().find(|(name, _)| name == NAME_PROPERTY);
        let name = name.map(|(_, metric)| metric.as_str());
        let encoded = birth.encode_command(name, &message.body, self.now);
        encoded.map_err(|reason| Refusal::MessageInvalid { reason })?;
        let mut typed = message.clone();
        typed.properties.retain(|(name, _)| name != METRICS_PROPERTY);
        typed.properties.extend(name.and_then(|name| birth.type_property(name)));
        Ok(Some(typed))
    }
}
