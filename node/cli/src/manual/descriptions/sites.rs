//! Long descriptions of the commands for edges, stamps and their tenants.

pub(super) const PROSE: &[(&str, &str)] = &[
    (
        "tenant create",
        "Creates a tenant: an organisation whose devices, keys, enrollment groups and tokens are \
         isolated from all other tenants. Devices select their tenant by one of its host names (TLS SNI, or the host \
         in an Azure user name), by DEVICE@NAME as the MQTT user name, or by its id scope when they register \
         themselves. Create tokens for its users with `holdfast token create --tenant NAME --name TEXT --role ROLE`. A tenant can be disabled \
         but not deleted.",
    ),
    (
        "tenant list",
        "Lists all tenants known to the responding node, with their host names, id scopes, current \
         cluster-wide usage and quotas. The tenant `default` always exists.",
    ),
    (
        "tenant show",
        "Shows a tenant with its quota and usage, as known to the responding node.",
    ),
    (
        "tenant update",
        "Changes only the specified settings. --disable closes the sessions of the tenant's devices on \
         every node and rejects its devices and tokens until --enable; stored data is kept. Specified host names \
         replace all previous ones. Quotas are cluster-wide and take effect immediately; existing resources above a \
         quota are kept.",
    ),
    (
        "edge create",
        "Registers a device that represents the edge. The first edge of a tenant also creates the rule \
         edge-offline. Run it again for a new token if the edge has not enrolled or was revoked. Needs the \
         permission credentials:manage.",
    ),
    (
        "edge init",
        "Generates the edge's keys, and exchanges the token for a permanent key and a certificate from the edge's CA \
         upstream. Upstream must be reachable now, but not later. On the directory of an existing edge, it replaces \
         only the key and keeps the buffer.",
    ),
    (
        "edge list",
        "Upstream, the figures of a disconnected edge are those of its last contact. An edge lists only itself. \
         Needs the permission devices:read.",
    ),
    (
        "edge status",
        "Shows the connection, the backlog per priority, the oldest unsent message, dropped and rejected messages, \
         problems and modules. On the edge it also works offline, and names the reason why the uplink failed.",
    ),
    (
        "edge conflicts",
        "A rule on the edge changes a twin at once. If upstream has changed the same value in the meantime, \
         upstream wins and the conflict is listed here. Each device retains its last 16 conflicts.",
    ),
    (
        "edge trust",
        "Each edge has its own CA upstream, so its devices also trust replacement hardware. A connected edge renews \
         its certificate when the hosts change. Changes need the permission credentials:manage.",
    ),
    (
        "edge logs",
        "Upstream, the edge must be connected. Control characters are escaped, and API tokens are redacted. Needs the \
         permission credentials:manage, and is audited.",
    ),
    (
        "edge configure",
        "An offline edge receives the change when it connects. It reverts a lower rate or a smaller buffer that fails \
         its trial. Keys, paths and the upstream URL change only on site. Needs the permission credentials:manage.",
    ),
    (
        "edge revoke",
        "Upstream rejects the edge's key and token from the next request on. The list contains its devices with \
         symmetric keys, and former devices that still use a key that they had there. The edge keeps its buffer, \
         and uploads it if it enrolls again. Needs the permission credentials:manage.",
    ),
    (
        "edge delete",
        "Also deletes the device that represents the edge, with the telemetry of its modules. Needs the permission \
         credentials:manage.",
    ),
    (
        "edge sign",
        "Signs the text sha256:DIGEST with Ed25519, without contacting a cluster. An edge runs the program only if \
         edge.module_keys_file contains the public key.",
    ),
    (
        "edge agent",
        "Runs the signed artifacts in the edge's desired.modules, each with its own user, memory limit, log and \
         token. It restarts a module with backoff, and rolls back a version that does not become healthy. It runs \
         until it receives SIGTERM or SIGINT.",
    ),
    (
        "stamp invite",
        "A stamp is an independent cluster that is linked to others. The invitation contains this stamp's URLs, its \
         public key and a secret. It is valid once, for 24 hours. Needs the permission stamps:link.",
    ),
    (
        "stamp link",
        "Connects to the inviting stamp, and exchanges public keys with it. This cluster takes the name in the \
         invitation. Each stamp must be able to reach the other's stamp.url. Linking again replaces the key and \
         URLs of a rebuilt stamp. Needs the permission stamps:link.",
    ),
    (
        "tenant replicate",
        "Run it on the active stamp. The standby receives the tenant's devices, twins, telemetry, queues, tokens, \
         rules, alarms, jobs, images, feeds and consumer offsets, and then follows every change asynchronously. It \
         needs the same root keys and destinations, and the same number of shards or a multiple. A slow or dead \
         link never blocks devices.",
    ),
    (
        "tenant roots",
        "A stamp trusts the CAs in tls.device_roots_file of every stamp that has served the tenant, for that tenant \
         only. While the two replicate it, removing a CA from the file removes it here too. The CAs of a lost or \
         former stamp stay until you remove them with --forget.",
    ),
    (
        "tenant check",
        "Run it on either stamp. Compares the copy, lag, firmware images, settings, keys, destinations and feature \
         levels of both stamps, and checks the disks and the health of the standby. It changes nothing.",
    ),
    (
        "tenant switchover",
        "Run it on either stamp. Writes pause until the standby has all of them, then the stamps swap their roles \
         and devices are redirected. If the standby does not catch up within 10 s, the switchover is aborted and \
         writes continue. It is refused if `holdfast tenant check NAME` finds that the standby would delete data.",
    ),
    (
        "tenant failover",
        "Run it on the standby. Without a witness, nothing stops an isolated stamp from acknowledging writes until \
         it has contact again. It is then fenced, and its unreplicated writes are recovered or listed by `holdfast \
         tenant conflicts`. Running jobs are paused. With --all, a tenant that fails does not stop the others.",
    ),
    (
        "tenant resume",
        "After a restart of the whole stamp, after a restore, or without its lease, an active stamp refuses writes \
         until the standby or the witness confirms that no failover has happened. Use this command if both are \
         unreachable and you are certain of that. It removes the witness, and a restored tenant is no longer replicated.",
    ),
];
