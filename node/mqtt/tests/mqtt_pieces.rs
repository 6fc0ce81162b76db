//! Tests firmware image downloads over MQTT.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, clippy::disallowed_types)]

use std::sync::Arc;

use crate::mqtt_support::{with_images, Client5, GatewayFixture};
use actors::id::{ImageId, TenantId};
use actors::time::Timestamp;
use cluster::catalog::{Image, ImageRegistry, Tenants};
use cluster::config::ClusterSecret;
use cluster::images::ImageStore;
use node_images::{ImageServer, ImageServerDeps, ImageServerSettings, LinkKey};
use node_mqtt::MqttLimits;
use rmqtt_codec::types::QoS;
use rmqtt_codec::v5;
use serde_json::{json, Value};
use tokio::sync::watch;

/// Limits that a test reaches only if it lowers them.
fn generous_limits() -> ImageServerSettings {
    ImageServerSettings {
        bytes_per_sec: 20_000_000,
        bytes_max: 10 << 30,
        downloads_max: 256,
        url: None,
    }
}

/// The image store of a test gateway.
struct ImageFixture {
    handout: Arc<ImageServer>,
    catalog: watch::Sender<Arc<ImageRegistry>>,
    _dir: tempfile::TempDir,
}

impl ImageFixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (catalog, images) = watch::channel(Arc::default());
        let parts = ImageServerDeps {
            store: Arc::new(ImageStore::standalone(dir.path()).unwrap()),
            images,
            tenants: watch::channel(Arc::new(Tenants::default())).1,
            jobs: watch::channel(Arc::default()).1,
            key: LinkKey::derived_from(&ClusterSecret(b"of the tests".to_vec())),
        };
        let handout = ImageServer::new(parts, &generous_limits());
        Self {
            handout,
            catalog,
            _dir: dir,
        }
    }

    async fn add(&self, tenant: TenantId, bytes: &[u8]) -> ImageId {
        let mut upload = self.handout.store().start_upload(None).await.unwrap();
        upload.write(bytes).await.unwrap();
        let (id, size) = upload.finish(None).await.unwrap();
        let image = Image {
            name: "pump".into(),
            size,
            added: Timestamp(0),
            added_by: String::new(),
        };
        self.catalog
            .send_modify(|catalog| drop(Arc::make_mut(catalog).by_id.insert((tenant, id), image)));
        id
    }
}

async fn lamp(bench: &GatewayFixture) -> Client5 {
    let mut lamp = Client5::connected(bench, "lamp").await;
    lamp.subscribe(&[("devices/lamp/artifacts/#", QoS::AtMostOnce)]).await;
    lamp
}

fn topic(id: ImageId, kind: &str, rid: &str) -> String {
    format!("devices/lamp/artifacts/{}/{kind}/{rid}", id.digits())
}

/// Sends a request that must be rejected and returns the error body.
async fn expect_error(lamp: &mut Client5, id: ImageId, request: &str) -> Value {
    lamp.publish(0, &topic(id, "get", "x"), request).await;
    let error = lamp.published().await;
    assert_eq!(&*error.topic, topic(id, "error", "x"));
    serde_json::from_slice(&error.payload).unwrap()
}

#[test]
fn device_downloads_image_in_chunks() {
    let fixture = ImageFixture::new();
    with_images(
        Some(fixture.handout.clone()),
        MqttLimits::default(),
        |bench| async move {
            let all: Vec<u8> = (0..150_000u32).map(|at| (at / 3) as u8).collect();
            let id = fixture.add(TenantId::DEFAULT, &all).await;
            let mut lamp = lamp(&bench).await;
            let mut got = Vec::new();
            loop {
                let rid = got.len().to_string();
                let request = json!({ "offset": got.len(), "length": 65_536 });
                lamp.publish(7, &topic(id, "get", &rid), &request.to_string()).await;
                assert_eq!(lamp.puback().await.reason_code, v5::PublishAckReason::Success);
                let piece = lamp.published().await;
                assert_eq!(&*piece.topic, topic(id, "piece", &rid));
                if piece.payload.is_empty() {
                    break;
                }
                got.extend_from_slice(&piece.payload);
            }
            assert!(got == all, "{} bytes", got.len());

            assert_eq!(expect_error(&mut lamp, ImageId([7; 32]), "{}").await["status"], 404);
            let others = fixture.add(TenantId(2), b"other tenant #2").await;
            assert_eq!(expect_error(&mut lamp, others, "{}").await["status"], 404);
            assert_eq!(expect_error(&mut lamp, id, r#"{"length":65537}"#).await["status"], 400);
        },
    );
}

/// A throttled chunk does not block other traffic, and a device can have only a few chunk requests pending.
#[test]
fn pending_chunks_do_not_block_other_traffic() {
    let fixture = ImageFixture::new();
    with_images(
        Some(fixture.handout.clone()),
        MqttLimits::default(),
        |bench| async move {
            let id = fixture.add(TenantId::DEFAULT, &[7; 100_000]).await;
            // About one chunk per minute.
            fixture.handout.apply_settings(&ImageServerSettings {
                bytes_per_sec: 1_000,
                ..generous_limits()
            });
            let mut lamp = lamp(&bench).await;
            for rid in ["1", "2", "3", "4", "5", "6"] {
                lamp.publish(0, &topic(id, "get", rid), "").await;
            }
            // The fifth request is also rejected if the first has not completed.
            let mut topics = Vec::new();
            while !(topics.contains(&topic(id, "piece", "1")) && topics.contains(&topic(id, "error", "6"))) {
                topics.push(lamp.published().await.topic.to_string());
            }
            assert!(topics.len() <= 3, "{topics:?}");
            lamp.publish(7, "devices/lamp/telemetry", "21").await;
            assert_eq!(lamp.puback().await.reason_code, v5::PublishAckReason::Success);
        },
    );
}
