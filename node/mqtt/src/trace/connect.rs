//! Attributes a CONNECT to a traced device before it is authenticated, and even if it cannot be decoded.

use node_auth::identity::{azure, sas};
use node_base::client_address::ClientAddress;
use node_trace::{redact, DeviceTracer, TraceEventKind};

use super::packets::string;
use crate::connect::MqttConnectRequest;
use crate::proto::MqttProtocol;
use crate::shared::GatewayContext;
use crate::socket::{front, PacketFrame, Socket};
use crate::stream::ClientStream;
use crate::{peek, registrant};

/// Records the attempt, and returns the tracer for its outcome.
pub(crate) fn attempt(
    shared: &GatewayContext,
    (socket, peer): (&Socket<ClientStream>, ClientAddress),
    protocol: &MqttProtocol,
    request: &MqttConnectRequest,
) -> Option<DeviceTracer> {
    if !socket.trace.is_active {
        return None;
    }
    let (stream, username) = (socket.stream(), request.username.as_deref());
    let (tracer, target) = if let Some((scope, id)) = username.and_then(registrant::parse_username) {
        let scope = shared.registrar.as_ref().and_then(|registrar| registrar.scope(scope));
        (
            DeviceTracer::of_registration(scope.map(|it| it.tenant), id)?,
            " for provisioning".to_owned(),
        )
    } else {
        let tenants = shared.devices.tenants().borrow().clone();
        let tenant = shared
            .authenticator
            .named_tenant(username, &request.client_id, stream.dialled(), &tenants);
        let name = username.and_then(|name| azure::parse(name, &request.client_id));
        // The user name may name the device while the client id is wrong.
        let by_name = || DeviceTracer::of_claim(tenant, &name.as_ref().filter(|it| it.module.is_none())?.device);
        let tracer =
            DeviceTracer::of_claim(tenant, &request.client_id.replacen('/', "/modules/", 1)).or_else(by_name)?;
        (
            tracer,
            name.map(|it| format!(" host={}", redact::host(&it.host)))
                .unwrap_or_default(),
        )
    };
    let credentials = match request.password.as_deref().unwrap_or_default() {
        [] if stream.certificates().is_empty() => "none",
        [] => "certificate",
        password if std::str::from_utf8(password).is_ok_and(sas::is_token) => "token",
        _ => "password",
    };
    let detail = format!(
        "CONNECT{target} version={} tls={} credentials={credentials} keep_alive={}s clean_start={} will={}",
        protocol.name(),
        stream.is_private(),
        request.keep_alive_secs,
        request.clean_start,
        request.will.is_some(),
    );
    let tracer = tracer.over(socket.trace.protocol(), peer);
    tracer.record(TraceEventKind::Connect, &detail);
    Some(tracer)
}

/// The tracer for the CONNECT in the input, in case it turns out to be invalid. Its tenant is unknown.
pub(crate) fn undecoded<S>(socket: &Socket<S>, peer: ClientAddress) -> Option<DeviceTracer> {
    let id = socket.trace.is_active.then(|| client_id(&socket.input))??;
    Some(DeviceTracer::of_claim(None, id)?.over(socket.trace.protocol(), peer))
}

pub(crate) fn client_id(input: &[u8]) -> Option<&str> {
    let PacketFrame::Packet {
        first: 0x10, header, ..
    } = front(input)
    else {
        return None;
    };
    let (_, rest) = string(&input[header..])?;
    // Level, flags and keep-alive.
    let ([level, ..], mut rest) = rest.split_first_chunk::<4>()?;
    if level & 0x7f == 5 {
        let (length, properties) = peek::number(rest)?;
        rest = properties.get(length..)?;
    }
    string(rest).map(|(id, _)| id)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn fuzzed_connect_keeps_its_client_id(rest: Vec<u8>, cut in 0..14usize) {
            for start in [&b"\x10\x7f\0\x06MQIsdp\x03\0\0\0\0\x01a"[..], b"\x10\x7f\0\x04MQTT\x05\0\0\0\x01\xff\0\x01a"] {
                let packet = [start, &rest].concat();
                prop_assert_eq!(client_id(&packet), Some("a"));
                client_id(&[&start[..cut], &rest].concat());
            }
        }
    }
}
