//! Role-based access control (RBAC): defines the permissions and the roles that grant them. Access is denied by
//! default.
//!
//! Each HTTP route declares its required permission in `routes`. Operations shared with other protocols are in
//! [`super::operation`].

use actors::id::TenantId;

macro_rules! permissions {
    ($( $(#[$doc:meta])* $permission:ident = $name:literal; )*) => {
        /// A permitted action, written as `resource:action`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Permission { $( $(#[$doc])* $permission, )* }

        impl Permission {
            pub const ALL: &'static [Permission] = &[ $( Permission::$permission, )* ];

            /// Stable name used in scopes and error messages.
            pub fn name(self) -> &'static str {
                match self { $( Permission::$permission => $name, )* }
            }
        }
    };
}

permissions! {
    /// Read devices, twins, telemetry, messages, receipts, live events and feeds.
    DevicesRead = "devices:read";
    /// Create, update and delete devices, including their data.
    DevicesWrite = "devices:write";
    /// Read and update device credentials and enrollment groups, including secrets.
    CredentialsManage = "credentials:manage";
    /// Update tags and desired properties.
    TwinsWrite = "twins:write";
    /// Send telemetry over HTTP on behalf of a device.
    TelemetryWrite = "telemetry:write";
    /// Queue, purge and replay cloud-to-device messages.
    MessagesWrite = "messages:write";
    /// Invoke methods on connected devices.
    MethodsInvoke = "methods:invoke";
    /// Read nodes, shards, placement, fault leases and join tokens (without secrets).
    ClusterRead = "cluster:read";
    /// Drain, add and remove nodes; rebalance; scrub; manage join tokens.
    ClusterWrite = "cluster:write";
    /// Read a node's process state, log and configuration (without secrets).
    NodeRead = "node:read";
    /// Reload the configuration and change log filters.
    NodeWrite = "node:write";
    /// Read restore points and the time of the last restore drill.
    BackupRead = "backup:read";
    /// Start a full backup to the configured backup store; resume after a restore.
    BackupWrite = "backup:write";
    /// Export a full backup of all tenants to a location chosen by the caller.
    BackupCopy = "backup:copy";
    /// Manage fault leases on nodes that allow drills.
    ChaosWrite = "chaos:write";
    /// Read `/metrics` from a remote host.
    MetricsRead = "metrics:read";
    /// Read API tokens (without secrets).
    TokensRead = "tokens:read";
    /// Create and revoke API tokens.
    TokensWrite = "tokens:write";
    /// List tenants and the settings that map devices to them.
    TenantsRead = "tenants:read";
    /// Create, update and disable tenants; replicate them, switch over and fail over.
    TenantsWrite = "tenants:write";
    /// Read the audit log.
    AuditRead = "audit:read";
    /// Erase stored data, read erasure reports, and change retention policies.
    DataErase = "data:erase";
    /// Link this cluster to other stamps, which can then hold copies of its tenants.
    StampsLink = "stamps:link";
}

impl Permission {
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|permission| permission.name() == name)
    }

    /// Whether a tenant-scoped token may hold this permission. The other permissions are cluster-wide.
    pub fn is_tenant_scoped(self) -> bool {
        use Permission::*;
        match self {
            DevicesRead | DevicesWrite | CredentialsManage | TwinsWrite | TelemetryWrite | MessagesWrite
            | MethodsInvoke | TokensRead | TokensWrite | AuditRead | DataErase => true,
            ClusterRead | ClusterWrite | NodeRead | NodeWrite | BackupRead | BackupWrite | BackupCopy | ChaosWrite
            | MetricsRead | TenantsRead | TenantsWrite | StampsLink => false,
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

    /// Permissions of `role`, narrowed to `scopes` if any are given. Unknown roles and scopes grant nothing.
    pub fn granted(role: &str, scopes: &[String]) -> Self {
        let role = AccessRole::parse(role).map_or(Self::NONE, AccessRole::permissions);
        if scopes.is_empty() {
            return role;
        }
        let known: Vec<Permission> = scopes.iter().filter_map(|name| Permission::parse(name)).collect();
        Self(role.0 & Self::of(&known).0)
    }

    /// Like [`Self::granted`], but drops cluster-wide permissions if the token is scoped to a tenant.
    pub fn granted_for_tenant(tenant: Option<TenantId>, role: &str, scopes: &[String]) -> Self {
        let granted = Self::granted(role, scopes);
        match tenant {
            Some(_) => granted.tenant_scoped(),
            None => granted,
        }
    }

    /// The tenant-scoped subset.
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

    /// Set union.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Set difference.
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
    /// All permissions, including token management.
    Owner,
    /// All permissions except creating and revoking tokens, reading the audit log, exporting backups and linking
    /// stamps.
    Operator,
    /// Device operations, and read access to cluster state and metrics.
    Developer,
    /// Read-only access.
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
            AccessRole::Operator => all.without(Permissions::of(&[TokensWrite, AuditRead, BackupCopy, StampsLink])),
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

    /// Only owners can create tokens, and the viewer role is read-only.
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
            assert!(text.contains(&row), "docs/reference/access.md is missing the row {row}");
        }
    }
}
