//! Downloads each artifact that the edge's devices need once, and points their firmware orders at the local copy.

use std::collections::{BTreeMap, BTreeSet};

use actors::device::TwinSection;
use actors::edge::DeviceSync;
use actors::id::{DeviceId, ImageId, TenantId};
use actors::time::Timestamp;
use bytes::Bytes;
use cluster::catalog::{Image, ImageChange};
use serde_json::value::{to_raw_value, RawValue};

use super::EdgeUplink;
use crate::calls::administer;
use crate::protocol::{EdgeError, EdgeRequest};
use crate::Result;

/// Keeps the canonical text of each member.
type JsonMembers = BTreeMap<String, Box<RawValue>>;

impl EdgeUplink {
    fn is_registered(&self, id: ImageId) -> bool {
        self.cluster.images().borrow().get(TenantId::DEFAULT, id).is_some()
    }

    /// Requests the missing `images` of a device. Until its firmware image is cached, the device keeps the order in
    /// `previous`, its desired properties on the edge.
    pub(super) fn use_cached_images(
        &self,
        (device, previous): (&DeviceId, Option<&str>),
        sync: &mut DeviceSync,
        images: &[(ImageId, u64)],
    ) {
        let text = &mut sync.snapshot.sections[TwinSection::Desired as usize].1;
        for (id, size) in images {
            let is_cached = self.is_registered(*id) && self.cluster.image_store().size(*id).is_some();
            if !is_cached {
                sync.awaits_image = true;
                self.wanted.send_modify(|wanted| {
                    wanted
                        .entry(*id)
                        .or_insert((*size, BTreeSet::new()))
                        .1
                        .extend([device.clone()])
                });
            }
            let mut desired = members(text);
            let mut order = desired
                .remove("firmware")
                .map(|order| members(order.get()))
                .unwrap_or_default();
            let Some(until) = order.get("url").and_then(|url| link_expiry(url.get(), *id)) else {
                continue;
            };
            if is_cached {
                order.insert("url".to_owned(), raw(&(self.settings.image_link)(*id, until)));
                desired.insert("firmware".to_owned(), raw(&order));
            } else {
                desired.extend(previous.and_then(|previous| members(previous).remove_entry("firmware")));
            }
            *text = raw(&desired).to_string();
        }
    }

    pub(super) async fn cache_images(&self) {
        let mut wanted = self.wanted.subscribe();
        let mut failures = 0_u32;
        while wanted.wait_for(|wanted| !wanted.is_empty()).await.is_ok() {
            self.connected().await;
            let all = wanted.borrow().clone();
            let tried: BTreeSet<ImageId> = all.keys().copied().collect();
            let mut failure = Ok(());
            for (id, (size, devices)) in all {
                let Some(device) = devices.first() else { continue };
                match self.download(device, id, size).await {
                    // After `NotFound`, the devices that still need the artifact request it again.
                    Ok(()) | Err(EdgeError::NotFound(_)) => self.wanted.send_modify(|wanted| {
                        self.work
                            .send_modify(|work| work.changed.extend(wanted.remove(&id).unwrap_or_default().1));
                    }),
                    Err(error) => failure = Err(error),
                }
            }
            if self.track("download an artifact", failure).is_none() {
                failures = failures.saturating_add(1);
                // Another artifact must not wait for the one that fails.
                tokio::select! {
                    () = self.back_off(failures) => {}
                    _ = wanted.wait_for(|wanted| wanted.keys().any(|id| !tried.contains(id))) => {}
                }
            } else {
                failures = 0;
            }
        }
    }

    /// Continues an interrupted download.
    async fn download(&self, device: &DeviceId, id: ImageId, size: u64) -> Result<()> {
        let read = |offset| {
            self.request::<Bytes>(EdgeRequest::Image {
                device: device.clone(),
                id,
                offset,
            })
        };
        // Fails if the order was withdrawn, which also ends the retries for an image that does not fit.
        read(size.saturating_sub(1)).await?;
        self.register(id, size).await?;
        let store = self.cluster.image_store();
        if store.size(id).is_some() {
            return Ok(());
        }
        let mut part = store.resume(id).await?;
        while part.bytes() < size {
            match read(part.bytes()).await? {
                chunk if chunk.is_empty() => break,
                chunk => part = store.write(part, chunk).await?,
            }
        }
        if store.finish(part, Some(id)).await? != id {
            return Err(EdgeError::Invalid(format!(
                "the content of {id} does not match its digest"
            )));
        }
        tracing::info!(%id, bytes = size, "cached an artifact");
        Ok(())
    }

    /// Adds an artifact to the edge's catalog, and removes those that no device needs any more.
    async fn register(&self, id: ImageId, size: u64) -> Result<()> {
        if self.is_registered(id) {
            return Ok(());
        }
        let tenant = TenantId::DEFAULT;
        let registry = self.cluster.images().borrow().clone();
        let devices = self.mirrors().await?;
        let needed: BTreeSet<ImageId> = devices
            .into_iter()
            .flat_map(|it| it.images)
            .chain(self.wanted.borrow().keys().copied())
            .collect();
        // Their files stay for another hour, so an image that is needed again soon is not downloaded twice.
        for (id, _) in registry.for_tenant(tenant).filter(|(id, _)| !needed.contains(id)) {
            administer(&self.cluster, None, ImageChange::Remove { tenant, id }).await?;
        }
        let image = Image {
            name: "cached from upstream".to_owned(),
            size,
            added: Timestamp(0),
            added_by: String::new(),
        };
        administer(
            &self.cluster,
            None,
            ImageChange::Add {
                tenant,
                id,
                image,
                bytes_max: self.settings.image_bytes_max,
            },
        )
        .await
    }
}

fn members(json: &str) -> JsonMembers {
    serde_json::from_str(json).unwrap_or_default()
}

fn raw(value: &impl serde::Serialize) -> Box<RawValue> {
    to_raw_value(value).expect("plain data serializes to JSON")
}

/// `None` unless `url` is a link that upstream has signed for the image.
fn link_expiry(url: &str, id: ImageId) -> Option<Timestamp> {
    let (_, query) = url.split_once(&format!("/artifacts/{}?until=", id.digits()))?;
    Some(Timestamp(
        query.split('&').next()?.parse::<u64>().ok()?.saturating_mul(1_000),
    ))
}
