//! Determines the destination of a response: the topic with the request id or, in MQTT 5, the request's response topic
//! and correlation data.

use actors::id::DeviceId;
use actors::wire::topic::{self, TopicError};
use bytes::Bytes;
use node_auth::identity::dialect::ResponseTarget;
use rmqtt_codec::types::Publish;
use rmqtt_codec::v5::{PublishAckReason, PublishProperties};

use super::profile::ProfileReply;

/// Maximum size of correlation data, which is held in memory until the response is sent.
const CORRELATION_BYTES_MAX: usize = 4 * 1024;

#[derive(Debug, PartialEq, Eq)]
pub enum ResponseTo {
    Dialect {
        to: ResponseTarget,
        correlation: Option<Bytes>,
    },
    Profile(ProfileReply),
}

impl ResponseTo {
    /// Determines the destination for a request to `device`. `by_rid` is the destination derived from the request id,
    /// if there is one.
    ///
    /// # Errors
    /// Returns the PUBACK reason and a metric label if the destination is missing or not allowed.
    pub fn of(
        device: &DeviceId,
        by_rid: Option<ResponseTarget>,
        publish: &Publish,
    ) -> Result<Self, (PublishAckReason, &'static str)> {
        let properties = publish.properties.as_ref();
        let correlation = properties.and_then(|p| p.correlation_data.as_ref());
        if correlation.is_some_and(|data| data.len() > CORRELATION_BYTES_MAX) {
            return Err((PublishAckReason::QuotaExceeded, "correlation_too_large"));
        }
        let response_topic = properties.and_then(|p| p.response_topic.as_ref());
        let to = match (response_topic, by_rid) {
            (Some(response_topic), _) => {
                topic::check_own_topic(device, response_topic).map_err(|error| match error {
                    TopicError::Foreign => (PublishAckReason::NotAuthorized, "foreign_response_topic"),
                    _ => (PublishAckReason::TopicNameInvalid, "response_topic"),
                })?;
                ResponseTarget::Topic(response_topic.to_string())
            }
            (None, Some(by_rid)) => by_rid,
            (None, None) => return Err((PublishAckReason::TopicNameInvalid, "no_response_topic")),
        };
        // Copy the data, which would otherwise keep the whole packet's buffer alive.
        let correlation = correlation.map(|data| Bytes::copy_from_slice(data));
        Ok(Self::Dialect { to, correlation })
    }
}

/// The properties of a response that carries this correlation data.
pub fn correlated(correlation: Bytes) -> Box<PublishProperties> {
    Box::new(PublishProperties {
        correlation_data: Some(correlation),
        ..PublishProperties::default()
    })
}
