//! Reports registrations to device traces, with the reasons that are hidden from the client.

use node_trace::{DeviceTracer, TraceEventKind};
use tokio::time::Instant;

use super::{DeviceAssignment, Registrant, Registrar, RegistrationError};
use crate::identity::AuthFailure;

impl Registrant {
    /// Why [`Self::new`] returns `None`.
    pub const UNUSABLE: &str = "the id is invalid, or the credentials are missing, malformed or for another id";
}

impl Registrar {
    pub(super) fn trace(
        &self,
        registrant: &Registrant,
        result: &Result<DeviceAssignment, RegistrationError>,
        started: Instant,
    ) {
        if !node_trace::is_active() {
            return;
        }
        let tenant = Some(registrant.scope.tenant);
        let assigned = || DeviceTracer::of_claim(tenant, result.as_ref().ok()?.device.as_str());
        let Some(tracer) = DeviceTracer::of_registration(tenant, &registrant.id).or_else(assigned) else {
            return;
        };
        let outcome = match result {
            Ok(assignment) => format!("assigned as device {}", assignment.device),
            Err(RegistrationError::Unauthenticated) if self.enrollment(registrant, self.clock.now()).is_some() => {
                "an enrollment group accepts its credentials, but the device has other or revoked ones, or an \
                 individual enrollment"
                    .to_owned()
            }
            Err(RegistrationError::Unauthenticated) => {
                match AuthFailure::classify(&registrant.proof, self.clock.now(), self.tolerance_secs) {
                    AuthFailure::InvalidCredentials => "no enabled enrollment or device has its credentials".to_owned(),
                    failure => failure.to_string(),
                }
            }
            Err(error) => error.body()["message"].as_str().unwrap_or_default().to_owned(),
        };
        let kind = match result {
            Ok(_) => TraceEventKind::Request,
            Err(RegistrationError::RateLimited) => TraceEventKind::Throttled,
            Err(RegistrationError::Unavailable) => TraceEventKind::Failed,
            Err(_) => TraceEventKind::Refused,
        };
        let tracer = tracer.over("provisioning", &registrant.origin.0);
        tracer.record_timed(kind, &format!("registration: {outcome}"), Some(started.elapsed()));
    }
}
