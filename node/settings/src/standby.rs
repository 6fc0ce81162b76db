//! Describes this node's configuration for the check of a standby.

use std::collections::BTreeSet;

use cluster::Cluster;
use node_api::dependencies::{DependencyKind, DependencyState, DependencyView};
use node_config::control::Control;
use node_config::destinations::{Destination, DestinationTarget, WebhookFormat};
use node_config::keys::{self, KeyDeclaration, OnStandby};
use node_config::standby::ComparableValue;
use node_regions::{CheckSeverity, ConfiguredValue, NodeConfiguration};

/// The values in effect: a change that waits for a restart does not count.
pub fn node_configuration(control: &Control, cluster: &Cluster, has_worker: bool) -> NodeConfiguration {
    let (current, settings, catalog) = (control.current(), control.settings(), cluster.catalog());
    let entry = |key: &KeyDeclaration| {
        let severity = match key.on_standby {
            OnStandby::Local => return None,
            OnStandby::Moves | OnStandby::Deletes => CheckSeverity::DataLoss,
            OnStandby::Rejects => CheckSeverity::NotReady,
            OnStandby::Differs => CheckSeverity::Warning,
        };
        let config = if key.is_reloadable() { &current } else { control.start() };
        let mut value = ComparableValue::of(key, config, &settings);
        if key.name == "retention.telemetry_bytes" {
            value = of_all_nodes(value, catalog.members().count() as u64, catalog.replication.into());
        }
        let value = ConfiguredValue {
            shown: value.shown,
            amount: value.amount,
            items: value.items,
            severity,
            moves: key.on_standby == OnStandby::Moves,
            is_for_default_tenant: key.parts().0 == "azure",
        };
        Some((key.name.to_owned(), value))
    };
    let worker = ("holdfast-worker".to_owned(), worker_value(has_worker));
    let names = current.tls.identity.iter().flat_map(|it| &it.facts.names);
    let names = names.filter_map(|name| name.strip_prefix("DNS:"));
    let probes: Vec<DependencyView> = serde_json::from_str(&cluster.dependency_report().0).unwrap_or_default();
    let failed = probes.iter().filter(|it| it.state == DependencyState::Failed);
    let mut faults: BTreeSet<_> = failed.map(|it| dependency_fault(it.dependency)).collect();
    if node_config::standby::has_expired_certificate(&current) {
        let detail = "the certificate in tls.cert_file has expired, so clients cannot connect";
        faults.insert((CheckSeverity::NotReady, detail.to_owned()));
    }
    NodeConfiguration {
        faults,
        certificate_issuer: node_config::standby::certificate_issuer(&current),
        values: keys::all().filter_map(entry).chain([worker]).collect(),
        certificate_names: names.map(str::to_ascii_lowercase).collect(),
        device_roots: node_config::standby::device_roots(&current),
        recipients: current
            .destinations
            .iter()
            .map(|(name, it)| (name.clone(), recipient_hash(it)))
            .collect(),
    }
}

/// Omits the probe's error, which can name the store.
fn dependency_fault(kind: DependencyKind) -> (CheckSeverity, String) {
    let (severity, outcome) = match kind {
        DependencyKind::Archive => (CheckSeverity::NotReady, "nothing would be archived"),
        DependencyKind::Uploads => (CheckSeverity::NotReady, "uploads would fail"),
        DependencyKind::Backup => (CheckSeverity::Warning, "backups would fail"),
        DependencyKind::Kms => (CheckSeverity::Warning, "a node could not restart"),
        DependencyKind::Oidc => (CheckSeverity::Warning, "sign-ins would fail"),
        DependencyKind::Listeners => (CheckSeverity::Warning, "devices could not connect"),
    };
    let title = kind.title();
    let detail = format!("the probe of {title} failed, so {outcome}; run `holdfast cluster dependencies` there");
    (severity, detail)
}

/// A standby copies everything without the worker, but then answers no query.
fn worker_value(is_installed: bool) -> ConfiguredValue {
    let shown = if is_installed {
        "installed"
    } else {
        "missing or unusable"
    };
    ConfiguredValue {
        shown: shown.to_owned(),
        amount: u64::from(is_installed),
        items: BTreeSet::new(),
        severity: CheckSeverity::NotReady,
        moves: false,
        is_for_default_tenant: false,
    }
}

fn recipient_hash(destination: &Destination) -> u64 {
    let address = match &destination.target {
        DestinationTarget::Webhook(url) => url.to_string(),
        DestinationTarget::Kafka { brokers, topic, .. } => {
            format!(
                "{:?} {topic}",
                BTreeSet::from_iter(brokers.iter().map(ToString::to_string))
            )
        }
        DestinationTarget::Mqtt { broker, topic, .. } => format!("{broker} {topic:?}"),
        DestinationTarget::Mail { .. } => destination.mail.as_ref().map(|it| it.to.join(",")).unwrap_or_default(),
    };
    // All PagerDuty accounts have the same URL.
    let is_pager = destination.format == Some(WebhookFormat::PagerDuty);
    let routing_key = destination.secret.as_ref().filter(|_| is_pager).map(|it| &it.0);
    NodeConfiguration::recipient_hash(&format!("{address} {routing_key:?}"))
}

/// A limit per node holds more data in a cluster with more nodes than replicas.
fn of_all_nodes(limit: ComparableValue, nodes: u64, replication: u64) -> ComparableValue {
    if limit.amount == u64::MAX {
        let shown = "unlimited".to_owned();
        return ComparableValue { shown, ..limit };
    }
    if nodes <= replication {
        return limit;
    }
    ComparableValue {
        shown: format!("{} on each of {nodes} nodes", limit.shown),
        amount: limit.amount.saturating_mul(nodes) / replication.max(1),
        ..limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_per_node_grows_with_the_nodes_per_replica() {
        for (amount, nodes, expected) in [(30, 1, 30), (30, 3, 30), (30, 5, 50), (u64::MAX, 5, u64::MAX)] {
            let limit = ComparableValue {
                amount,
                ..ComparableValue::default()
            };
            assert_eq!(of_all_nodes(limit, nodes, 3).amount, expected, "{nodes} nodes");
        }
    }
}
