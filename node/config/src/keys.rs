//! Declares every key once: to whom it belongs, when a change applies, what applies if nodes disagree
//! (`docs/internals/adr/0116`), and what a standby needs (`docs/internals/adr/0136`). Defaults and ranges are in
//! [`crate::schema`].

use crate::shared::ValueType;
use crate::{aliases, hints, NodeConfig};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyScope {
    /// Only the node's file and variables set it.
    Node,
    Cluster,
    /// Like `Cluster`, and a tenant can have its own value.
    Tenant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppliedBy {
    Reload,
    Restart,
}

/// What applies if the files of nodes disagree. All cases but the first are reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisagreementRule {
    Ignored,
    /// Each node uses its own value.
    Own,
    /// The value that keeps the most data.
    Longest,
    /// The access that all nodes grant.
    Narrowest,
}

/// What happens if a tenant moves to a stamp whose value is smaller, missing or different. [`crate::standby`] defines how
/// values are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnStandby {
    /// Nothing: the key describes the stamp, its machines or its credentials.
    Local,
    /// From feature level 3, the longer value moves with the tenant.
    Moves,
    /// Stored data is deleted.
    Deletes,
    /// Devices or applications are rejected, or admitted under other rules.
    Rejects,
    /// The tenant is served, with a difference that an operator should know about.
    Differs,
}

pub struct KeyDeclaration {
    /// `section.name`.
    pub name: &'static str,
    pub scope: KeyScope,
    pub applied_by: AppliedBy,
    pub rule: DisagreementRule,
    pub on_standby: OnStandby,
    /// `Text` for every key of a node, whose value is not interpreted here.
    pub value_type: ValueType,
    /// Copies the value of a shared key into the first configuration.
    pub(crate) copy: fn(&mut NodeConfig, &NodeConfig),
}

macro_rules! shared_keys {
    ($($name:literal: $scope:ident, $by:ident, $rule:ident, $standby:ident, $kind:ident
        => $section:ident $op:tt $field:ident;)*) => {
        /// The keys of the cluster and of tenants, by name. Their values are stored in the catalog.
        pub static SHARED: &[KeyDeclaration] = &[$(KeyDeclaration {
            name: $name,
            scope: KeyScope::$scope,
            applied_by: AppliedBy::$by,
            rule: DisagreementRule::$rule,
            on_standby: OnStandby::$standby,
            value_type: ValueType::$kind,
            copy: shared_keys!(@copy $section $op $field),
        },)*];
    };
    (@copy $section:ident . $field:ident) => {
        |to, from| to.$section.$field.clone_from(&from.$section.$field)
    };
    (@copy $section:ident ? $field:ident) => {
        |to, from| {
            if let (Some(to), Some(from)) = (&mut to.$section, &from.$section) {
                to.$field.clone_from(&from.$field);
            }
        }
    };
}

macro_rules! node_keys {
    ($($by:ident, $rule:ident, $standby:ident { $($section:literal: $($name:ident)*;)* })*) => {
        /// Addresses, paths, secrets, the sizing of the machine, and whatever is needed to start or restore.
        pub static NODE: &[KeyDeclaration] = &[$($($(KeyDeclaration {
            name: concat!($section, ".", stringify!($name)),
            scope: KeyScope::Node,
            applied_by: AppliedBy::$by,
            rule: DisagreementRule::$rule,
            on_standby: OnStandby::$standby,
            value_type: ValueType::Text,
            copy: |_, _| {},
        },)*)*)*];
    };
}

// After the arrow is the field of `NodeConfig`; `?` marks an optional section. The cluster layer starts before the
// catalog is open, so a key that it reads only at its start cannot be shared.
shared_keys! {
    "archive.delete_after": Cluster, Reload, Longest, Local, Duration => archive.delete_after;
    "archive.flush_interval": Cluster, Restart, Own, Local, Duration => archive.flush_interval;
    "archive.max_lateness": Cluster, Restart, Own, Local, Duration => archive.max_lateness;
    "artifacts.bytes_max": Cluster, Reload, Own, Differs, Count => artifacts.bytes_max;
    "backup.drill": Cluster, Restart, Own, Local, Text => backup.drill;
    "backup.interval": Cluster, Restart, Own, Local, Duration => backup.interval;
    "backup.retention": Cluster, Reload, Longest, Differs, Duration => backup.retention;
    "console.cluster_name": Cluster, Reload, Own, Local, Text => console.cluster_name;
    "devices.auto_register": Cluster, Reload, Narrowest, Rejects, Flag => devices.auto_register;
    "feed.retention": Cluster, Reload, Longest, Deletes, Duration => feed.age;
    "feed.retention_bytes": Cluster, Reload, Longest, Deletes, Size => feed.bytes;
    "limits.gateway_children_max": Cluster, Restart, Own, Rejects, Count => limits.gateway_children_max;
    "limits.http_body_bytes_max": Cluster, Reload, Own, Rejects, Count => limits.http_body_bytes_max;
    "limits.http_request_deadline": Cluster, Reload, Own, Differs, Duration => limits.http_request_deadline;
    "limits.message_ids_max": Cluster, Reload, Own, Differs, Count => limits.message_ids_max;
    "limits.packet_bytes_max": Cluster, Restart, Own, Rejects, Count => limits.packet_bytes_max;
    "limits.section_bytes_max": Cluster, Reload, Own, Rejects, Count => limits.section_bytes_max;
    "limits.session_expiry_max": Cluster, Reload, Longest, Differs, Duration => limits.session_expiry_max;
    "limits.subscriptions_max": Cluster, Reload, Own, Rejects, Count => limits.subscriptions_max;
    "limits.tags_bytes_max": Cluster, Reload, Own, Rejects, Count => limits.tags_bytes_max;
    "limits.twin_depth_max": Cluster, Reload, Own, Rejects, Count => limits.twin_depth_max;
    "messages.dead_letters_max": Cluster, Reload, Longest, Deletes, Count => messages.dead_letters_max;
    "messages.deliveries_max": Cluster, Reload, Longest, Deletes, Count => messages.deliveries_max;
    "messages.feedback_max": Cluster, Reload, Longest, Deletes, Count => messages.feedback_max;
    "messages.payload_bytes_max": Cluster, Reload, Own, Rejects, Count => messages.payload_bytes_max;
    "messages.queue_max": Cluster, Reload, Own, Rejects, Count => messages.queue_max;
    "messages.ttl": Cluster, Reload, Longest, Differs, Duration => messages.ttl;
    "messages.ttl_max": Cluster, Reload, Longest, Rejects, Duration => messages.ttl_max;
    "oidc.groups_claim": Cluster, Reload, Own, Differs, Text => oidc?groups_claim;
    "oidc.roles": Cluster, Reload, Narrowest, Differs, Roles => oidc?roles;
    "oidc.session_lifetime": Cluster, Reload, Narrowest, Differs, Duration => oidc?session_lifetime;
    "replication.backlog_bytes": Cluster, Reload, Longest, Local, Size => stamp.backlog_bytes;
    "replication.digest_interval": Cluster, Restart, Own, Local, Duration => stamp.digest_interval;
    "replication.failover_after": Cluster, Restart, Own, Local, Duration => stamp.failover_after;
    "replication.rate_bytes": Cluster, Restart, Own, Local, SizeLimit => stamp.rate_bytes;
    "retention.audit_age": Cluster, Reload, Longest, Moves, Duration => retention.audit_age;
    "retention.audit_records": Cluster, Reload, Longest, Moves, Count => retention.audit_records;
    "retention.telemetry_age": Tenant, Reload, Longest, Moves, Duration => retention.telemetry_age;
    "retention.telemetry_bytes": Cluster, Reload, Longest, Deletes, SizeLimit => retention.telemetry_bytes;
    "retention.telemetry_count": Tenant, Reload, Longest, Moves, Count => retention.telemetry_count;
    "sql.timeout": Cluster, Restart, Own, Differs, Duration => sql.timeout;
    "uploads.file_bytes_max": Cluster, Restart, Own, Rejects, Size => uploads.file_bytes_max;
    "uploads.notifications": Cluster, Restart, Own, Rejects, Flag => uploads.notifications;
    "uploads.ttl": Cluster, Restart, Own, Differs, Duration => uploads.ttl;
}

node_keys! {
    Reload, Own, Differs {
        "oidc": issuer;
    }
    Reload, Own, Local {
        "oidc": cli_client_id client_id;
    }
    Restart, Own, Deletes {
        "archive": url;
    }
    Restart, Own, Rejects {
        "azure": hub_hosts id_scope;
        "security": mode;
        "uploads": url;
    }
    Restart, Own, Differs {
        "backup": url;
    }
    Reload, Ignored, Differs {
        "artifacts": url;
        "listen": plaintext_networks;
    }
    Restart, Ignored, Rejects {
        "listen": amqp amqps http https kafka kafkas mqtt mqtts postgres postgres_tls ws ws_origins wss;
    }
    Restart, Ignored, Differs {
        "storage": encryption;
    }
    // The check of a standby compares the root keys, the device CAs and the names in the certificate, not their files.
    Reload, Ignored, Local {
        "archive": access_key_id secret_access_key secret_access_key_file;
        "artifacts": bytes_per_sec;
        "backup": access_key_id secret_access_key secret_access_key_file;
        "edge": buffer_bytes ca_file high local low offline_max proxy rate_bytes upstream;
        "limits": connections_max inflight_bytes_max memory_bytes_max;
        "log": filter;
        "oidc": ca_file cli_client_secret cli_client_secret_file client_secret client_secret_file redirect_url scopes;
        "proxy": forwarded_listeners forwarded_networks protocol_listeners protocol_networks;
        "security": operator_token operator_token_file;
        "tls": cert_file device_roots_file key_file peer_ca_file peer_cert_file peer_key_file;
        "uploads": access_key_id secret_access_key secret_access_key_file;
    }
    Restart, Ignored, Local {
        "archive": ca_file credentials credentials_endpoint endpoint kms_key_id region role_arn server_side_encryption
            web_identity_token_file;
        "artifacts": downloads_max;
        "backup": ca_file credentials credentials_endpoint encryption endpoint ignore_other_clusters kms_key_id
            rate_bytes region role_arn server_side_encryption spool_bytes web_identity_token_file;
        "chaos": allow_drills;
        "cluster": advertised_host bootstrap_file id join join_ca_file join_token join_token_file members replication
            secret secret_file shards;
        "console": tile_attribution tile_url;
        "edge": key_file module_keys_file name tenant;
        "kafka": advertised;
        "limits": active_devices_max buffer_bytes_max connect_rate_min connect_timeout event_subscribers_max
            gateway_grace http_connections_max http_response_bytes_max packet_ids_max passivate_after receive_maximum
            shard_queue_max slow_reader_timeout tls_handshake_timeout;
        "listen": peer remote;
        "log": format;
        "node": data_dir id stop_deadline workers zone;
        "raft": batching_delay_ms election_max_ms election_min_ms heartbeat_ms;
        "rejoin": host_file;
        "security": keys_at_rest root_key root_key_file;
        "security.kms": ca_file command key mount namespace provider token_file url;
        "sql": memory_bytes queries_max sessions_max spill_dir spool_bytes tenant_queries_max;
        "stamp": mqtt name url;
        "storage": block_cache_bytes compaction_threads flush_interval log_retention_bytes open_files_max
            scrub_interval snapshot_bytes_per_second unsafe_skip_log_fsync unsafe_skip_vote_fsync;
        "tls": peer_mode;
        "uploads": ca_file credentials credentials_endpoint endpoint kms_key_id region role_arn server_side_encryption
            web_identity_token_file;
        "worker": path;
    }
}

pub fn all() -> impl Iterator<Item = &'static KeyDeclaration> {
    SHARED.iter().chain(NODE)
}

/// Finds a key by its current or former name. The keys of destinations have no declaration, and belong to the node.
pub fn find(key: &str) -> Option<&'static KeyDeclaration> {
    let (section, name) = key.rsplit_once('.')?;
    let alias = aliases::KEYS
        .iter()
        .find(|it| (it.section, it.former) == (section, name));
    let name = alias.map_or(name, |alias| alias.name);
    all().find(|key| key.parts() == (section, name))
}

/// These limit future messages and sessions, or copies of data that remains.
pub const DELETE_NOTHING: [&str; 4] = [
    "archive.delete_after",
    "limits.session_expiry_max",
    "messages.ttl",
    "messages.ttl_max",
];

/// Whether a change of `key` can delete stored data.
pub fn shortens_retention(key: &str, from: &str, to: &str) -> bool {
    let key = find(key).filter(|key| key.rule == DisagreementRule::Longest && !DELETE_NOTHING.contains(&key.name));
    let magnitudes = key.and_then(|key| key.value_type.magnitude(from).zip(key.value_type.magnitude(to)));
    magnitudes.is_some_and(|(from, to)| to < from)
}

/// Like [`find`], for a name that a person typed. The error says why `key` is no setting of the cluster.
pub fn find_shared(key: &str) -> Result<&'static KeyDeclaration, String> {
    let key = key.trim().to_ascii_lowercase();
    match find(&key) {
        Some(found) if found.scope != KeyScope::Node => Ok(found),
        None if !crate::settings::is_user_named(&key) => {
            let hint = hints::similar(&key, all().map(|key| key.name)).map_or_else(
                || "`holdfast settings list` shows the keys".to_owned(),
                |name| format!("did you mean {name}?"),
            );
            Err(format!("unknown key {}; {hint}", actors::wire::text::quoted(&key)))
        }
        _ => Err(format!("{key} belongs to each node; change it in node.toml")),
    }
}

impl KeyDeclaration {
    /// The section, and the name in it.
    pub fn parts(&self) -> (&'static str, &'static str) {
        self.name.rsplit_once('.').unwrap_or_default()
    }

    pub fn is_reloadable(&self) -> bool {
        self.applied_by == AppliedBy::Reload
    }
}
