//! Decides what the sender of an upload was allowed to do for a device, by the versions that it was sent.

use std::sync::Arc;

use crate::device::decide::DecisionContext;
use crate::device::{DeviceState, Event, Refusal, RegistrationStatus, TwinSection};
use crate::edge::{EdgeEvent, RecordOffer, RecordUpload, SentVersions};
use crate::id::DeviceId;
use crate::rules::{Rule, TenantRules};
use crate::time::Timestamp;

pub(super) struct UploadSender<'a> {
    pub edge: &'a DeviceId,
    /// Set if the device has left the edge, which may not have known it.
    pub removed_at: Option<Timestamp>,
    /// Set if the device is disabled.
    pub disabled_at: Option<Timestamp>,
    /// The versions of rules that may have run for the device, if the upload has their effects.
    pub rules: Vec<Arc<Rule>>,
    /// Whether the decision may use [`crate::level::Level::UNATTENDED_EDGES`].
    pub is_offer: bool,
}

impl DecisionContext<'_> {
    pub(super) fn change_sent(&self, change: impl FnOnce(&mut SentVersions)) -> Result<Vec<Event>, Refusal> {
        self.registered()?;
        let old = self.state.edge.as_ref().map(|edge| &edge.extension.sent);
        let mut new = old.cloned().unwrap_or_default();
        change(&mut new);
        Ok(Vec::from_iter(
            (old != Some(&new)).then(|| EdgeEvent::VersionsSent(new).into()),
        ))
    }

    /// # Errors
    /// `NotRegistered` or `NotGateway` if the edge has no claim to the device.
    pub(super) fn sender<'a>(
        &self,
        upload: &'a RecordUpload,
        offer: Option<&RecordOffer>,
    ) -> Result<UploadSender<'a>, Refusal> {
        let (registration, edge, stored) = (self.registered()?, &upload.edge, self.state.edge.as_deref());
        let removed_at = if self.state.is_in_scope(&self.key.device, edge) {
            None
        } else {
            let former = stored.and_then(|it| it.former_edges.iter().find(|former| former.name == *edge));
            let former = former.filter(|former| Some(former.removed_at) > offer.and_then(|it| it.settled_at));
            let former = former.ok_or_else(|| Refusal::NotGateway { gateway: edge.clone() })?;
            Some(former.removed_at)
        };
        let since = stored.and_then(|it| it.disabled_at).unwrap_or(registration.updated_at);
        let has_rule_effects = upload.records.iter().any(|record| record.2.is_rule_effect());
        Ok(UploadSender {
            edge,
            removed_at,
            disabled_at: (registration.status == RegistrationStatus::Disabled).then_some(since),
            rules: if has_rule_effects {
                self.possible_rules((edge, removed_at.is_some()), offer)
            } else {
                Vec::new()
            },
            is_offer: offer.is_some(),
        })
    }

    fn possible_rules(&self, (edge, has_left): (&DeviceId, bool), offer: Option<&RecordOffer>) -> Vec<Arc<Rule>> {
        let current = self.policy.rules.for_tenant(self.key.tenant);
        let current = current.into_iter().flat_map(|rules| rules.all.iter().cloned());
        let sent = offer.into_iter().flat_map(|offer| &offer.rules);
        let sent = sent.filter_map(|sent| Some(Arc::new(Rule::compile(&sent.name, 0, &sent.text).ok()??)));
        let all = current.chain(sent).filter(|rule| rule.runs_at_edge).collect();
        let rules = TenantRules::new(0, all, TenantRules::none().tables.clone());

        let mut known = self.state.clone();
        // A child leaves an edge with its gateway.
        let mut versions = Vec::from_iter(has_left.then(|| known.clone()));
        if let Some(registration) = known.registration.as_mut().filter(|_| has_left) {
            registration.gateway = Some(edge.clone());
        }
        versions.push(known.clone());
        if let Some(offer) = offer {
            let sent = self.state.edge.as_ref().map(|it| &it.extension.sent);
            let Some(tags) = sent.and_then(|sent| sent.possible_tags(edge, offer.settled_at)) else {
                return rules.all;
            };
            versions.extend(tags.into_iter().map(|(json, gateway)| {
                if let Some(registration) = known.registration.as_mut() {
                    registration.gateway = gateway.cloned();
                }
                known.twin.section_mut(TwinSection::Tags).json = Some(json.into());
                known.clone()
            }));
        }
        let applies = |rule: &&Arc<Rule>| {
            let is_sent = |state: &DeviceState| rule.is_sent_to_edge(&self.key.device, state, &rules);
            versions.iter().any(is_sent)
        };
        rules.all.iter().filter(applies).cloned().collect()
    }
}
