//! Reduces each key that a tenant depends on to something that two stamps can compare (`docs/internals/adr/0136`): an
//! amount that the standby must reach, or items that it must have too. The result contains no secret, path or store
//! address.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::SystemTime;

use cluster::data_keys::EncryptionMode;
use node_auth::identity::SecurityMode;
use node_auth::tls::{encode_root, CertificateInfo};

use crate::keys::{DisagreementRule, KeyDeclaration, KeyScope};
use crate::shared::ValueType;
use crate::{ConfigSetting, NodeConfig};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ComparableValue {
    pub shown: String,
    pub amount: u64,
    pub items: BTreeSet<String>,
}

/// The CAs in `tls.device_roots_file`, in the form in which stamps exchange them.
pub fn device_roots(config: &NodeConfig) -> BTreeSet<String> {
    config.tls.device_roots.iter().map(|der| encode_root(der)).collect()
}

/// The CA at which the chain of the certificate for clients ends. Every development cluster has its own, so it has none
/// to compare.
pub fn certificate_issuer(config: &NodeConfig) -> Option<String> {
    let last = CertificateInfo::read(config.tls.identity.as_ref()?.key.cert.last()?).ok()?;
    (config.security.mode == SecurityMode::Production).then_some(last.issuer)
}

pub fn has_expired_certificate(config: &NodeConfig) -> bool {
    let identity = config.tls.identity.as_ref();
    identity.is_some_and(|it| it.facts.is_expired(SystemTime::now()))
}

impl ComparableValue {
    /// `settings` are the values in effect on the node with this `config`.
    pub fn of(key: &KeyDeclaration, config: &NodeConfig, settings: &[ConfigSetting]) -> Self {
        let setting = settings.iter().find(|it| it.key == key.name);
        let text = setting.and_then(|it| it.value.as_deref());
        match key.name {
            name if name.starts_with("oidc.") && config.oidc.is_none() => Self::all_of([]),
            "azure.hub_hosts" => Self::all_of(config.azure.hub_hosts.clone()),
            "listen.ws_origins" => Self::all_of(config.listen.ws_origins.clone()),
            "listen.plaintext_networks" => Self::present(!config.listen.plaintext_networks.is_empty()),
            name if name.starts_with("listen.") => {
                let mut listeners = config.listen.plain().into_iter().chain(config.listen.encrypted());
                Self::listener(listeners.find(|it| it.0 == key.parts().1).map(|it| it.1))
            }
            "azure.id_scope" | "oidc.issuer" | "security.mode" => {
                Self::all_of(text.map(|it| it.trim_matches(['"', '\'']).to_owned()))
            }
            "storage.encryption" => Self::present(config.storage_encryption() != EncryptionMode::Off),
            // Addresses and stores belong to their region.
            _ if key.scope == KeyScope::Node => Self::present(text.is_some()),
            _ => Self::shared(key, text),
        }
    }

    fn shared(key: &KeyDeclaration, text: Option<&str>) -> Self {
        let value_type = key.value_type;
        let canonical = text.and_then(|it| value_type.canonical(it));
        let shown = canonical.or_else(|| key.default_value()).unwrap_or_default();
        // More access is no substitute for less.
        let is_ordered = value_type != ValueType::Flag && key.rule != DisagreementRule::Narrowest;
        match value_type.magnitude(&shown).filter(|_| is_ordered) {
            Some(amount) => Self {
                shown,
                amount,
                ..Self::default()
            },
            // The roles name other tenants.
            None if value_type == ValueType::Roles => {
                Self::all_of([format!("digest {}", actors::audit::digest(shown.as_bytes()))])
            }
            None => Self::all_of([shown]),
        }
    }

    fn all_of(items: impl IntoIterator<Item = String>) -> Self {
        let items: BTreeSet<String> = items.into_iter().collect();
        let shown = if items.is_empty() {
            "not set".to_owned()
        } else {
            Vec::from_iter(items.iter().map(String::as_str)).join(", ")
        };
        Self {
            shown,
            amount: 0,
            items,
        }
    }

    fn listener(address: Option<SocketAddr>) -> Self {
        let (shown, amount) = match address {
            None => ("not set", 0),
            Some(address) if address.ip().is_loopback() => ("a loopback address", 1),
            Some(_) => ("a network address", 2),
        };
        Self {
            shown: shown.to_owned(),
            amount,
            ..Self::default()
        }
    }

    fn present(is_set: bool) -> Self {
        Self::all_of(is_set.then(|| "set".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{self, OnStandby};

    #[test]
    fn limits_are_ordered_and_access_must_be_equal() {
        for (key, active, standby, is_covered) in [
            ("feed.retention", "\"24h\"", "\"1d\"", true),
            ("feed.retention", "\"1d\"", "\"2d\"", true),
            ("feed.retention", "\"1d\"", "\"1h\"", false),
            ("retention.telemetry_bytes", "\"1GiB\"", "\"0B\"", true),
            ("retention.telemetry_bytes", "\"0B\"", "\"1GiB\"", false),
            ("devices.auto_register", "true", "false", false),
            ("devices.auto_register", "false", "true", false),
            ("oidc.session_lifetime", "\"1h\"", "\"2h\"", false),
        ] {
            let read = |text| ComparableValue::shared(keys::find(key).unwrap(), Some(text));
            let (needed, offered) = (read(active), read(standby));
            let covers = offered.amount >= needed.amount && offered.items.is_superset(&needed.items);
            assert_eq!(covers, is_covered, "{key}: {active} and {standby}");
        }
    }

    #[test]
    fn a_listener_on_loopback_replaces_none_on_the_network() {
        let addresses = [
            None,
            Some("127.0.0.1:1883"),
            Some("0.0.0.0:1883"),
            Some("10.0.0.1:1884"),
        ];
        let amounts = addresses.map(|it| ComparableValue::listener(it.map(|text| text.parse().unwrap())).amount);
        assert_eq!(amounts, [0, 1, 2, 2]);
    }

    #[test]
    fn a_key_that_a_tenant_can_set_moves_with_it() {
        for key in keys::all().filter(|key| key.scope == KeyScope::Tenant) {
            assert_eq!(key.on_standby, OnStandby::Moves, "{}", key.name);
        }
    }

    #[test]
    fn no_secret_is_compared() {
        for key in keys::all().filter(|key| key.on_standby != OnStandby::Local) {
            assert!(!crate::settings::is_secret(key.parts().1), "{}", key.name);
        }
    }
}
