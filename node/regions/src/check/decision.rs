//! Decides whether a standby could serve a tenant. Pure: both stamps reach the same result from the same input.

use std::collections::BTreeSet;
use std::time::Duration;

use actors::id::{NodeId, TenantId};
use actors::level::Level;
use cluster::catalog::stamps::ReplicationPhase;

use super::facts::{ConfiguredValue, NodeFacts, StampFacts};
use super::CheckSeverity::{DataLoss, NotReady, Unknown, Warning};
use super::{CheckArea, StandbyCheck};
use crate::device_roots::{add_roots_of, DeviceRoots};
use crate::operations::SWITCHOVER_LAG_MAX;
use crate::UploadGap;

/// Older facts still show problems, but no longer prove that there is none.
pub(super) const FACTS_AGE_MAX: Duration = Duration::from_secs(20);

pub(super) struct CheckInput<'a> {
    pub tenant: TenantId,
    pub hosts: &'a [String],
    pub active: &'a str,
    pub standby: &'a str,
    /// `None` if the standby has reported none in the current epoch.
    pub standby_phase: Option<ReplicationPhase>,
    pub lag: Duration,
    pub missing_images: u64,
    /// Why archived history is missing.
    pub history_gap: Option<String>,
    pub witness: Option<&'a str>,
    pub upload_gap: Option<UploadGap>,
    pub has_more_shards: bool,
    /// Why the other stamp does not answer.
    pub link_error: Option<String>,
    /// Why the replication does not advance.
    pub problem: Option<String>,
    /// The first requirement that the standby itself finds unmet. Every version reports it.
    pub blocker: Option<String>,
    pub facts: Option<ComparedFacts<'a>>,
}

#[derive(Clone, Copy)]
pub(super) struct ComparedFacts<'a> {
    pub active: &'a StampFacts,
    pub standby: &'a StampFacts,
    pub age: Duration,
}

pub(super) fn decide(input: &CheckInput<'_>) -> StandbyCheck {
    let mut check = StandbyCheck::default();
    input.check_copy(&mut check);
    if let Some(error) = &input.link_error {
        check.add(CheckArea::Link, Unknown, error.clone());
    } else if input.facts.is_none_or(|it| it.age > FACTS_AGE_MAX) {
        let detail = "the stamps have not been compared recently".to_owned();
        check.add(CheckArea::Link, Unknown, detail);
    }
    if let Some(facts) = input.facts {
        input.check_levels(facts, &mut check);
        input.check_settings(facts, &mut check);
        input.check_device_roots(facts, &mut check);
        input.check_implicit_tenant(facts, &mut check);
        input.check_other_fleet(facts, &mut check);
        input.check_tokens(facts.active, &mut check);
        input.check_former_roots(facts, &mut check);
        input.check_keys(facts, &mut check);
        input.check_issuer(facts, &mut check);
        input.check_faults(facts.standby, &mut check);
        input.check_destinations(facts, &mut check);
        input.check_disks(facts.standby, &mut check);
        input.check_health(facts.standby, &mut check);
        input.check_witness(facts, &mut check);
    }
    let mut areas = check.findings.iter().map(|it| it.area);
    let is_explained = areas.any(|area| matches!(area, CheckArea::Keys | CheckArea::Destinations));
    if let Some(blocker) = input.blocker.clone().filter(|_| !is_explained) {
        check.add(CheckArea::Settings, NotReady, blocker);
    }
    check
}

impl CheckInput<'_> {
    fn check_copy(&self, check: &mut StandbyCheck) {
        let standby = self.standby;
        match self.standby_phase {
            Some(ReplicationPhase::Standby) if self.lag > SWITCHOVER_LAG_MAX => {
                let detail = format!(
                    "the replication lag is {:.1} s; a switchover needs at most {} s, and a failover would lack those writes",
                    self.lag.as_secs_f64(),
                    SWITCHOVER_LAG_MAX.as_secs()
                );
                check.add(CheckArea::Lag, NotReady, detail);
            }
            Some(ReplicationPhase::Standby) => {}
            Some(phase) => {
                let detail = format!("stamp {standby} has no current copy: its state is {}", phase.name());
                check.add(CheckArea::Copy, NotReady, detail);
            }
            None => check.add(
                CheckArea::Copy,
                Unknown,
                format!("stamp {standby} has not reported a copy"),
            ),
        }
        if let Some(problem) = &self.problem {
            check.add(CheckArea::Copy, NotReady, problem.clone());
        }
        if self.missing_images > 0 {
            let detail = format!("stamp {standby} lacks {} firmware images", self.missing_images);
            check.add(CheckArea::Images, NotReady, detail);
        }
        if let Some(reason) = &self.history_gap {
            check.add(CheckArea::History, NotReady, reason.clone());
        }
        match self.upload_gap.clone() {
            Some(UploadGap::Closing(reason) | UploadGap::Blocked(reason)) => {
                check.add(CheckArea::Uploads, NotReady, reason);
            }
            Some(UploadGap::Deliberate(reason)) => check.add(CheckArea::Uploads, Warning, reason),
            None => {}
        }
        if self.has_more_shards {
            let detail =
                format!("stamp {standby} has more shards, so a move to it ends the replication and cannot be reversed");
            check.add(CheckArea::Shards, Warning, detail);
        }
    }

    fn check_levels(&self, facts: ComparedFacts<'_>, check: &mut StandbyCheck) {
        let (needed, offered) = (facts.active.levels.active, facts.standby.levels.active);
        if offered < needed {
            let detail = format!(
                "stamp {} has feature level {offered}, and may be unable to apply what stamp {} writes at level {needed}; \
                 upgrade it, and run `holdfast cluster upgrade --finish` there",
                self.standby, self.active
            );
            check.add(CheckArea::FeatureLevel, NotReady, detail);
        }
        for (name, stamp) in [(self.active, facts.active), (self.standby, facts.standby)] {
            if stamp.nodes.is_empty() {
                let detail = format!(
                    "stamp {name} runs an earlier version, which reports neither its settings nor its health; upgrade it"
                );
                check.add(CheckArea::FeatureLevel, Unknown, detail);
            }
        }
    }

    fn check_settings(&self, facts: ComparedFacts<'_>, check: &mut StandbyCheck) {
        let is_relevant = |(_, value): &(&String, &ConfiguredValue)| {
            let moves = value.moves && facts.standby.levels.active >= Level::SETTINGS;
            let is_implicit = [facts.active, facts.standby]
                .iter()
                .all(|it| it.implicit_tenant == self.tenant);
            !moves && (is_implicit || !value.is_for_default_tenant)
        };
        let values = facts.active.nodes.values().flat_map(|it| &it.configuration.values);
        let mut reported = None;
        for (key, needed) in values.filter(is_relevant).collect::<BTreeSet<_>>() {
            // A version that does not know the key cannot be compared.
            let lacks = |offered: &&ConfiguredValue| {
                offered.amount < needed.amount || !offered.items.is_superset(&needed.items)
            };
            let gap = |node: &NodeFacts| Some(node.configuration.values.get(key).filter(lacks)?.shown.clone());
            let Some((place, offered)) = self.find_gap(facts.standby, gap).filter(|_| reported != Some(key)) else {
                continue;
            };
            reported = Some(key);
            let outcome = match needed.severity {
                DataLoss => ", so the standby would delete data that the active stamp keeps",
                NotReady => ", so the standby would treat some clients differently or reject them",
                Unknown | Warning => "",
            };
            let (active, shown) = (self.active, &needed.shown);
            let detail = format!("{key} is {offered} on {place}, but {shown} on stamp {active}{outcome}");
            check.add(CheckArea::Settings, needed.severity, detail);
        }
    }

    fn check_device_roots(&self, facts: ComparedFacts<'_>, check: &mut StandbyCheck) {
        let needed = facts.active.device_roots(self.tenant, facts.active.nodes.values());
        let missing = |node: &NodeFacts| {
            let mut offered = facts.standby.device_roots(self.tenant, [node]);
            add_roots_of(self.tenant, &facts.standby.peer_roots, &mut offered);
            let lacking = needed.iter().filter(|(root, it)| offered.get(*root) < Some(*it));
            Some(lacking.count()).filter(|count| *count > 0)
        };
        if let Some((place, count)) = self.find_gap(facts.standby, missing) {
            let detail = format!(
                "{count} of the tenant's device CAs (tls.device_roots_file) are not trusted on {place} yet; a standby \
                 at feature level {} copies them within seconds",
                Level::STAMP_DEVICE_ROOTS
            );
            check.add(CheckArea::Settings, NotReady, detail);
        }
    }

    fn check_former_roots(&self, facts: ComparedFacts<'_>, check: &mut StandbyCheck) {
        let (stamps, mut roots) = ([facts.active, facts.standby], DeviceRoots::new());
        for stamp in stamps {
            add_roots_of(self.tenant, &stamp.former_roots, &mut roots);
        }
        let nodes = || stamps.iter().flat_map(|it| it.nodes.values());
        roots.retain(|root, _| nodes().all(|node| !node.configuration.device_roots.contains(root)));
        if !roots.is_empty() {
            let detail = format!(
                "{} of the tenant's device CAs are in no tls.device_roots_file, but are trusted because a former stamp \
                 had them; `holdfast tenant roots NAME` on each stamp lists them, and --forget removes them",
                roots.len()
            );
            check.add(CheckArea::Settings, Warning, detail);
        }
    }

    fn check_keys(&self, facts: ComparedFacts<'_>, check: &mut StandbyCheck) {
        let active = || facts.active.nodes.values();
        let lacking_key = |node: &NodeFacts| {
            let mut needed = active().flat_map(|it| &it.root_keys);
            needed.find(|root| !node.root_keys.contains(root)).copied()
        };
        if let Some((place, root)) = self.find_gap(facts.standby, lacking_key) {
            let detail = format!(
                "the root key {root} is missing on {place}; add it to security.root_key_file there and restart, or \
                 remove a retired key from both stamps"
            );
            check.add(CheckArea::Keys, NotReady, detail);
        }
        let of_default = active().filter(|_| self.tenant == facts.active.implicit_tenant);
        let of_default = of_default.filter_map(|it| it.configuration.values.get("azure.hub_hosts"));
        let mut hosts: BTreeSet<&String> = of_default.flat_map(|it| &it.items).chain(self.hosts).collect();
        hosts.retain(|host| active().any(|node| is_certified(node, host)));
        let lacking_name = |node: &NodeFacts| hosts.iter().find(|host| !is_certified(node, host));
        if let Some((place, host)) = self.find_gap(facts.standby, lacking_name) {
            let detail =
                format!("the certificate in tls.cert_file on {place} is not valid for the tenant's host {host}");
            check.add(CheckArea::Settings, NotReady, detail);
        }
    }

    /// Only a warning, because the CAs that clients trust are unknown.
    fn check_issuer(&self, facts: ComparedFacts<'_>, check: &mut StandbyCheck) {
        let issuer = |node: &NodeFacts| node.configuration.certificate_issuer.clone();
        let trusted: BTreeSet<String> = facts.active.nodes.values().filter_map(issuer).collect();
        let other = |node: &NodeFacts| issuer(node).filter(|it| !trusted.is_empty() && !trusted.contains(it));
        if let Some((place, issuer)) = self.find_gap(facts.standby, other) {
            let detail = format!(
                "the certificate in tls.cert_file on {place} is from another CA ({issuer}) than on stamp {}, so \
                 devices and applications can connect there only if they trust both CAs",
                self.active
            );
            check.add(CheckArea::Settings, Warning, detail);
        }
    }

    fn check_faults(&self, standby: &StampFacts, check: &mut StandbyCheck) {
        let faults = standby.nodes.values().flat_map(|it| &it.configuration.faults);
        for fault in faults.collect::<BTreeSet<_>>() {
            let has_fault = |node: &NodeFacts| node.configuration.faults.contains(fault).then_some(());
            if let Some((place, ())) = self.find_gap(standby, has_fault) {
                check.add(CheckArea::Health, fault.0, format!("{place}: {}", fault.1));
            }
        }
    }

    fn check_destinations(&self, facts: ComparedFacts<'_>, check: &mut StandbyCheck) {
        for name in facts.active.used_destinations.get(&self.tenant).into_iter().flatten() {
            let lacks = |node: &NodeFacts| (!node.destinations.get(&self.tenant)?.contains(name)).then_some(());
            if let Some((place, ())) = self.find_gap(facts.standby, lacks) {
                let detail =
                    format!("the tenant has no destination {name} on {place}; add it to the configuration there");
                check.add(CheckArea::Destinations, NotReady, detail);
            }
        }
    }

    fn check_disks(&self, standby: &StampFacts, check: &mut StandbyCheck) {
        let Some((place, ())) = self.find_gap(standby, |node| node.is_disk_low.then_some(())) else {
            return;
        };
        let lacks_majority = |voters: &Vec<NodeId>| {
            let reported = || voters.iter().filter_map(|node| standby.nodes.get(node));
            reported().any(|it| it.is_disk_low) && reported().filter(|it| !it.is_disk_low).count() * 2 <= voters.len()
        };
        let (severity, outcome) = if standby.voters.iter().any(lacks_majority) {
            (
                DataLoss,
                ", so the standby would reject telemetry and shorten its feeds",
            )
        } else {
            (Warning, "")
        };
        let detail = format!("the disk is full or nearly full on {place}{outcome}");
        check.add(CheckArea::Disk, severity, detail);
    }

    fn check_health(&self, standby: &StampFacts, check: &mut StandbyCheck) {
        let name = self.standby;
        let mut add = |severity, detail| check.add(CheckArea::Health, severity, detail);
        if standby.unavailable_shards > 0 {
            let count = standby.unavailable_shards;
            add(NotReady, format!("{count} shards of stamp {name} are unavailable"));
        }
        if !standby.nodes.is_empty() && standby.nodes.values().all(|node| !node.is_ready) {
            add(NotReady, format!("no node of stamp {name} is ready for devices"));
        }
        if standby.is_paused {
            let detail = format!(
                "stamp {name} is paused after a restore, so it would run no jobs, routes, notifications or rule \
                 actions; run `holdfast backup resume` there"
            );
            add(NotReady, detail);
        }
        if !standby.silent.is_empty() {
            add(
                Unknown,
                format!("there is no report from {}", self.place(&standby.silent)),
            );
        }
        if !standby.offline.is_empty() {
            add(
                Warning,
                format!("there is no connection to {}", self.place(&standby.offline)),
            );
        }
        for (node, facts) in standby.nodes.iter().filter(|(_, it)| !it.health_issues.is_empty()) {
            add(
                Warning,
                format!("{}: {}", self.place(&[*node]), facts.health_issues.join("; ")),
            );
        }
    }

    fn check_witness(&self, facts: ComparedFacts<'_>, check: &mut StandbyCheck) {
        let Some(witness) = self.witness else { return };
        let sides = [
            (
                self.standby,
                facts.standby,
                NotReady,
                "it cannot take over without --ignore-witness",
            ),
            (
                self.active,
                facts.active,
                Warning,
                "it refuses writes if the standby fails",
            ),
        ];
        for (name, stamp, severity, outcome) in sides.into_iter().filter(|it| !it.1.nodes.is_empty()) {
            let fault = match stamp.links.get(witness) {
                Some(true) => continue,
                Some(false) => "does not reach",
                None => "is not linked to",
            };
            let detail = format!("stamp {name} {fault} the witness {witness}, so {outcome}");
            check.add(CheckArea::Witness, severity, detail);
        }
    }

    /// Names the nodes of the standby that have a gap, and returns the first gap.
    pub(super) fn find_gap<T>(
        &self,
        standby: &StampFacts,
        gap: impl Fn(&NodeFacts) -> Option<T>,
    ) -> Option<(String, T)> {
        let gaps = standby.nodes.iter().filter_map(|(id, node)| Some((*id, gap(node)?)));
        let (nodes, gaps): (Vec<NodeId>, Vec<T>) = gaps.unzip();
        let first = gaps.into_iter().next()?;
        let place = if nodes.len() == standby.nodes.len() {
            format!("stamp {}", self.standby)
        } else {
            self.place(&nodes)
        };
        Some((place, first))
    }

    fn place(&self, nodes: &[NodeId]) -> String {
        let ids: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
        let noun = if nodes.len() == 1 { "node" } else { "nodes" };
        format!("{noun} {} of stamp {}", ids.join(", "), self.standby)
    }
}

/// A wildcard matches one label.
fn is_certified(node: &NodeFacts, host: &str) -> bool {
    let host = host.split(':').next().unwrap_or(host);
    let parent = host.split_once('.').map(|(_, parent)| parent);
    let mut names = node.configuration.certificate_names.iter();
    names.any(|name| name == host || parent.is_some() && name.strip_prefix("*.") == parent)
}
