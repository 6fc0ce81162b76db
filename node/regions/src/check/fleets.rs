//! The findings about a tenant that began as `default`, whose clients and configuration do not name it
//! (`docs/internals/adr/0140`).

use std::collections::BTreeSet;

use actors::id::TenantId;

use super::decision::{CheckInput, ComparedFacts};
use super::facts::{ConfiguredValue, NodeFacts, StampFacts};
use super::CheckSeverity::{DataLoss, NotReady, Warning};
use super::{CheckArea, StandbyCheck};

impl CheckInput<'_> {
    /// The configuration of the standby applies to its own implicit tenant, so only the tenant's names can move.
    pub(super) fn check_implicit_tenant(&self, facts: ComparedFacts<'_>, check: &mut StandbyCheck) {
        if facts.active.implicit_tenant != self.tenant || facts.standby.implicit_tenant == self.tenant {
            return;
        }
        let (active, standby) = (self.active, self.standby);
        let values = facts.active.nodes.values().flat_map(|it| &it.configuration.values);
        let stays = |(_, it): &(&String, &ConfiguredValue)| {
            it.is_for_default_tenant && it.items.iter().any(|name| !self.hosts.contains(name))
        };
        for key in BTreeSet::from_iter(values.filter(stays).map(|(key, _)| key)) {
            let detail = format!(
                "{key} of stamp {active} does not apply to the tenant on stamp {standby}; move the value to the \
                 tenant with `holdfast tenant update NAME --host HOST --id-scope ID`"
            );
            check.add(CheckArea::Settings, NotReady, detail);
        }
        if self.hosts.is_empty() {
            let detail = format!(
                "the tenant has no host name, so clients that do not name it reach another tenant on stamp {standby}; \
                 add one with `holdfast tenant update NAME --host HOST`"
            );
            check.add(CheckArea::Settings, Warning, detail);
        } else if self.has_more_shards {
            let detail = format!(
                "clients that use neither the tenant's name nor its host name reach another tenant on stamp {standby}; \
                 to keep them, add shards with `holdfast backup restore --from URL --shards N` instead"
            );
            check.add(CheckArea::Settings, Warning, detail);
        }
    }

    /// Two fleets may have chosen the same name for different things.
    pub(super) fn check_other_fleet(&self, facts: ComparedFacts<'_>, check: &mut StandbyCheck) {
        if self.tenant.original() != TenantId::DEFAULT {
            return;
        }
        let (active, standby) = (self.active, self.standby);
        for name in facts.active.used_destinations.get(&self.tenant).into_iter().flatten() {
            let recipient = |node: &NodeFacts| node.configuration.recipients.get(name).copied();
            let intended = BTreeSet::from_iter(facts.active.nodes.values().filter_map(recipient));
            let differs = |node: &NodeFacts| {
                let is_offered = node.destinations.get(&self.tenant)?.contains(name);
                let is_other = is_offered && !intended.is_empty() && !intended.contains(&recipient(node)?);
                is_other.then(|| node.common_destinations.contains(name))
            };
            let (place, severity) = match self.find_gap(facts.standby, differs) {
                Some((place, true)) => (place, DataLoss),
                Some((place, false)) if facts.active.implicit_tenant != facts.standby.implicit_tenant => {
                    (place, Warning)
                }
                _ => continue,
            };
            let detail = format!(
                "the destination {name} has another recipient on {place} than on stamp {active}, which may be the \
                 other fleet's; give each fleet's destination its own name, and only that fleet in its tenants"
            );
            check.add(CheckArea::Destinations, severity, detail);
        }
        let mut configured = facts
            .active
            .nodes
            .values()
            .flat_map(|it| &it.configuration.device_roots);
        if self.tenant == TenantId::DEFAULT && configured.any(|it| facts.active.foreign_roots.contains(it)) {
            let detail = format!(
                "a CA in tls.device_roots_file of stamp {active} belongs to the renamed fleet, so this tenant rejects its \
                 certificates; if the fleets share that CA, give this one its own"
            );
            check.add(CheckArea::Settings, Warning, detail);
        }
        let edges = &facts.standby.common_edges;
        if let Some(name) = edges.first().filter(|_| facts.standby.implicit_tenant != self.tenant) {
            let detail = format!(
                "{} edge names, such as {name}, exist in two fleets on stamp {standby}; such an edge needs the current \
                 version there, or its tenant's host name in edge.upstream",
                edges.len()
            );
            check.add(CheckArea::Settings, Warning, detail);
        }
    }

    pub(super) fn check_tokens(&self, active: &StampFacts, check: &mut StandbyCheck) {
        if active.implicit_tenant == self.tenant && active.application_tokens > 0 {
            let detail = format!(
                "{} developer and viewer tokens of stamp {} are cluster-wide, so stamp {} rejects them; give \
                 applications tokens from `holdfast token create --tenant NAME --name NAME --role ROLE`",
                active.application_tokens, self.active, self.standby
            );
            check.add(CheckArea::Settings, Warning, detail);
        }
    }
}
