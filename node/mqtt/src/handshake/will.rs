//! The third step of a CONNECT: converts the client's will into the message that the device actor stores.

use actors::device::{check_telemetry, Will};
use actors::level::Level;
use actors::wire::topic;
use node_auth::identity::{ClaimedIdentity, Dialect};

use super::attempt::ConnectAttempt;
use super::profile::ProfileRequest;
use crate::connect::WillRequest;
use crate::reasons::ConnectRejection;

impl ConnectAttempt<'_> {
    /// Returns the will in the client's dialect. If there is none, the device may still have a profile that maps it.
    pub(super) fn will(
        &self,
        identity: &ClaimedIdentity,
    ) -> Result<(Option<Will>, ProfileRequest<'_>), ConnectRejection> {
        let will = self.request.will.as_ref();
        let mut request = ProfileRequest {
            will,
            will_rejection: None,
            is_applicable: identity.dialect == Dialect::Native,
        };
        // Only a profile stores the state of a bridge.
        let will = will.filter(|will| !topic::is_bridge_state(&will.topic));
        match will.map(|will| will_of(identity, will)).transpose() {
            Ok(native) => Ok((native, request)),
            Err(rejection) if request.is_applicable && self.shared.devices.level() >= Level::PROFILES => {
                request.will_rejection = Some(rejection);
                Ok((None, request))
            }
            Err(rejection) => Err(rejection),
        }
    }
}

fn will_of(identity: &ClaimedIdentity, will: &WillRequest) -> Result<Will, ConnectRejection> {
    let target = identity.dialect.parse_publish(&identity.device, &will.topic);
    let target = target.map_err(|_| ConnectRejection::WillTopic)?;
    let telemetry = crate::publish::telemetry(target, will.content_type.as_ref(), &will.properties, &will.payload);
    let telemetry = telemetry.ok_or(ConnectRejection::WillTopic)?;
    check_telemetry(&telemetry).map_err(|_| ConnectRejection::WillInvalid)?;
    Ok(Will {
        delay_secs: will.delay_secs,
        telemetry,
    })
}
