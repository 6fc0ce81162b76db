//! Upstream decisions for the devices that belong to an edge through a parent: a child through its gateway device, and a
//! module identity through its device. The parent is another actor, so the cluster tells the device its edge.

use crate::device::decide::DecisionContext;
use crate::device::{CloseCause, Event, Refusal};
use crate::edge::{EdgeEvent, FormerEdge, Inheritance};
use crate::id::{DeviceId, GatewayId};

impl DecisionContext<'_> {
    fn inheritance(&self) -> Inheritance {
        let edge = self.state.edge.as_deref();
        edge.map(|it| it.extension.inheritance.clone()).unwrap_or_default()
    }

    fn change_inheritance(&self, new: Inheritance) -> Option<Event> {
        (new != self.inheritance()).then(|| EdgeEvent::InheritanceChanged(new).into())
    }

    pub(super) fn inherit(&self, parent: &DeviceId, edge: Option<&DeviceId>) -> Result<Vec<Event>, Refusal> {
        self.registered()?;
        let old = self.inheritance();
        if self.state.parent(self.key).as_ref() != Some(parent) {
            let announced = edge.map(|edge| (parent.clone(), edge.clone()));
            return Ok(Vec::from_iter(
                self.change_inheritance(Inheritance { announced, ..old }),
            ));
        }
        if old.edge.as_ref() == edge {
            return Ok(Vec::new());
        }
        let must_move = self.is_exclusive_edge(edge) && self.key.device.is_device();
        let session = self.state.session.as_deref().filter(|it| it.connected || it.lost);
        let orphan = session.filter(|it| it.gateway == GatewayId::EDGE || must_move);
        let closed = orphan.map(|session| Event::SessionClosed {
            generation: session.generation,
            cause: CloseCause::Abrupt,
        });
        let new = Inheritance {
            edge: edge.cloned(),
            announced: old.announced,
        };
        let events = [
            closed,
            self.change_inheritance(new),
            old.edge.map(|it| self.leave_edge(it)),
        ];
        Ok(events.into_iter().flatten().collect())
    }

    /// The edge that the device belongs to once it has this gateway.
    pub(in crate::device::decide) fn edge_with_gateway(&self, gateway: Option<&DeviceId>) -> Option<DeviceId> {
        let gateway = gateway?;
        if self.policy.edge_options(self.key, gateway).is_some() {
            return Some(gateway.clone());
        }
        let announced = self.inheritance().announced;
        announced.filter(|(parent, _)| parent == gateway).map(|(_, edge)| edge)
    }

    /// The events that follow the assignment of another gateway.
    pub(in crate::device::decide) fn follow_gateway(&self, gateway: Option<&DeviceId>) -> impl Iterator<Item = Event> {
        let new = self.edge_with_gateway(gateway);
        let old = self.policy.edge_of(self.key, self.state).map(|edge| edge.device);
        let left = old
            .filter(|old| Some(old) != new.as_ref())
            .map(|old| self.leave_edge(old));
        let inheritance = Inheritance {
            edge: new.filter(|edge| Some(edge) != gateway),
            announced: None,
        };
        self.change_inheritance(inheritance).into_iter().chain(left)
    }

    fn leave_edge(&self, name: DeviceId) -> Event {
        EdgeEvent::Unassigned(FormerEdge {
            name,
            removed_at: self.now,
            keys: FormerEdge::keys_of(self.state),
        })
        .into()
    }
}
