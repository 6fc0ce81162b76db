//! Maps the reason code of a rejection to its explanation and its fix.
//!
//! The texts contain placeholders for the node's addresses, `{read_token}` for a command substitution that reads its
//! token, `{id}` for the client's device id, `{topic_id}` for that in the topic, `{device}` for the client's id with
//! the options that select its node and tenant, `{target}` for these options, `{dir}` for the first, and `{detail}`.

pub struct RejectionFix {
    pub reasons: &'static [&'static str],
    pub cause: &'static str,
    pub advice: &'static str,
}

/// The reasons for subscriptions that MQTT grants, although no message can match them.
pub const GRANTED_FILTERS: [&str; 2] = ["own_telemetry_filter", "unmatchable_filter"];

/// The entry for `reason`, or a general one.
pub fn find(reason: &str) -> &'static RejectionFix {
    FIXES.iter().find(|it| it.reasons.contains(&reason)).unwrap_or(&OTHER)
}

const fn fix(reasons: &'static [&'static str], cause: &'static str, advice: &'static str) -> RejectionFix {
    RejectionFix { reasons, cause, advice }
}

static OTHER: RejectionFix = fix(
    &[],
    "the node did not accept it{detail}",
    "repeat it while `holdfast device trace {device}` runs",
);

#[rustfmt::skip]
static FIXES: &[RejectionFix] = &[
    // Ports and transports.
    fix(&["wrong_protocol"], "the client does not speak the protocol of this port{detail}", "use one of {ports}"),
    fix(&["tls_on_plain_port"], "the client started TLS on a port without TLS",
        "turn TLS off (Kafka: SASL_PLAINTEXT, PostgreSQL: sslmode=disable), or trust {ca} and use one of {tls_ports}"),
    fix(&["plain_on_tls_port"], "the client did not start TLS on a TLS port",
        "turn TLS on and trust {ca}, or use one of {ports}"),
    fix(&["tls_timeout"], "the client did not complete the TLS handshake in time",
        "start TLS immediately after connecting, or use one of {ports}"),
    fix(&["tls_failed"], "the TLS handshake failed{detail}",
        "trust {ca} (mosquitto: --cafile, curl: --cacert), use TLS 1.2 or 1.3, and present no certificate of another CA"),
    fix(&["http_on_mqtt_port"], "the client sent an HTTP request to the MQTT port",
        "use {ws} for MQTT over WebSocket, and {http} for the HTTP API"),
    fix(&["mqtt_on_websocket_port"], "the client sent MQTT without a WebSocket to the WebSocket port",
        "connect to {mqtt}, or use the client's WebSocket transport"),
    fix(&["websocket_on_http_port"], "this port serves the HTTP API, not MQTT over WebSocket", "connect to {ws}"),
    fix(&["not_http"], "the client sent something other than plain HTTP/1.1 to the HTTP port",
        "use one of {ports}; for TLS, use {https}"),
    fix(&["websocket_refused"], "the WebSocket upgrade failed{detail}",
        "connect to {ws} with the subprotocol mqtt; the HTTP API is at {http}"),
    fix(&["text_message", "broken_frame"], "the client sent a text frame or an invalid WebSocket frame",
        "send MQTT packets in binary frames, with an MQTT client library"),
    fix(&["not_mqtt", "first_packet_not_connect"], "the first packet is not an MQTT CONNECT",
        "connect with an MQTT 3.1.1 or 5 client; the HTTP API is at {http}"),
    fix(&["connect_timeout"], "the client sent no complete CONNECT in time",
        "send CONNECT immediately after connecting"),
    // CONNECT.
    fix(&["unsupported_protocol"], "the MQTT protocol version is not supported",
        "use MQTT 3.1, 3.1.1 or 5 (mosquitto: -V 311 or -V 5)"),
    fix(&["no_client_id"], "the client has neither a client id, which names a device, nor a valid API token",
        "set a client id (mosquitto: -i lamp-1); to read the messages of all devices, pass any user name and the \
         current token as password (-u app -P \"{read_token}\")"),
    fix(&["bad_client_id"], "the client id is not a valid device id, or the user name names another device",
        "use at most 128 letters, digits and - . _ : as the client id, such as lamp-1"),
    fix(&["bad_auth_method"], "MQTT 5 enhanced authentication is not supported", "remove the authentication method"),
    fix(&["will_topic"], "the topic of the will is not a telemetry topic of this device",
        "set the will topic to devices/{id}/telemetry/status, or remove the will"),
    fix(&["profile_unknown", "profile_deleted"], "the device's profile does not exist",
        "create it with `holdfast profile put FILE {target}`, or choose another with `holdfast device update --profile NAME {device}`"),
    fix(&["will_invalid"], "the will is not valid telemetry", "shorten its payload and its properties"),
    fix(&["quarantined"], "the stored state of the device is corrupt",
        "use another device id, and see `holdfast status {dir}`"),
    // Authentication.
    fix(&["not-from-this-machine"], "a development node accepts only clients on this machine",
        "connect from this machine to 127.0.0.1 (from a container: use the host's network), or see \
         docs/operate/production.md"),
    fix(&["unknown-host"], "the host in the user name is unknown",
        "use a host of the tenant or of azure.hub_hosts, or omit the user name"),
    fix(&["unknown-tenant"], "the user name or a header names a tenant that is unknown or disabled",
        "omit the user name or the tenant, or name one that `holdfast tenant list {dir}` shows"),
    fix(&["malformed-token", "token-of-another", "token-ended"],
        "the device's token is malformed, has expired, or is for another device or host",
        "create one with `holdfast device token {device}`"),
    fix(&["key-in-the-clear"], "the client logged in without TLS from another machine",
        "connect to {mqtts}, or add its network to listen.plaintext_networks"),
    fix(&["too-many-failures", "too_many_failures"], "too many logins of the device have failed",
        "correct its password, or set one with `holdfast device update --password-file FILE {device}`"),
    fix(&["certificate-expired", "certificate-not-yet-valid"], "the client certificate is not valid at this time",
        "issue a new certificate, and check the clocks"),
    fix(&["not-proven", "not_authorised"], "the device is disabled or deleted, or its credentials are missing or wrong",
        "if it is disabled, run `holdfast device enable {device}`; a device with keys needs the output of \
         `holdfast device token {device}` as its password"),
    fix(&["disabled"], "the device is disabled", "enable it with `holdfast device enable {device}`"),
    fix(&["application_not_authorised"], "the API token is not valid on this node, or does not permit this",
        "use the token that this node printed when it started, and a client id that no other token uses"),
    fix(&["registration_failed"], "the device failed to register{detail}",
        "use the registration id as the client id, and the id scope and key of an enrollment; see \
         `holdfast enrollment list {target}`"),
    fix(&["registration_topic"], "a provisioning connection can use only the topics under $dps/registrations/",
        "after the registration, connect again as the device"),
    // Subscriptions.
    fix(&["wildcard_filter", "shared_subscription", "foreign_filter"],
        "without this node's current token as its password, a client is a device, and can read only its own topics",
        "subscribe under devices/{id}/; to read the messages of all devices, connect with any user name and the token \
         as password (mosquitto: -u app -P \"{read_token}\"), or run `holdfast feed tail {target}`"),
    fix(&["own_telemetry_filter"], "telemetry goes to applications, and is never sent back to a device",
        "connect with any user name and the token as password (mosquitto: -u app -P \"{read_token}\"), or run \
         `holdfast feed tail {target}`"),
    fix(&["unmatchable_filter"], "the filter matches no topic that this node publishes",
        "subscribe to devices/+/telemetry/# or devices/+/changes/#"),
    fix(&["unknown_filter"], "the filter is outside the topics of this device",
        "subscribe under devices/{id}/, such as devices/{id}/messages/#; with an Azure user name, use Azure's filters"),
    fix(&["invalid_filter"], "the topic filter is malformed or too long",
        "use + only as a whole level, and # only as the last level"),
    fix(&["application_limit"], "the client has too many subscriptions or groups, or feeds are disabled",
        "use fewer filters and shorter group names, and see `holdfast group list {target}`"),
    // Messages.
    fix(&["unknown_topic"], "devices cannot publish to this topic, so the message was not stored",
        "publish to devices/{id}/telemetry or devices/{id}/telemetry/STREAM; \
         `holdfast device rejected {device}` lists the rejected messages"),
    fix(&["unmatched_topic"], "no entry of the device's profile matches the topic, so the message was not stored",
        "add an entry to the profile, or set unmatched = \"store\""),
    fix(&["message_postponed", "not_rendered"], "the device's profile did not send a downlink{detail}",
        "compare the downward topics of the profile with the device's subscriptions"),
    fix(&["foreign_topic"], "the topic belongs to another device than the one that the client id names",
        "connect with the topic's device id as the client id (mosquitto: -i {topic_id}), or use topics under \
         devices/{id}/; a gateway's children must be registered with --gateway {id}; \
         `holdfast device rejected {device}` lists the rejected messages"),
    fix(&["qos2"], "QoS 2 is only for the messages of devices, from feature level 3",
        "publish with QoS 1 (mosquitto: -q 1)"),
    fix(&["stream_name", "nested_stream"], "the stream in the topic is invalid{detail}", "use a shorter topic"),
    fix(&["topic_name"], "the topic of a message is empty or contains a wildcard", "publish to devices/{id}/telemetry"),
    fix(&["topic_alias"], "the topic alias is unknown or above the maximum in the CONNACK", "send the full topic"),
    fix(&["application_publish"], "a client with an API token can only subscribe",
        "connect without the token, and with the device id as the client id"),
    fix(&["packet_too_large", "message_too_large", "too_large", "body_too_large"], "a size limit was exceeded{detail}",
        "send less data at a time; docs/reference/limits.md lists the limits"),
    fix(&["too_many_properties"], "there are too many user properties{detail}", "move them into the payload"),
    fix(&["too_many_children"], "the gateway acts for too many devices{detail}", "use more gateways"),
    fix(&["telemetry_invalid", "invalid_request"], "the message is invalid{detail}", "correct it, and send it again"),
    fix(&["twin_patch_invalid"], "the patch of the reported properties is invalid{detail}",
        "send a JSON object, such as {\"lit\":true}"),
    fix(&["refused"], "the device's state does not allow it{detail}",
        "check the limits in docs/reference/limits.md, and `holdfast device twin {device}`"),
    fix(&["no_response_topic", "response_topic", "foreign_response_topic"],
        "the request has no request id and no valid response topic",
        "append a request id to the topic, as in devices/{id}/twin/get/1 or devices/{id}/twin/reported/1, or set a \
         Response Topic under devices/{id}/"),
    fix(&["correlation_too_large"], "the correlation data exceeds 4 KiB", "shorten it"),
    fix(&["method_response_ignored"], "no method call waits for this response{detail}",
        "respond with the request id of the call, before the call times out"),
    fix(&["artifact_request_failed"], "the request for a firmware chunk failed{detail}",
        "check the image id with `holdfast artifact list {target}`, and request at most 4 chunks at a time"),
    // HTTP.
    fix(&["http_unauthenticated"], "the request has no valid token{detail}",
        "send the token that this node printed when it started (curl: -H \"Authorization: Bearer {read_token}\")"),
    fix(&["http_forbidden"], "the token does not permit this{detail}",
        "use the token that this node printed when it started, or a token of this device"),
    fix(&["device_not_found"], "the device is not registered; only MQTT connections register devices automatically",
        "register it with `holdfast device create {device}`"),
    fix(&["unknown_path"], "there is no such path, or it does not support this method",
        "POST telemetry to {http}/api/v1/devices/{id}/telemetry; an Azure device SDK needs MQTT or AMQP"),
    fix(&["certificate_enrollment_failed"], "the EST request failed{detail}",
        "check the device's credentials and its certificate request, and see `holdfast ca show {target}`"),
    fix(&["file_transfer_failed"], "the upload or download failed{detail}",
        "sign the request with the device's token, and use the address that the node returned before it expires"),
    // Kafka and PostgreSQL.
    fix(&["consumer_not_authorised"], "the node denied access{detail}",
        "use any user name, and as the password the token that this node printed when it started"),
    fix(&["consumer_busy"], "the node cannot serve the client at present{detail}",
        "try again; `holdfast status {dir}` shows the node's state, and `holdfast tenant list {dir}` the quotas"),
    fix(&["login_timeout"], "the client did not authenticate in time",
        "check that it speaks the protocol of this port, or use one of {ports}"),
    fix(&["kafka_sasl"], "the client did not authenticate with SASL PLAIN{detail}",
        "set security.protocol=SASL_PLAINTEXT and sasl.mechanism=PLAIN, with any user name and the token as password"),
    fix(&["kafka_version"], "the request is not supported{detail}",
        "let the client negotiate versions, and use it only as a consumer"),
    fix(&["unknown_feed"], "there is no such topic or partition{detail}",
        "read the topic telemetry or changes; the key of a record is its device id"),
    fix(&["read_only_feed"], "Kafka topics are read-only",
        "send telemetry to {mqtt}, or POST it to {http}/api/v1/devices/ID/telemetry"),
    fix(&["kafka_group"], "the consumer group request failed{detail}",
        "correct the consumer's settings, or use another group.id; `holdfast group list {target}` shows the groups"),
    fix(&["unknown_database"], "the database is not the token's tenant{detail}",
        "connect to {postgres}, or name a tenant that `holdfast tenant list {dir}` shows"),
    // AMQP.
    fix(&["amqp_version"], "the client does not speak AMQP 1.0; RabbitMQ clients use AMQP 0-9-1",
        "use an AMQP 1.0 client, such as an Azure SDK or Qpid Proton, or connect to {mqtt}"),
    fix(&["amqp_protocol"], "the client violated the AMQP protocol or a limit{detail}",
        "use an AMQP 1.0 client library, and messages of at most 512 KiB"),
    fix(&["amqp_unauthorized"], "the client has no valid token for this{detail}",
        "an application uses SASL PLAIN with any user name and the token as password; a device puts the output of \
         `holdfast device token {device}` to $cbs"),
    fix(&["amqp_address"], "the address is unknown or cannot be used in this way{detail}",
        "a device sends to /devices/{id}/messages/events; an application receives from \
         telemetry/ConsumerGroups/$Default/Partitions/0, and sends to /messages/devicebound"),
    fix(&["amqp_message"], "the message was not accepted{detail}",
        "send the body as data; a message for a registered device needs the property to=/devices/ID/messages/devicebound"),
    fix(&["amqp_limit"], "a timeout or a limit was reached{detail}",
        "keep the client's network loop running; docs/reference/limits.md lists the limits"),
    fix(&["amqp_link_stolen"], "another reader owns the partition{detail}",
        "give each application its own consumer group"),
    // Sessions and load.
    fix(&["malformed", "protocol", "second_connect", "unexpected_packet"], "the client violated the MQTT protocol",
        "set a password only with a user name; `holdfast device trace {device}` shows the packets"),
    fix(&["taken_over"], "another connection uses the same client id",
        "give each client its own id, or publish and subscribe on one connection"),
    fix(&["keep_alive"], "nothing arrived within 1.5 times the keep-alive",
        "run the client's network loop, or increase its keep-alive"),
    fix(&["slow_reader", "buffers_full", "too_many_requests"], "the client reads more slowly than the node sends",
        "read and acknowledge messages before sending more requests"),
    fix(&["busy", "tenant_quota", "too_many_connections"], "a quota of the tenant or a limit of the node is reached{detail}",
        "reduce the rate or the number of clients; `holdfast tenant list {dir}` shows the quotas"),
    fix(&["overload"], "the node is overloaded, and drops messages with QoS 0", "publish with QoS 1, or more slowly"),
    fix(&["disk_nearly_full", "edge_full", "memory_full"], "the node is short of disk space or memory",
        "free some; `holdfast status {dir}` shows which"),
    fix(&["unanswered", "missed_desired", "broken"], "the node failed to complete a request or a delivery in time",
        "connect again, and resend what was not acknowledged; `holdfast status {dir}` shows the node's state"),
    fix(&["unavailable", "draining", "redirected", "tenant_inactive"], "the node is starting, drained or stopping, or does not serve the tenant{detail}",
        "try again, and see `holdfast status {dir}`"),
];

#[cfg(test)]
mod tests {
    use super::*;

    /// The reason codes in the function of `source` that starts at `signature`.
    fn codes<'a>(source: &'a str, signature: &str) -> Vec<&'a str> {
        let functions = source.split(signature).skip(1);
        let bodies = functions.filter_map(|rest| rest.split("\n    }\n").next());
        bodies.flat_map(|body| body.split('"').skip(1).step_by(2)).collect()
    }

    #[test]
    fn every_reason_has_one_fix() {
        let mut reasons = codes(include_str!("../../mqtt/src/reasons.rs"), "fn label(self)");
        reasons.extend(codes(
            include_str!("../../auth/src/identity/auth_failure.rs"),
            "fn name(self)",
        ));
        assert!(reasons.len() > 30, "{reasons:?}");
        for source in [
            include_str!("../../amqp/src/rejections.rs"),
            include_str!("../../auth/src/tls/accept.rs"),
            include_str!("../../http/src/rejected_requests.rs"),
            include_str!("../../kafka/src/rejections.rs"),
            include_str!("../../mqtt/src/trace/rejections.rs"),
            include_str!("../../sql/src/postgres/rejections.rs"),
            include_str!("../../trace/src/rejections.rs"),
        ] {
            let is_code = |text: &&str| text.contains('_') && text.chars().all(|c| c == '_' || c.is_ascii_lowercase());
            reasons.extend(source.split('"').skip(1).step_by(2).filter(is_code));
        }
        // A listener, a prefix, and a client that leaves by itself.
        reasons.retain(|it| !["postgres_tls", "will_", "closed_before_connect"].contains(it));
        reasons.extend(FIXES.iter().flat_map(|it| it.reasons));
        for reason in reasons {
            let count = FIXES.iter().filter(|it| it.reasons.contains(&reason)).count();
            assert_eq!(count, 1, "{reason}");
        }
    }
}
