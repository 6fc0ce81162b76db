//! The two request/response nodes: `$cbs` accepts tokens, and `$management` describes event hubs.

use actors::time::Timestamp;
use cluster::audit::{AuditRecordKind, CLUSTER};
use node_auth::access::operation::Operation;
use node_auth::consumer_auth::{ConsumerAuthenticator, ConsumerRejection, FeedPrincipal};
use node_auth::identity::sas;
use node_base::audit::AuditDetails;
use node_base::clock::now;
use node_trace::rejections::RejectedOperation;

use super::access::{self, TokenGrant};
use super::client::{status, AmqpClient, AmqpCompletion, RequestNode};
use super::events::hub::{self, HubManagementRequest};
use super::rejections::{login_failed, management_failed};
use super::wire::performative::Error;
use super::wire::{AmqpBody, AmqpMessage, AmqpValue};

const PUT_TOKEN: &str = "put-token";
/// Maximum failed authentication attempts per connection.
const AUTH_FAILURES_MAX: u32 = 10;

/// A put-token request, and the scope of its token.
pub struct TokenRequest {
    channel: u16,
    message: AmqpMessage,
    path: String,
    expires: Option<Timestamp>,
}

impl AmqpClient {
    pub fn on_request(&mut self, channel: u16, node: RequestNode, message: AmqpMessage) {
        match node {
            RequestNode::Cbs => self.put_token(channel, message),
            RequestNode::Management => self.handle_management(channel, message),
        }
    }

    fn put_token(&mut self, channel: u16, message: AmqpMessage) {
        let property = |name: &str| {
            message
                .application_property(name)
                .and_then(AmqpValue::to_text)
                .unwrap_or_default()
        };
        let reply_to = message.properties.reply_to.clone();
        let token_text = match &message.body {
            AmqpBody::Value(value) => value.to_text().unwrap_or_default(),
            AmqpBody::Data(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        };
        if property("operation") != PUT_TOKEN {
            let reason = "the operation must be put-token";
            login_failed(self.peer_info.peer, false, reason);
            return self.respond(
                channel,
                (RequestNode::Cbs, reply_to.as_deref()),
                status(&message, 400, reason, AmqpValue::Null),
            );
        }
        let signature = sas::parse(&token_text);
        if let Some((host, device)) = signature.as_ref().and_then(sas::SasToken::device) {
            let host = host.map_or_else(|| self.hostname.clone(), str::to_owned);
            let device = device.as_str().to_owned();
            return self.authenticate_device(device, host, token_text, (channel, message));
        }
        let authenticator = self.shared.authenticator.clone();
        let verdict = authenticate_token(&authenticator, &token_text, signature.as_ref());
        let request = TokenRequest {
            channel,
            message,
            path: signature
                .as_ref()
                .map(|token| resource_path(&token.resource))
                .unwrap_or_default(),
            expires: signature.as_ref().map(|token| token.expires_at),
        };
        // A valid token takes effect before the next frame. Others are checked again, with limited concurrency.
        if !matches!(verdict, Err(ConsumerRejection::Denied(_))) {
            return self.respond_to_put_token(request, verdict);
        }
        if self.token_checks >= AUTH_FAILURES_MAX {
            // Without that check, a new token cannot be distinguished from an invalid one.
            return self.respond_to_put_token(request, Err(ConsumerRejection::Unavailable));
        }
        self.token_checks += 1;
        self.completions.push(Box::pin(async move {
            let verdict = authenticator
                .authenticate(|authenticator| authenticate_token(authenticator, &token_text, signature.as_ref()))
                .await;
            AmqpCompletion::TokenChecked(Box::new((request, verdict)))
        }));
    }

    pub fn respond_to_put_token(&mut self, request: TokenRequest, verdict: Result<FeedPrincipal, ConsumerRejection>) {
        let TokenRequest {
            channel,
            message,
            path,
            expires,
        } = request;
        let (code, reason) = match verdict.and_then(|principal| {
            self.grant(TokenGrant {
                principal,
                path,
                expires,
            })
        }) {
            Ok(()) => (200, "OK".to_owned()),
            Err(ConsumerRejection::Denied(reason)) => {
                login_failed(self.peer_info.peer, false, &reason);
                self.record_auth_failure();
                (401, reason)
            }
            // SDKs report every error status of `$cbs` as an authentication failure, and reconnect after a close.
            Err(retryable) => return self.close(access::error(&retryable)),
        };
        let response = status(&message, code, &reason, AmqpValue::Null);
        self.respond(
            channel,
            (RequestNode::Cbs, message.properties.reply_to.as_deref()),
            response,
        );
    }

    /// Records a failed authentication in the audit log. Too many failures close the connection.
    pub fn record_auth_failure(&mut self) {
        let by = self.audit_origin("AMQP sign-in");
        self.shared
            .audit
            .note((CLUSTER, AuditRecordKind::Refused), by, AuditDetails::default(), now());
        self.auth_failures += 1;
        if self.auth_failures >= AUTH_FAILURES_MAX {
            self.close(Error::new(
                "amqp:unauthorized-access",
                "too many failed authentication attempts",
            ));
        }
    }

    fn handle_management(&mut self, channel: u16, message: AmqpMessage) {
        let property = |name: &str| {
            message
                .application_property(name)
                .and_then(AmqpValue::to_text)
                .unwrap_or_default()
        };
        let reply_to = message.properties.reply_to.clone();
        let name = property("name");
        // Some clients present a token for the management node only.
        let tenant = match self.authorize(&format!("{name}/$management"), Operation::ReadFeed) {
            Ok(principal) => principal.tenant,
            Err(error) if error.condition == access::SERVER_BUSY => return self.close(error),
            Err(error) => {
                self.report_error(RejectedOperation::Request, "$management", &error);
                let response = status(&message, 401, &error.description, AmqpValue::Null);
                return self.respond(channel, (RequestNode::Management, reply_to.as_deref()), response);
            }
        };
        let query = HubManagementRequest {
            operation: property("operation"),
            kind: property("type"),
            partition: message.application_property("partition").and_then(AmqpValue::to_text),
            name,
        };
        let backend = self.shared.backend.clone();
        let peer = self.peer_info.peer;
        self.completions.push(Box::pin(async move {
            let (code, result) = hub::handle(&*backend, tenant, query).await;
            let (reason, body) = match result {
                Ok(body) => ("OK".to_owned(), body),
                Err(reason) => {
                    management_failed(peer, code, &reason);
                    (reason, AmqpValue::Null)
                }
            };
            AmqpCompletion::Response {
                channel,
                node: RequestNode::Management,
                reply_to,
                message: Box::new(status(&message, code, &reason, body)),
            }
        }));
    }
}

fn authenticate_token(
    authenticator: &ConsumerAuthenticator,
    token: &str,
    signature: Option<&sas::SasToken>,
) -> Result<FeedPrincipal, ConsumerRejection> {
    match signature {
        Some(signature) => authenticator.sign_in_sas(signature),
        None if authenticator.is_token(token) => authenticator.sign_in("", token),
        None => {
            let reason = "the token is neither a shared access signature nor a token of this cluster";
            Err(ConsumerRejection::Denied(reason.to_owned()))
        }
    }
}

/// The path of a signature's resource, without the host.
fn resource_path(resource: &str) -> String {
    let rest = resource.split_once("://").map_or(resource, |(_, rest)| rest);
    let path = rest.split_once('/').map_or("", |(_, path)| path);
    path.trim_matches('/').to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_scope_is_its_resource_path() {
        for (resource, path) in [
            ("sb://hub.test/Telemetry/", "telemetry"),
            (
                "amqps://hub.test/telemetry/ConsumerGroups/g",
                "telemetry/consumergroups/g",
            ),
            ("hub.test", ""),
            ("https://hub.test", ""),
        ] {
            assert_eq!(resource_path(resource), path, "{resource}");
        }
    }
}
