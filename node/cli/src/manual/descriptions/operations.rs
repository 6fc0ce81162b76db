//! Long descriptions of the commands for nodes, clusters, certificates, access, the audit log and backups.

pub(super) const PROSE: &[(&str, &str)] = &[
    (
        "cert init",
        "Creates the root of a cluster's own CA: an ECDSA P-256 key and a certificate that identifies the \
         cluster. Fails if a CA already exists. If you already have a CA, skip this and configure its files with \
         tls.cert_file and tls.key_file.",
    ),
    (
        "cert issue",
        "Creates a key and a certificate signed by the root. A node certificate contains the names and \
         addresses that clients connect to, and the node's cluster identity as a URI. A device certificate has the \
         device id as its common name and cannot be used by a server. Existing files of the same name are replaced, \
         which is how a certificate is renewed. Fails if the root key is readable by other users.",
    ),
    (
        "cert show",
        "Prints certificates without validating them: subject, issuer, names, validity, and the thumbprints \
         by which Azure and Holdfast identify a device certificate.",
    ),
    (
        "cert rotate",
        "Rotates the root in two steps, without downtime. The first step creates a new signing root and a \
         bundle that trusts both roots, and deletes the old root's key. Once every client and node has the bundle and \
         all certificates are reissued, --finish removes the old root from the bundle. Devices stay connected \
         throughout.",
    ),
    (
        "dev",
        "Runs a single node in this process with all features enabled: no replication, no device credentials, \
         automatic registration on first connect, local connections only. Prints the addresses, the token and a first \
         command to try, and then each rejected connection, subscription and message with its fix, on standard \
         error. Other commands of the same user find the node without --dir or --url. Ctrl-C stops it.",
    ),
    (
        "node",
        "Runs one node in the foreground, under a supervisor such as systemd (deploy/systemd/holdfast.service). \
         Logs go to stderr. SIGTERM or SIGINT shuts it down gracefully: it completes in-flight requests, transfers \
         leadership and flushes its state. SIGHUP reloads the configuration.",
    ),
    (
        "cluster up",
        "The first run creates a cluster in DIR: addresses, secrets, and one directory and process per \
         node. Later runs start any stopped nodes with the same ids, ports and data, including after all nodes \
         crashed. Nodes that exit are not restarted automatically. Addresses, pids and the operator token are in \
         DIR/cluster.json. The nodes inherit the environment, so HOLDFAST_SECTION_KEY variables configure them.",
    ),
    (
        "cluster start",
        "Starts one stopped node of the cluster in DIR and reports its state: ready, or running but not \
         ready (drained, rebuilding, damaged, or waiting for other nodes for more than 8 s). Has no effect on a \
         running node.",
    ),
    (
        "cluster stop",
        "Sends SIGTERM and waits while the node completes in-flight requests, transfers leadership and \
         flushes its state. Drain the node first to avoid failed requests.",
    ),
    ("cluster down", "Stops all nodes gracefully. The data is kept."),
    (
        "cluster status",
        "Queries every node and shows nodes, shards, leaders, replication lag, and health issues with \
         suggested actions, the serious ones first. Works while nodes are down.",
    ),
    (
        "cluster drain",
        "Marks the node as draining in the catalog. Leadership moves to other replicas, then \
         connections are closed gracefully and clients are redirected. The node keeps its replicas, so durability is \
         unchanged.",
    ),
    (
        "cluster undrain",
        "Reverts `drain`. Leadership and connections return automatically.",
    ),
    (
        "cluster rewrap",
        "Reads the keys of every device, enrollment group and shared access policy in all tenants, and \
         rewraps those that are unwrapped or wrapped by another root key. Run it once all nodes have the new root key \
         as the first line of security.root_key_file. Sessions are not interrupted. Afterwards no key needs the old \
         root key, and its line can be removed. Standbys are skipped; run the command on their active stamp too.",
    ),
    (
        "token create",
        "Creates an API token and shows it once; only its hash is stored. The token has the permissions \
         of its role (owner, operator, developer, viewer: docs/reference/access.md), optionally narrowed with --scope \
         or limited to one tenant with --tenant. It is valid on every node until it expires or is revoked. Create a \
         separate token for each user and application.",
    ),
    (
        "token list",
        "Lists all tokens known to the responding node, with role, scopes, creator and expiry. Token \
         secrets cannot be shown again.",
    ),
    (
        "token revoke",
        "Each node rejects the token as soon as it has applied the change, usually within 100 ms, and \
         closes event streams opened with it. This cannot be undone; create a new token instead.",
    ),
    (
        "policy create",
        "Creates a shared access policy as in Azure IoT Hub: a name, two keys and rights. Prints a \
         connection string that Azure service SDKs accept unchanged. Azure's default policy names (iothubowner, \
         service, device, registryRead, registryReadWrite) get their usual rights without --right. --keys imports the \
         keys of an existing hub, so that applications only need to change the host name. Fails if the name already \
         exists.",
    ),
    (
        "policy list",
        "Lists the tenant's policies known to the responding node, with their rights and creators but without keys.",
    ),
    (
        "policy show",
        "Prints the connection string with the primary key; --output json includes both keys. Requires \
         tokens:write and every permission of the policy. The access is recorded in the audit log.",
    ),
    (
        "policy rotate",
        "Replaces one of the two keys and prints its connection string. Switch applications to the \
         other key first: each node rejects signatures of the old key as soon as it has applied the change, usually \
         within 100 ms, and disconnects devices that authenticated with it.",
    ),
    (
        "policy delete",
        "Each node rejects the policy's signatures as soon as it has applied the change, and \
         disconnects devices that authenticated with it. This cannot be undone; create a new policy instead.",
    ),
    (
        "audit list",
        "Lists audit records, newest last: who changed what and from where, the values before and after, \
         who viewed a secret, and who was denied access. Device records are written in the same commit as the change. \
         Requires audit:read, which owners and viewers have.",
    ),
    (
        "audit export",
        "Exports the complete log as JSON Lines, including record hashes, for `audit verify --file` and \
         other tools. The file must not exist yet and is created readable only by you.",
    ),
    (
        "audit verify",
        "Recomputes the hash of every record in every chain of the log, then does the same for each \
         node's own copy. Reports any record that was modified, removed or reordered. With --heads FILE, written \
         earlier by --save-heads, it also detects a log that was completely rewritten or truncated; store that file \
         out of reach of anyone who can modify the nodes' disks. With --file, no cluster is needed.",
    ),
    (
        "backup create",
        "Requests a new full backup of every shard and returns once all previously acknowledged data is \
         restorable. Without --to, the nodes write to their configured backup location (requires backup:write). With \
         --to, this command reads the shards from their leaders and writes a one-time backup itself, even if the \
         cluster has no backup location (requires backup:copy, which owners have); it must be able to reach every \
         node. A backup location is a directory or s3://BUCKET/PREFIX. Object store credentials are read from \
         HOLDFAST_BACKUP_ACCESS_KEY_ID and HOLDFAST_BACKUP_SECRET_ACCESS_KEY, from AWS_ACCESS_KEY_ID and \
         AWS_SECRET_ACCESS_KEY, or from the --config file.",
    ),
    (
        "backup list",
        "Lists the backups in a backup location and the time ranges available for point-in-time restore. \
         A backup location is a directory or s3://BUCKET/PREFIX. Object store credentials are read from \
         HOLDFAST_BACKUP_ACCESS_KEY_ID and HOLDFAST_BACKUP_SECRET_ACCESS_KEY, from AWS_ACCESS_KEY_ID and \
         AWS_SECRET_ACCESS_KEY, or from the --config file. By default, uses the backup location of the local cluster \
         in --dir.",
    ),
    (
        "backup resume",
        "A restored cluster serves devices and requests, but its jobs, routes, notifications and rule \
         actions are paused. This command resumes them in all tenants, and pending work then runs. Stop any jobs that \
         must not run again before you resume. Has no effect if the cluster is not paused. Requires backup:write.",
    ),
    (
        "backup verify",
        "Reads all data in a backup location and verifies its checksums. Reports corrupt objects, \
         missing log entries, shards without a full backup and, if root keys are provided, missing root keys. Also \
         lists what backups never include. A backup location is a directory or s3://BUCKET/PREFIX. Object store \
         credentials are read from HOLDFAST_BACKUP_ACCESS_KEY_ID and HOLDFAST_BACKUP_SECRET_ACCESS_KEY, from \
         AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or from the --config file.",
    ),
];
