//! Maps the IoT Hub host names used by Azure devices and applications to tenants.

use actors::id::TenantId;
use cluster::catalog::Tenants;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HubHosts {
    /// Host names of the implicit tenant, in lowercase. Other tenants configure their own.
    pub hosts: Vec<String>,
    /// If `hosts` is empty, maps any host to the default tenant. Development mode only.
    pub is_open: bool,
    /// Set on an edge. Any host name is accepted there: devices name the hub, the edge or both.
    pub edge_tenant: Option<EdgeTenant>,
}

/// An edge's only tenant, as upstream knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EdgeTenant {
    pub name: String,
    /// Whether it was `default` before a rename.
    pub is_renamed: bool,
}

impl HubHosts {
    /// The tenant for a host name, with or without a port.
    pub fn tenant_for_host(&self, host: &str, tenants: &Tenants) -> Option<TenantId> {
        let is_any = self.is_open && self.hosts.is_empty() || self.edge_tenant.is_some();
        let any = || is_any.then(|| tenants.implicit());
        self.tenant_for_configured_host(host, tenants).or_else(any)
    }

    /// Like [`Self::tenant_for_host`], but only matches explicitly configured names.
    pub fn tenant_for_configured_host(&self, host: &str, tenants: &Tenants) -> Option<TenantId> {
        let host = host.to_ascii_lowercase();
        let name = without_port(&host);
        if let Some(tenant) = tenants.by_host(name) {
            return Some(tenant.id);
        }
        let is_own = |own: &String| *own == host || own == name;
        self.hosts.iter().any(is_own).then(|| tenants.implicit())
    }

    /// The primary host name of a tenant, if it has one.
    pub fn host_for_tenant(&self, tenant: TenantId, tenants: &Tenants) -> Option<String> {
        let own = tenants.get(tenant).and_then(|tenant| tenant.hosts.first());
        let first = || self.hosts.first().filter(|_| tenant == tenants.implicit());
        own.or_else(first).cloned()
    }
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_matches_with_and_without_port() {
        let tenants = Tenants::default();
        let hub = HubHosts {
            edge_tenant: None,
            hosts: vec!["hub.test".into(), "gate.test:8443".into()],
            is_open: true,
        };
        for (host, known) in [
            ("hub.test", true),
            ("HUB.test:8443", true),
            ("gate.test:8443", true),
            ("gate.test", false),
            ("hub.test.evil", false),
            ("hub.test:", false),
            ("", false),
        ] {
            assert_eq!(hub.tenant_for_host(host, &tenants).is_some(), known, "{host}");
        }
        let nameless = |is_open| HubHosts {
            edge_tenant: None,
            hosts: Vec::new(),
            is_open,
        };
        assert!(nameless(true).tenant_for_host("any", &tenants).is_some());
        assert!(nameless(true).tenant_for_configured_host("any", &tenants).is_none());
        assert!(nameless(false).tenant_for_host("any", &tenants).is_none());
    }
}
