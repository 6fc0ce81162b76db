//! The long description of each command, for `--help` and the man pages.

/// Long descriptions by command path. A command that declares its own keeps it.
pub const PROSE: &[(&str, &str)] = &[
    (
        "demo",
        "Starts three node processes, publishes from a fleet of simulated devices, and kills one node with kill \
         -9 halfway through. Then reads everything back and reports whether any acknowledged data is missing, \
         duplicated or out of order. Everything is removed afterwards.",
    ),
    (
        "bench",
        "Measures this machine's disk and loopback baseline, then Holdfast, and Mosquitto for comparison if it \
         is installed: throughput, latency, CPU per message, memory per connection, write pause during a failover, \
         and restart time. Takes several minutes; keep the machine otherwise idle.",
    ),
    (
        "sim run",
        "Runs the fleets of a scenario (see holdfast sim init) against a cluster or any MQTT broker. Every \
         message has a scheduled time derived from the scenario's seed. Latency is measured from that time, even if \
         the server stalls. All operations are recorded in DIR; afterwards the stored data is read back, and \
         report.html, report.json and junit.xml are written. Ctrl-C stops sending, waits for outstanding operations \
         and evaluates the partial run; a second Ctrl-C stops waiting. If the cluster requires credentials, the \
         run creates its own devices and deletes them after the audit.",
    ),
    (
        "sim check",
        "Validates a scenario as `sim run` does and lists all errors with line and key. For a valid \
         scenario, prints what it would do. Opens no connections.",
    ),
    (
        "sim init",
        "Writes a scenario for `holdfast cluster up`, with a comment on each key.",
    ),
    (
        "sim profiles",
        "Lists the device profiles that a fleet can use. Each is a TOML file; to customize one, copy it \
         under [profile.NAME] in a scenario.",
    ),
    (
        "sim schema",
        "Prints the JSON Schema of scenario files, generated from the parser's types, for completion and \
         validation in editors.",
    ),
    (
        "sim report",
        "Recomputes the results from the history in DIR and writes report.html, report.json and junit.xml. \
         Does not need the cluster; earlier audit findings are reused.",
    ),
    (
        "sim history",
        "Prints the history of a run as JSON Lines, per thread in recording order: kind, device, number, \
         times in µs since the start of the run (intended, sent, done), outcome, seq or version, receipt. The output \
         is suitable for external checkers. Memory use is small for a run of any length.",
    ),
    (
        "sim audit",
        "Reads all data of the run back from the cluster, verifies it, and rewrites the reports. Also works \
         for a run made with --no-audit. If there is no cluster to read from, the run does not pass. If the run \
         has deleted its devices, reports the result of the last audit.",
    ),
    (
        "sim clean",
        "Ends the test run of DIR, so that the cluster removes its devices, their readings and its temporary tenant. \
         Other devices of the scenario are deleted if they were registered during the run and are not connected. This \
         cannot be undone, and the run can no longer be audited.",
    ),
    (
        "sim compare",
        "Shows how two runs differ in scenario, build and machine, then their rates, percentiles, counts \
         and errors side by side. A difference is highlighted if it is large compared with the variation within each \
         run; day-to-day variation requires more runs to assess. Runs whose results are not comparable are rejected \
         (65). With --fail-on, exits with 1 if a metric is worse than its limit allows, and with 75 if it was not \
         measured or a run is incomplete or did not pass.",
    ),
    (
        "sim capacity",
        "Runs the scenario's fleets at a constant load that doubles until a threshold fails, then bisects. Reports the \
         highest load that held, the threshold that failed above it, and the resource that was exhausted. Each step \
         is a run with its own audit and report. Exits with 1 if no load held. This overloads the target on purpose.",
    ),
    (
        "chaos run",
        "Runs a failure drill: applies load, injects the planned faults, heals them, and reports a verdict. \
         DRILL is a file or the name of a built-in drill (holdfast chaos list). Without --dir or --url, starts a \
         temporary cluster. With --dir, targets a local cluster, including its processes and files. With --url, \
         targets a remote cluster through fault leases on nodes that allow drills. However the command ends (Ctrl-C, \
         a crash, kill -9), a detached fault agent reverts every fault. Leaves a directory with the history, fault \
         log, node logs and report.html. With --duration, repeats the drill in audited rounds on one cluster as a \
         soak test; the drill long-haul is made for this.",
    ),
    (
        "chaos check",
        "Validates a drill as `chaos run` does and lists all errors with line and key. Starts nothing.",
    ),
    (
        "chaos schedule",
        "Runs the given drills in turn, one in each window that --cron opens. Skips a drill, and records the reason, \
         while the cluster is unhealthy, is being upgraded, is moving replicas or is in use by another drill. With \
         --once, runs or skips one drill and exits with the drill's exit code, or with 0 after a skip. The target \
         options are those of `chaos run`. SIGTERM and Ctrl-C heal a running drill and stop the scheduler.",
    ),
    (
        "chaos list",
        "Lists every fault with its effect, mechanism, requirements and recovery, and the built-in drills.",
    ),
    (
        "chaos init",
        "Writes a drill template. --drill copies a built-in drill.",
    ),
    (
        "chaos heal",
        "Reverts all faults that the journals of this user's fault agents still list as active. Running \
         agents are instructed to heal and exit. With --dir or --url, only the agents of that cluster are affected, \
         and all fault leases on its nodes are deleted. With --kubernetes, so are the NetworkPolicies of drills. \
         The cluster's test runs are ended, except load tests that are still running. A drain that an operator \
         started stays.",
    ),
    (
        "chaos status",
        "Reads the journals of this user's fault agents and shows which agents are active on which \
         cluster and since when, which faults a killed agent left behind, and which were healed after the requesting \
         command had exited. With --dir or --url, also lists the test runs, leases and drained nodes of the \
         cluster. Changes nothing.",
    ),
    (
        "chaos inject",
        "Injects one fault for a given duration. The fault is healed immediately on Ctrl-C or if this \
         command is killed.",
    ),
    (
        "chaos report",
        "Regenerates a drill's report.html and junit.xml and prints its verdict.",
    ),
    (
        "agent init",
        "Creates DIR with a CA that is separate from the cluster's, controller.toml with the controller's \
         certificate, and one directory per agent to copy to its host. A new agent allows nothing until you edit its \
         agent.toml. Run the command again to add agents; existing keys are never replaced.",
    ),
    (
        "agent run",
        "Serves the `sim` and `chaos` commands that use --agents, over mutual TLS. The agent generates \
         only the load and injects only the faults that its agent.toml allows, and logs requests in its state \
         directory. It stops the load and heals the faults when the controller is lost, on SIGTERM, and after its \
         own restart.",
    ),
    (
        "agent status",
        "Connects to every agent in controller.toml. Also lists active faults and failed cleanups. Changes nothing.",
    ),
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
        "artifact create",
        "Uploads a firmware image to a node, from which its peers fetch it, and returns once a \
         majority of nodes has stored it. Prints the digest by which jobs refer to it. An image that already exists \
         is not uploaded again.",
    ),
    (
        "artifact list",
        "Lists the tenant's firmware images with their digests and the number of nodes that store each.",
    ),
    (
        "artifact show",
        "Shows a firmware image, selected by digest, digest prefix or name.",
    ),
    (
        "artifact link",
        "Prints a URL from which anyone can download the image until the link expires, with curl or in \
         ranges. The URL is based on artifacts.url, or on the address used to reach the node. Jobs create their own \
         links.",
    ),
    (
        "artifact delete",
        "The image can no longer be downloaded through any link. Each node frees the disk space an hour later.",
    ),
    (
        "device create",
        "Registers a device. Devices connect with their id as the MQTT client id; if \
         devices.auto_register is enabled, the first connection also registers them. Fails if the id is already \
         registered.",
    ),
    (
        "device show",
        "Shows the current registration, shard, connection and telemetry of a device. The read is linearizable.",
    ),
    (
        "device list",
        "Lists devices across all shards, sorted by id. --where takes any expression; --filter is a short \
         form, with terms joined by `and`: status=enabled|disabled, connected=true|false, id=prefix*, gateway=id, \
         enrollment=id. --select chooses the fields to show, including twin fields. --count prints the number of \
         devices instead, and --by groups the count by a tag or another field.",
    ),
    (
        "device import",
        "Registers devices and modules with their credentials, tags and desired properties. A CSV file needs an id \
         column, and may have status, gateway, profile, primary_key, secondary_key, password, \
         primary_thumbprint, secondary_thumbprint, \
         credentials, certificates, tags.NAME and desired.NAME. An invalid line fails alone; --output csv prints the \
         result of every line. After an interruption, run the command again.",
    ),
    (
        "device export",
        "Writes the registration, tags and desired properties of each device and module as JSON Lines or CSV, and \
         names what it omits. Keys, thumbprints and issued certificates are included only with --credentials. Devices \
         that change during the export may appear in either state.",
    ),
    (
        "device update",
        "Changes the registration of a device. With --etag, only if it has not changed since it was read.",
    ),
    (
        "device delete",
        "Deletes the registration, twin and stored telemetry of a device, and disconnects it. This cannot be undone. \
         Its messages stay in the feeds, the archive and backups unless you pass --erase, which starts an erasure, \
         waits up to 30 s until the data is unreadable, and prints the report.",
    ),
    ("device enable", "Allows a disabled device to connect again."),
    (
        "device disable",
        "Disconnects a device and rejects its connections until it is enabled. Its twin and telemetry are kept.",
    ),
    (
        "device twin",
        "Without a patch, shows the twin: tags and desired properties, written by operators, and reported \
         properties, written by the device. With --desired or --tags, applies a JSON merge patch. A connected device \
         is notified of desired properties immediately; an offline device gets them when it connects.",
    ),
    (
        "device keys",
        "Shows the credentials of a device, including secrets, or replaces them. A device has two keys or \
         two thumbprints, so that one can be rotated while the other is in use. Replacing a credential closes the \
         sessions that authenticated with it, on any node. In development mode, a device without credentials can \
         connect without authentication.",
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
    (
        "device token",
        "Signs a token with one of the device's keys. The device sends it as its MQTT password; the \
         connection is closed when the token expires. Until then, anyone who has the token can authenticate as the \
         device.",
    ),
    (
        "enrollment create",
        "Creates two group keys that authenticate every device whose key is derived from one of \
         them (HMAC-SHA256 of its registration id, base64). Such a device registers itself over Azure's Device \
         Provisioning protocol, if azure.id_scope is configured, and starts with the twin specified here. A group \
         never takes over a device that has operator-assigned credentials; it takes over one without credentials \
         unless that device is disabled. With --quarantine, new devices are disabled until an operator enables \
         them.",
    ),
    (
        "enrollment registrations",
        "Lists the devices that last registered through this group: since when, how often, \
         and whether they are enabled. Quarantined devices are disabled; `holdfast device enable ID` approves one.",
    ),
    (
        "job run",
        "Define the job in a file, or with options for a simple job; options override the file. Devices are \
         selected once, when the job starts. Each execution ends in exactly one state, with reason, time and \
         evidence, no later than the job's deadline. --dry-run previews the selection. docs/jobs.md describes the \
         file format.",
    ),
    (
        "job list",
        "Lists all retained jobs with the number of targeted and completed devices.",
    ),
    (
        "job show",
        "Shows a job's status: what it is waiting for, device counts by state, and the reasons. The counts \
         add up to the number of targeted devices.",
    ),
    (
        "job watch",
        "Shows a progress line while the job runs, and its status when it has ended. The job does not \
         depend on this command, which you can stop and restart at any time. Unreachable nodes are retried.",
    ),
    (
        "job pause",
        "Executions that are already in progress continue. The job's deadline is not extended.",
    ),
    (
        "job advance",
        "Starts the next wave immediately. Use it for a job that is held between two waves, or to \
         override a threshold.",
    ),
    (
        "job stop",
        "Cancels all unfinished executions. A device may still carry out an instruction that it has already \
         received; the device list shows this.",
    ),
    (
        "job retry",
        "Creates a new job, without waves, that runs the same action on exactly the devices in the given \
         states. The results of the original job remain available.",
    ),
    (
        "job devices",
        "Prints every device of the job, page by page, as a table, JSON or CSV. In CSV, text that a \
         spreadsheet would evaluate as a formula is prefixed with an apostrophe; `job run --devices` removes it.",
    ),
    (
        "configuration put",
        "Applies settings to every device that matches the expression, now or later. A device that \
         starts to match gets them in the same commit; one that stops matching falls back to the configuration with \
         the next lower priority. If two configurations set the same property, the higher priority wins.",
    ),
    (
        "route put",
        "Forwards feed records to a destination defined in the nodes' configuration: a webhook, a Kafka \
         cluster or an MQTT broker. A new route starts at the end of the feed or at the oldest retained record; a \
         replaced route keeps its offsets. Delivery is at least once, and in order per device. While the destination \
         is unreachable, records remain in the feed. docs/feeds.md describes the file format.",
    ),
    (
        "route list",
        "Shows for each route its lag, the number of records delivered, expired from retention or \
         permanently rejected, the time of the last delivery, and the current error.",
    ),
    (
        "route dead-letters replay",
        "Marks dead letters for replay and returns. Each is removed from the list when the \
         destination accepts it, or stays with the new reason if it is rejected again. Replayed records arrive after \
         later records of their device.",
    ),
    (
        "rule put",
        "Applies the rule to every device from now on. Each message is evaluated in the commit that stores \
         it, so no threshold crossing is missed or reported twice, even if a node fails. An edit also applies to open \
         alarms, windows and deadlines; an identical rule changes nothing. docs/alarms.md describes the file \
         format.",
    ),
    (
        "rule test",
        "Backtests a rule against stored telemetry without sending notifications. Shows which devices would \
         have raised alarms and when, the cost per message, and which values appeared in no message, which may \
         indicate a misspelled name.",
    ),
    (
        "rule delete",
        "Also clears the rule's alarms. Destinations that were notified of an alarm are notified that it \
         has cleared.",
    ),
    ("model put", "Validates DTDL v2 and v3 interfaces, then uploads them with their dependencies first. If one is \
         invalid, none is uploaded. A version is immutable, and uploading it again changes nothing."),
("model check", "Needs no cluster, unless the files refer to models that only the cluster has."),
("model assign", "Applies to the devices that satisfy the condition now, and replaces an earlier assignment. With \
         --standing, a device has the model whenever it satisfies the condition, unless it has an explicit assignment \
         or a newer condition selects it. A model that a device announces takes precedence over both."),
("profile put", "A profile maps a device's own topics to telemetry, twin, presence, messages and methods. A replaced \
         profile also applies to connected devices. To adapt a built-in profile, save the output of `holdfast profile \
         show` under another name."),
("profile test", "Prints the first matching entry and what would be stored. A file and a built-in profile need no cluster."),
("decoder put", "Rules, series, routes, SQL and the console then see the fields of the selected messages. Stored bytes do \
         not change. CBOR and SenML with a content type need no decoder."),
(
        "table put",
        "Accepts JSON or a CSV file as saved by a spreadsheet. A column named after a device field, such as \
         id or tags.model, selects the devices that a row applies to. Rules refer to the other columns as \
         ref.TABLE.COLUMN.",
    ),
    (
        "alarm list",
        "Lists open alarms, sorted by device. With --state cleared, lists the last 32 cleared alarms of each device.",
    ),
    (
        "alarm ack",
        "Acknowledges an alarm. This also clears a latched alarm whose condition no longer holds.",
    ),
    (
        "alarm clear",
        "Destinations are notified that the alarm has cleared, and the rule's `after` actions run. If the \
         condition persists, the rule raises a new alarm.",
    ),
    (
        "alarm snooze",
        "Suppresses notifications for the alarm until the given time. If it is still open then, \
         notifications resume.",
    ),
    (
        "delivery list",
        "Lists pending notifications, and those that were dead-lettered after three days of failed \
         delivery or a permanent rejection.",
    ),
    (
        "delivery replay",
        "Retries a dead-lettered notification, with the same retry period as a new one.",
    ),
    (
        "destination test",
        "The node that receives the request sends one test notification and reports the receiver's \
         response. PagerDuty and Alertmanager get an alert of severity info, which is resolved at once.",
    ),
    (
        "configuration explain",
        "Shows each setting that a configuration manages: its value, the configuration that \
         provides it, and the configurations that it overrides.",
    ),
    (
        "device rejected",
        "Lists the last 32 messages that were not stored because of their topic, size or content, \
         with the reason and the start of the payload. MQTT 3.1.1 cannot report a rejection, so such a device \
         received a normal PUBACK.",
    ),
    (
        "device trace",
        "Traces one device on all nodes until the time is up or the command is interrupted. The device need not \
         exist. Payloads, properties and credentials are never shown. With --output json, each line is one event.",
    ),
    (
        "device telemetry",
        "Prints stored messages in seq order; seq has no gaps. JSON bodies are shown as JSON, others as base64.",
    ),
    (
        "sql",
        "Runs one read-only statement on the tenant's tables and prints the rows as they arrive. The table telemetry \
         includes every acknowledged message, archived or not. NULL is printed as an empty cell. In CSV, text that a \
         spreadsheet would evaluate as a formula gets a leading apostrophe; JSON is exact. Check the exit code: a \
         query can fail after its first rows. Ctrl-C cancels the query.",
    ),
    (
        "archive flush",
        "Writes all telemetry that was acknowledged before the command to Parquet files, and returns when they are \
         committed. Nodes do this every archive.flush_interval. Only Iceberg readers need it: SQL queries also see \
         what is not flushed.",
    ),
    (
        "archive compact",
        "Runs the maintenance that nodes otherwise schedule themselves, and returns when it is committed. It can \
         take minutes, and is safe to interrupt. Replaced files stay in the store for archive.delete_after.",
    ),
    (
        "archive verify",
        "Downloads every file of the tenant to one node and compares its size and checksum with the manifest. It can \
         take minutes, and is safe to interrupt.",
    ),
    (
        "archive column pin",
        "The column also has the values of messages that are already archived. Use it for a field that `holdfast \
         archive status` lists without a column, or to bring back a dropped column. A pinned column counts against \
         no device's share. Needs the permission devices:write.",
    ),
    (
        "archive column retype",
        "The column keeps its name and position, and converts the field's values of other types, also in archived \
         messages. A value that cannot be converted is NULL and stays in the payload. Needs the permission \
         devices:write.",
    ),
    (
        "archive column drop",
        "Frees the places of the columns. Queries that name them fail, and their fields get a column again only by \
         `holdfast archive column pin`. Payloads and rollups keep the values. Needs the permission devices:write.",
    ),
    (
        "archive adopt",
        "A restored or copied cluster does not write to the same archive. This command loads the newest manifest \
         from the store and resumes archiving; the previous writer pauses. Run it for each tenant, and only on the \
         cluster that is to keep the archive. Needs the permission cluster:write.",
    ),
    (
        "archive discard",
        "Queries that need a damaged file fail. If the file cannot be restored, this command removes it from the \
         manifest, so that they run without its rows. An intact file is refused. Needs the permission data:erase.",
    ),
    (
        "retention put",
        "A message belongs to the first policy that matches when it is archived. The policy named default applies to \
         all other messages, and keeps them forever unless you change it. A change that shortens keep prints what \
         would be deleted and fails without --yes. Needs the permission data:erase.",
    ),
    (
        "erase create",
        "Removes the data from device rows, Raft logs, feeds, the archive, rollups, future restores and the values \
         that the audit log quotes. This cannot be undone; try --dry-run first. The erasure continues if this \
         command or a node stops. If only offline nodes remain, --wait returns after 20 s with a warning. Needs the \
         permission data:erase.",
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
