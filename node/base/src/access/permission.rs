//! What a request may need, and which role permits it. The one table of both; deny by default.
//!
//! Which route needs what stands beside the route, in `routes`; what other protocols offer too, in [`super::operation`].

use actors::id::TenantId;

macro_rules! permissions {
    ($( $(#[$doc:meta])* $permission:ident = $name:literal; )*) => {
        /// One thing that may be done, as `resource:action`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Permission { $( $(#[$doc])* $permission, )* }

        impl Permission {
            pub const ALL: &'static [Permission] = &[ $( Permission::$permission, )* ];

            /// As it is written in scopes and errors; stable.
            pub fn name(self) -> &'static str {
                match self { $( Permission::$permission => $name, )* }
            }
        }
    };
}

permissions! {
    /// Devices, twins, telemetry, messages, receipts, live events, feeds.
    DevicesRead = "devices:read";
    /// Registrations: create, change, delete with everything.
    DevicesWrite = "devices:write";
    /// What devices must prove, and groups of those that register themselves: read with their
    /// secrets, and change.
    CredentialsManage = "credentials:manage";
    /// Tags and desired properties.
    TwinsWrite = "twins:write";
    /// Telemetry over HTTP, as if the device had sent it.
    TelemetryWrite = "telemetry:write";
    /// Messages to devices: queue, purge, replay.
    MessagesWrite = "messages:write";
    /// Methods of connected devices.
    MethodsInvoke = "methods:invoke";
    /// Nodes, shards, placement, join tokens without their secrets, fault leases.
    ClusterRead = "cluster:read";
    /// Drains, nodes that come and go, rebalancing, scrubs, join tokens.
    ClusterWrite = "cluster:write";
    /// One node: its process, configuration without secrets, log.
    NodeRead = "node:read";
    /// Reloads and log filters.
    NodeWrite = "node:write";
    /// Which moments can be restored, and when that was last tried.
    BackupRead = "backup:read";
    /// New copies of everything in the cluster's own depot; resuming after a restore.
    BackupWrite = "backup:write";
    /// Copies of everything, of all tenants, to wherever whoever asks wants them.
    BackupCopy = "backup:copy";
    /// Fault leases, where drills are allowed.
    ChaosWrite = "chaos:write";
    /// `/metrics` from another machine.
    MetricsRead = "metrics:read";
    /// API tokens without their secrets.
    TokensRead = "tokens:read";
    /// API tokens: create, revoke.
    TokensWrite = "tokens:write";
    /// Tenants: which there are, and how their devices find them.
    TenantsRead = "tenants:read";
    /// Tenants: create, change, disable.
    TenantsWrite = "tenants:write";
    /// The audit log.
    AuditRead = "audit:read";
}

impl Permission {
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|permission| permission.name() == name)
    }

    /// Whether it is about the things of one tenant, so that a tenant's token may have it. The others
    /// are about what all tenants share.
    pub fn is_tenant_scoped(self) -> bool {
        use Permission::*;
        match self {
            DevicesRead | DevicesWrite | CredentialsManage | TwinsWrite | TelemetryWrite | MessagesWrite
            | MethodsInvoke | TokensRead | TokensWrite | AuditRead => true,
            ClusterRead | ClusterWrite | NodeRead | NodeWrite | BackupRead | BackupWrite | BackupCopy | ChaosWrite
            | MetricsRead | TenantsRead | TenantsWrite => false,
        }
    }
}

/// A set of permissions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Permissions(u32);

impl Permissions {
    pub const NONE: Self = Self(0);

    pub fn of(list: &[Permission]) -> Self {
        Self(list.iter().fold(0, |set, permission| set | 1 << *permission as u32))
    }

    /// What a token of this role permits, narrowed to `scopes` unless there are none. Words that
    /// are not known here permit nothing.
    pub fn granted(role: &str, scopes: &[String]) -> Self {
        let role = AccessRole::parse(role).map_or(Self::NONE, AccessRole::permissions);
        if scopes.is_empty() {
            return role;
        }
        let known: Vec<Permission> = scopes.iter().filter_map(|name| Permission::parse(name)).collect();
        Self(role.0 & Self::of(&known).0)
    }

    /// As [`Self::granted`], of a token that is good for that tenant only.
    pub fn granted_for_tenant(tenant: Option<TenantId>, role: &str, scopes: &[String]) -> Self {
        let granted = Self::granted(role, scopes);
        match tenant {
            Some(_) => granted.tenant_scoped(),
            None => granted,
        }
    }

    /// Those that are about the things of one tenant.
    pub fn tenant_scoped(self) -> Self {
        let shared = Permission::ALL
            .iter()
            .copied()
            .filter(|permission| !permission.is_tenant_scoped());
        self.without(Self::of(&shared.collect::<Vec<_>>()))
    }

    pub fn has(self, permission: Permission) -> bool {
        self.0 & 1 << permission as u32 != 0
    }

    /// Those of either.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Those of `self` that `other` lacks.
    pub fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn names(self) -> Vec<&'static str> {
        let granted = Permission::ALL.iter().filter(|permission| self.has(**permission));
        granted.map(|permission| permission.name()).collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessRole {
    /// Everything, tokens included.
    Owner,
    /// Everything but handing out tokens and reading who did what.
    Operator,
    /// Devices and what is done with them; looks at the cluster and its figures.
    Developer,
    /// Sees everything, changes nothing.
    Auditor,
}

impl AccessRole {
    pub const ALL: [AccessRole; 4] = [
        AccessRole::Owner,
        AccessRole::Operator,
        AccessRole::Developer,
        AccessRole::Auditor,
    ];

    pub fn name(self) -> &'static str {
        match self {
            AccessRole::Owner => "owner",
            AccessRole::Operator => "operator",
            AccessRole::Developer => "developer",
            AccessRole::Auditor => "auditor",
        }
    }

    /// The name in help and messages. [`Self::name`] is the name that is stored and that the API returns.
    pub fn display_name(self) -> &'static str {
        match self {
            AccessRole::Auditor => "viewer",
            other => other.name(),
        }
    }

    /// The stored name of a role that a user gave by either name. Released versions only know the stored names.
    pub fn stored_name(name: &str) -> &str {
        match Self::ALL.into_iter().find(|role| role.display_name() == name) {
            Some(role) => role.name(),
            None => name,
        }
    }

    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.name() == name)
    }

    pub fn permissions(self) -> Permissions {
        use Permission::*;
        let all = Permissions::of(Permission::ALL);
        match self {
            AccessRole::Owner => all,
            AccessRole::Operator => all.without(Permissions::of(&[TokensWrite, AuditRead, BackupCopy])),
            AccessRole::Developer => Permissions::of(&[
                DevicesRead,
                DevicesWrite,
                TwinsWrite,
                TelemetryWrite,
                MessagesWrite,
                MethodsInvoke,
                ClusterRead,
                MetricsRead,
            ]),
            AccessRole::Auditor => Permissions::of(&[
                DevicesRead,
                ClusterRead,
                NodeRead,
                BackupRead,
                MetricsRead,
                TokensRead,
                TenantsRead,
                AuditRead,
            ]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scopes(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn unknown_roles_and_scopes_grant_nothing() {
        assert!(Permissions::granted("emperor", &[]).is_empty());
        assert!(Permissions::granted("Owner", &[]).is_empty());
        assert!(Permissions::granted("owner", &scopes(&["devices:everything"])).is_empty());
    }

    #[test]
    fn scopes_narrow_a_role_and_never_widen_it() {
        let narrowed = Permissions::granted("developer", &scopes(&["devices:read", "cluster:write"]));
        assert_eq!(narrowed.names(), ["devices:read"]);
        for role in AccessRole::ALL {
            let all: Vec<String> = scopes(&Permissions::of(Permission::ALL).names());
            assert_eq!(Permissions::granted(role.name(), &all), role.permissions());
        }
    }

    /// Only an owner hands out tokens; who looks changes nothing.
    #[test]
    fn roles_grant_expected_permissions() {
        for role in AccessRole::ALL {
            let permissions = role.permissions();
            assert_eq!(
                permissions.has(Permission::TokensWrite),
                role == AccessRole::Owner,
                "{role:?}"
            );
            assert_eq!(
                permissions.has(Permission::ClusterWrite),
                matches!(role, AccessRole::Owner | AccessRole::Operator),
                "{role:?}"
            );
        }
        let reads = |name: &&str| name.ends_with(":read");
        assert!(AccessRole::Auditor.permissions().names().iter().all(reads));
        assert_eq!(
            Permission::ALL.iter().filter(|p| p.name().ends_with(":read")).count(),
            8
        );
    }

    #[test]
    fn tenant_tokens_never_get_cluster_permissions() {
        let all = scopes(&Permissions::of(Permission::ALL).names());
        for role in AccessRole::ALL {
            for scopes in [&[][..], &all] {
                let granted = Permissions::granted_for_tenant(Some(TenantId(2)), role.name(), scopes);
                let shared = ["cluster:", "node:", "backup:", "chaos:", "metrics:", "tenants:"];
                for name in granted.names() {
                    assert!(!shared.iter().any(|prefix| name.starts_with(prefix)), "{role:?} {name}");
                }
                assert_eq!(
                    Permissions::granted_for_tenant(None, role.name(), scopes),
                    role.permissions()
                );
            }
        }
    }

    /// The table in the documentation is this one.
    #[test]
    fn documented_table_matches_code() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/access.md");
        let text = std::fs::read_to_string(path).unwrap();
        for permission in Permission::ALL {
            let marks: Vec<&str> = AccessRole::ALL
                .iter()
                .map(|role| if role.permissions().has(*permission) { "yes" } else { "" })
                .collect();
            let row = format!("| `{}` | {} |", permission.name(), marks.join(" | "));
            assert!(text.contains(&row), "docs/reference/access.md lacks {row}");
        }
    }
}
