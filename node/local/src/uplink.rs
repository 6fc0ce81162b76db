//! The route from an edge to its upstream cluster, and the requests that the drill `edge-scope` forges on it.

use actors::device::{SectionWrite, TelemetryMessage, TwinSection};
use actors::edge::{EdgeQueue, EdgeRecord, RecordBody, StateRecord, TwinProposal};
use actors::id::DeviceId;
use actors::wire::codec;
use chaos::edge_site::EdgeSite;
use chaos::harness::HarnessError;
use chaos::scripted::edges::{ForgedOutcome, ForgedRequest, ForgedUplink};
use node_auth::https::ca_file;
use node_config::edge::EdgeSection;
use node_edge::protocol::{
    decode_response, DeviceFetch, EdgeError, EdgeRequest, FetchResult, OutboxRow, UploadResponse, UploadRow,
};
use node_edge::UplinkTransport as _;
use node_link::edge::{EdgeAccess, SecretKind, UplinkClient, UplinkRoute};
use node_link::HttpProxy;
use serde::de::DeserializeOwned;

/// Reads the key and the certificates that the section names.
///
/// # Errors
/// Names the key whose file or value is unusable.
pub fn uplink_route(section: &EdgeSection) -> Result<UplinkRoute, String> {
    let key = node_config::read_text(&section.key_file).map_err(|error| error.to_string());
    let access = key
        .and_then(|text| EdgeAccess::parse(&text, SecretKind::Key))
        .map_err(|reason| format!("edge.key_file: {reason}"))?;
    if access.edge.device != section.name {
        return Err(format!(
            "edge.key_file belongs to the edge {}, but edge.name is {}",
            access.edge.device, section.name
        ));
    }
    let proxy = section
        .proxy
        .as_ref()
        .map(|url| HttpProxy::parse(&String::from_utf8_lossy(&url.0)))
        .transpose();
    let roots = section.ca_file.as_deref().map(ca_file::current).transpose();
    Ok(UplinkRoute {
        urls: section.upstream.clone(),
        access,
        proxy: proxy.map_err(|reason| format!("edge.proxy: {reason}"))?,
        roots: roots
            .map_err(|reason| format!("edge.ca_file: {reason}"))?
            .unwrap_or_default(),
    })
}

/// Opens an uplink in the name of `claimed`, with the key of `stolen`.
pub fn forge(claimed: &EdgeSite, stolen: &EdgeSite) -> Result<ForgedUplink, HarnessError> {
    let mut route = route_of(claimed)?;
    route.access.secret = route_of(stolen)?.access.secret;
    let runtime = stolen.runtime.handle().clone();
    Ok(Box::new(move |request| {
        match runtime.block_on(send(route.clone(), request)) {
            Ok(outcome) => outcome,
            Err(EdgeError::Denied(_)) => ForgedOutcome::Denied,
            Err(_) => ForgedOutcome::Failed,
        }
    }))
}

async fn send(route: UplinkRoute, request: ForgedRequest) -> Result<ForgedOutcome, EdgeError> {
    match request {
        ForgedRequest::Upload { own, other } => {
            let rows = forged_rows(&own, &other);
            call::<UploadResponse>(route, EdgeRequest::Upload { era: 0, rows }).await?;
        }
        ForgedRequest::Image(device, id) => {
            call::<bytes::Bytes>(route, EdgeRequest::Image { device, id, offset: 0 }).await?;
        }
        ForgedRequest::Fetch(device) => {
            let request = EdgeRequest::Fetch(vec![DeviceFetch { device, known: None }]);
            if call::<Vec<FetchResult>>(route, request).await? == [FetchResult::OutOfScope] {
                return Ok(ForgedOutcome::OutOfScope);
            }
        }
    }
    Ok(ForgedOutcome::Accepted)
}

async fn call<T: DeserializeOwned>(route: UplinkRoute, request: EdgeRequest) -> Result<T, EdgeError> {
    let client = UplinkClient::new(move || Ok(route.clone()));
    let response = client.call(request.encode(), true).await;
    decode_response(&response?)
}

fn forged_rows(own: &DeviceId, other: &DeviceId) -> Vec<UploadRow> {
    let write = |section| SectionWrite::merge(section, r#"{"forged":1}"#.to_owned());
    let proposal = TwinProposal {
        write: write(TwinSection::Desired),
        replaced: vec![None],
        based_on: 0,
    };
    let records = [
        (own, RecordBody::Telemetry(TelemetryMessage::default())),
        (other, RecordBody::Telemetry(TelemetryMessage::default())),
        (
            other,
            RecordBody::State(StateRecord::Reported(write(TwinSection::Reported))),
        ),
        (own, RecordBody::State(StateRecord::Reported(write(TwinSection::Tags)))),
        (own, RecordBody::State(StateRecord::TwinProposal(proposal))),
    ];
    let rows = (0..).zip(records).map(|(first, (device, body))| {
        let queue = if matches!(body, RecordBody::State(_)) {
            EdgeQueue::State
        } else {
            EdgeQueue::Normal
        };
        let mut row = OutboxRow {
            first,
            ..OutboxRow::default()
        };
        let record = EdgeRecord {
            device: device.clone(),
            at: node_base::clock::now(),
            body,
        };
        actors::feed::append(&mut row.records, |out| codec::encode_into(out, &record));
        UploadRow {
            queue,
            correction_ms: 0,
            row,
        }
    });
    rows.collect()
}

fn route_of(site: &EdgeSite) -> Result<UplinkRoute, HarnessError> {
    let config = crate::environment::load_generated(&site.node.file.nodes[0].config).map_err(|error| error.to_string());
    let route = config.and_then(|config| uplink_route(&config.edge.ok_or("it is not an edge")?));
    route.map_err(|reason| HarnessError::new("failed to read the edge's key", reason))
}
