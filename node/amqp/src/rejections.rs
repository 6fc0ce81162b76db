//! Describes rejected AMQP clients, links and messages for [`node_trace::rejections`].
//!
//! The MQTT gateway reports what it rejects of a bridged device, so this module omits those errors.

use node_base::client_address::ClientAddress;
use node_trace::rejections::{report, ClientRejection, RejectedOperation};

use super::access::{SERVER_BUSY, UNAUTHORIZED};
use super::address::{self, AmqpAddress};
use super::client::{AmqpClient, AmqpLinkId, LinkPurpose};
use super::connection::AmqpConnectionError;
use super::wire::performative::Error;
use super::wire::Attach;

const PROTOCOL: &str = "amqp";

/// Reports an error that has ended a connection.
pub fn connection_failed(peer: ClientAddress, error: &AmqpConnectionError) {
    let rejection = match error {
        AmqpConnectionError::Io(_) => return,
        AmqpConnectionError::UnsupportedProtocol(header) if header.starts_with(b"AMQP") => {
            ClientRejection::connection("amqp_version")
        }
        AmqpConnectionError::UnsupportedProtocol(header) => ClientRejection::wrong_protocol(header),
        AmqpConnectionError::Malformed(_) => {
            ClientRejection::new(RejectedOperation::Session, "amqp_protocol").detail(error)
        }
        AmqpConnectionError::TimedOut(_) => {
            ClientRejection::new(RejectedOperation::Session, "amqp_limit").detail(error)
        }
    };
    report(|| rejection.over(PROTOCOL, peer.socket()));
}

/// Reports a failed SASL exchange or put-token request.
pub fn login_failed(peer: ClientAddress, is_retryable: bool, detail: &str) {
    let reason = if is_retryable {
        "consumer_busy"
    } else {
        "amqp_unauthorized"
    };
    report(|| {
        ClientRejection::connection(reason)
            .over(PROTOCOL, peer.socket())
            .detail(detail)
    });
}

/// Reports a `$management` request that has failed with this HTTP status.
pub fn management_failed(peer: ClientAddress, status: i32, detail: &str) {
    let reason = if status >= 500 { "consumer_busy" } else { "amqp_address" };
    report(|| {
        ClientRejection::new(RejectedOperation::Request, reason)
            .over(PROTOCOL, peer.socket())
            .subject("$management")
            .detail(detail)
    });
}

impl AmqpClient {
    pub fn report_close(&self, error: &Error) {
        // The gateway reports the first, and `connection_failed` the second.
        if !matches!(&*error.condition, "amqp:connection:forced" | "amqp:decode-error") {
            self.report_error(RejectedOperation::Session, "", error);
        }
    }

    pub fn report_refused_attach(&self, attach: &Attach, error: &Error) {
        // IoT Hub clients expect the redirect.
        if error.condition != "amqp:link:redirect" {
            self.report_error(link_operation(attach.receives), attach.address(), error);
        }
    }

    /// Reports a link that the node is about to detach.
    pub fn report_detach(&self, at: AmqpLinkId, error: &Error) {
        let link = self.links().find(|(id, _)| *id == at);
        if let Some((_, link)) = link.filter(|(_, link)| !matches!(link.purpose, LinkPurpose::Device(..))) {
            self.report_error(link_operation(link.receives), &link.address, error);
        }
    }

    pub fn report_refused_transfer(&self, at: AmqpLinkId, error: &Error) {
        let Some((_, link)) = self.links().find(|(id, _)| *id == at) else {
            return;
        };
        let is_from_gateway = matches!(link.purpose, LinkPurpose::Device(..)) && error.condition == "amqp:not-allowed";
        if is_from_gateway {
            return;
        }
        match &*error.condition {
            UNAUTHORIZED | SERVER_BUSY => self.report_error(RejectedOperation::Message, &link.address, error),
            _ => report(|| self.describe_error(RejectedOperation::Message, "amqp_message", &link.address, error)),
        }
    }

    pub fn report_error(&self, operation: RejectedOperation, address: &str, error: &Error) {
        let reason = match &*error.condition {
            UNAUTHORIZED => "amqp_unauthorized",
            SERVER_BUSY | "com.microsoft:timeout" | "com.microsoft:device-container-throttled" => "consumer_busy",
            "amqp:resource-limit-exceeded" => "amqp_limit",
            "amqp:link:stolen" => "amqp_link_stolen",
            _ => "amqp_address",
        };
        report(|| self.describe_error(operation, reason, address, error));
    }

    fn describe_error(
        &self,
        operation: RejectedOperation,
        reason: &'static str,
        address: &str,
        error: &Error,
    ) -> ClientRejection {
        let device = match address::parse(address) {
            Ok(AmqpAddress::Device(device, _)) => device,
            _ => String::new(),
        };
        // A query may contain a signature.
        let path = address.split('?').next().unwrap_or_default();
        ClientRejection::new(operation, reason)
            .over(PROTOCOL, self.peer_info.peer.socket())
            .client(&device)
            .subject(path)
            .detail(&error.description)
    }
}

fn link_operation(is_receiver: bool) -> RejectedOperation {
    if is_receiver {
        RejectedOperation::Subscription
    } else {
        RejectedOperation::Message
    }
}
