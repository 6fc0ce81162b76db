//! Keeps the children of gateway devices and module identities on the edge of their parent (`docs/internals/adr/0147`).
//!
//! Each of them stores its edge, so that its actor can validate uploads alone. A command that changes a parent is
//! followed by commands to the descendants. If that is interrupted, repeating the command completes it, and so does the
//! edge's next comparison of its devices.

use std::collections::BTreeSet;

use actors::device::{Command, CommandResponse, DeviceState, Precondition, Refusal};
use actors::edge::{EdgeCommand, EdgeExtension};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::level::Level;
use actors::ports::{CallError, CallResult};
use futures::{stream, FutureExt as _, StreamExt as _};
use tokio::time::Instant;

use super::Cluster;
use crate::requests::edge_children::{ChildLink, ChildPage, ScanChildren};

/// How many gateways may lie between a device and its edge.
const GATEWAY_DEPTH_MAX: usize = 8;
const DEVICE_CONCURRENCY: usize = 64;

/// The gateway that the device has after the command, if the command sets one or none.
fn new_gateway(command: &Command) -> Option<Option<&DeviceId>> {
    match command.without_audit() {
        Command::PutDevice { gateway, .. }
        | Command::PatchDevice {
            gateway: Some(gateway), ..
        } => Some(gateway.as_ref()),
        Command::CreateDevice(new) | Command::CreateTestDevice(new, _) => Some(new.gateway.as_ref()),
        Command::DeleteDevice { .. } => Some(None),
        command => command.registering_gateway().map(Some),
    }
}

fn only_creates(command: &Command) -> bool {
    matches!(
        command.without_audit(),
        Command::CreateDevice(_)
            | Command::CreateTestDevice(..)
            | Command::PutDevice {
                condition: Precondition::Absent,
                ..
            }
    ) || command.registering_gateway().is_some()
}

impl Cluster {
    /// Whether the command may move the device to or from an edge.
    pub(super) fn may_change_edge(&self, device: &DeviceKey, command: &Command) -> bool {
        let has_edges = || {
            let directory = self.policy().get().edges;
            directory.is_some_and(|it| it.edges.keys().any(|edge| edge.tenant == device.tenant))
        };
        new_gateway(command).is_some() && has_edges()
    }

    /// # Errors
    /// `Unknown` also if the device has changed, but not all its descendants know it.
    pub(super) async fn execute_assignment(&self, device: &DeviceKey, command: Command, end: Instant) -> CallResult {
        let before = self.read_with_edge(device, end).await?;
        let is_registered = before.registration.is_some();
        if before.edge_identity().is_some() || is_registered && only_creates(&command) {
            return self.execute_registration(device, command, end).await;
        }
        let is_deletion = matches!(command.without_audit(), Command::DeleteDevice { .. });
        let owner = device.parent().filter(|_| !is_deletion).map(|it| it.device);
        let parent = owner.or_else(|| new_gateway(&command).flatten().cloned());
        let old = self.policy().get().edge_of(device, &before).map(|it| it.device);
        let mut new = None;
        if let Some(parent) = &parent {
            new = self.edge_through(device, parent, end).await?;
            if before.parent(device).as_ref() != Some(parent) {
                self.check_assignment((device, &before), parent, (old.as_ref(), new.as_ref()), end)
                    .await?;
            }
        }
        let inherited = match &new {
            Some(edge) if self.mirrors_children(device.tenant, edge, end).await? => new.clone(),
            _ => None,
        };
        let parent = parent.filter(|parent| Some(parent) != new.as_ref());
        if let Some(parent) = parent.as_ref().filter(|_| is_registered && inherited.is_some()) {
            self.inherit(device.clone(), (parent.clone(), inherited.clone()), end)
                .await?;
        }

        let reply = self.execute_registration(device, command, end).await?;
        let has_left_before = before.edge.as_ref().is_some_and(|it| !it.former_edges.is_empty());
        let follow = async {
            // The parent may have moved meanwhile, without finding this device among its children.
            if let Some(parent) = parent.filter(|_| inherited.is_some()) {
                self.refresh_inheritance(device.clone(), parent, end).await?;
            }
            // The edge finds the children of a new device when it fetches the device.
            if is_registered && (old != new || has_left_before) && device.device.is_device() {
                let parents = BTreeSet::from([device.device.clone()]);
                let links = self.descendants(device.tenant, parents, None, end).await?.links;
                self.pass_on_edge(device.tenant, &links, inherited.as_ref(), end)
                    .await?;
            }
            Ok::<_, CallError>(())
        };
        follow.await.map_or(Err(CallError::Unknown), |()| Ok(reply))
    }

    /// `old` and `new` are the device's edges before and after it gets `parent`.
    async fn check_assignment(
        &self,
        (device, before): (&DeviceKey, &DeviceState),
        parent: &DeviceId,
        (old, new): (Option<&DeviceId>, Option<&DeviceId>),
        end: Instant,
    ) -> Result<(), CallError> {
        let (tenant, id) = (device.tenant, &device.device);
        let Some(edge) = new.filter(|_| id.is_device()) else {
            let Some(old) = old else { return Ok(()) };
            let gateway = self
                .read_with_edge(&DeviceKey::new(tenant, parent.clone()), end)
                .await?;
            if gateway.registration.is_some() {
                return Ok(());
            }
            let reason = format!(
                "there is no edge or device {parent}, so {id} stays on the edge {old}; check the name with `holdfast \
                 edge list`, or remove the device from its edge with --no-gateway"
            );
            return Err(Refusal::GatewayInvalid { reason }.into());
        };
        let mirrors_children = self.mirrors_children(tenant, edge, end).await?;
        let children = if before.registration.is_some() || !mirrors_children {
            self.count_descendants(device, end).await?
        } else {
            0
        };
        if !mirrors_children && (children > 0 || parent != edge) {
            let reason = format!(
                "the edge {edge} cannot serve the children of a gateway device yet; upgrade it, and run `holdfast \
                 cluster upgrade --finish` upstream and on the edge"
            );
            return Err(Refusal::edge(reason).into());
        }
        if old == new {
            return Ok(());
        }
        self.check_edge_capacity(&DeviceKey::new(tenant, edge.clone()), 1 + children, end)
            .await
    }

    /// The default state if the device is not registered.
    async fn read_with_edge(&self, device: &DeviceKey, end: Instant) -> Result<DeviceState, CallError> {
        match self
            .execute(device, EdgeCommand::Read.into(), end)
            .await
            .map(|reply| reply.answer)
        {
            Ok(CommandResponse::EdgeDevice(state)) => Ok(state.into_state(EdgeExtension::default())),
            Ok(CommandResponse::ExtendedEdgeDevice(extended)) => Ok(extended.0.into_state(extended.1)),
            Ok(_) => Err(CallError::Unknown),
            Err(CallError::Refused(Refusal::NotRegistered | Refusal::Quarantined)) => Ok(DeviceState::default()),
            Err(error) => Err(error),
        }
    }

    /// The edge that a device with this parent belongs to. It follows the registrations, which are never stale.
    async fn edge_through(
        &self,
        device: &DeviceKey,
        parent: &DeviceId,
        end: Instant,
    ) -> Result<Option<DeviceId>, CallError> {
        let mut next = Some(parent.clone());
        for depth in 0..=GATEWAY_DEPTH_MAX {
            let Some(id) = next.take().filter(|id| *id != device.device) else {
                break;
            };
            if self.policy().get().edge_options(device, &id).is_some() {
                // The module identities of an edge's own device are not mirrored.
                return Ok((depth > 0 || device.device.is_device()).then_some(id));
            }
            let state = self.read_with_edge(&DeviceKey::new(device.tenant, id), end).await?;
            next = state.registration.and_then(|it| it.gateway);
        }
        Ok(None)
    }

    /// An edge that has never connected is expected to; otherwise its status will show a problem.
    async fn mirrors_children(&self, tenant: TenantId, edge: &DeviceId, end: Instant) -> Result<bool, CallError> {
        if self.level() < Level::UNATTENDED_EDGES {
            return Ok(false);
        }
        let state = self.read_with_edge(&DeviceKey::new(tenant, edge.clone()), end).await?;
        Ok(state.edge_identity().and_then(|it| it.mirrors_children()) != Some(false))
    }

    /// The children and module identities of `parents`, and theirs. `definitions` is as in [`ScanChildren`]. Empty below
    /// [`Level::UNATTENDED_EDGES`].
    pub async fn descendants(
        &self,
        tenant: TenantId,
        mut parents: BTreeSet<DeviceId>,
        definitions: Option<u64>,
        end: Instant,
    ) -> Result<ChildPage, CallError> {
        let (mut all, mut seen) = (ChildPage::default(), parents.clone());
        parents.retain(|id| id.is_device() && self.level() >= Level::UNATTENDED_EDGES);
        for _ in 0..=GATEWAY_DEPTH_MAX {
            if parents.is_empty() {
                break;
            }
            let request = |shard| ScanChildren {
                shard,
                tenant,
                parents: parents.clone(),
                after: None,
                definitions,
            };
            let mut pending: Vec<_> = self.shard_map().shards().map(request).collect();
            parents.clear();
            while !pending.is_empty() {
                let requests: Vec<_> = pending.iter().map(|request| (request.shard, request.clone())).collect();
                let remaining = end.saturating_duration_since(Instant::now());
                let pages = self.running.rpc.all_leaders(requests.into_iter(), remaining).await?;
                for (request, page) in pending.iter_mut().zip(pages) {
                    request.after = page.scope.next;
                    all.scope.devices.extend(page.scope.devices);
                    all.scope.rules.merge(page.scope.rules);
                    for link in page.links.into_iter().filter(|link| seen.insert(link.device.clone())) {
                        parents.extend(link.device.is_device().then(|| link.device.clone()));
                        all.links.push(link);
                    }
                }
                pending.retain(|request| request.after.is_some());
            }
        }
        Ok(all)
    }

    /// Tells those of the descendants their edge that know another one.
    async fn pass_on_edge(
        &self,
        tenant: TenantId,
        links: &[ChildLink],
        edge: Option<&DeviceId>,
        end: Instant,
    ) -> Result<(), CallError> {
        let outdated = links.iter().filter(|link| link.edge.as_ref() != edge).map(|link| {
            let device = DeviceKey::new(tenant, link.device.clone());
            self.inherit(device, (link.parent.clone(), edge.cloned()), end).boxed()
        });
        let mut calls = stream::iter(Vec::from_iter(outdated)).buffer_unordered(DEVICE_CONCURRENCY);
        while calls.next().await.transpose()?.is_some() {}
        Ok(())
    }

    /// Tells each of the descendants the edge that its parent has now.
    pub async fn refresh_links(&self, tenant: TenantId, links: Vec<ChildLink>, end: Instant) -> Result<(), CallError> {
        let calls = links.into_iter().map(|link| {
            let device = DeviceKey::new(tenant, link.device);
            self.refresh_inheritance(device, link.parent, end).boxed()
        });
        let mut calls = stream::iter(Vec::from_iter(calls)).buffer_unordered(DEVICE_CONCURRENCY);
        while calls.next().await.transpose()?.is_some() {}
        Ok(())
    }

    async fn refresh_inheritance(&self, device: DeviceKey, parent: DeviceId, end: Instant) -> Result<(), CallError> {
        let edge = self.edge_through(&device, &parent, end).await?;
        self.inherit(device, (parent, edge), end).await
    }

    async fn inherit(
        &self,
        device: DeviceKey,
        (parent, edge): (DeviceId, Option<DeviceId>),
        end: Instant,
    ) -> Result<(), CallError> {
        match self
            .execute(&device, EdgeCommand::Inherit { parent, edge }.into(), end)
            .await
        {
            Ok(_) | Err(CallError::Refused(Refusal::NotRegistered | Refusal::Quarantined)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
