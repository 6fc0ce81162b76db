//! Long descriptions of the commands for devices, models, enrollments, firmware, jobs and configurations.

pub(super) const PROSE: &[(&str, &str)] = &[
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
         evidence, no later than the job's deadline. --dry-run previews the selection. docs/devices/jobs.md \
         describes the file format.",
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
        "model put",
        "Validates DTDL v2 and v3 interfaces, then uploads them with their dependencies first. If one is \
         invalid, none is uploaded. A version is immutable, and uploading it again changes nothing.",
    ),
    (
        "model check",
        "Needs no cluster, unless the files refer to models that only the cluster has.",
    ),
    (
        "model assign",
        "Applies to the devices that satisfy the condition now, and replaces an earlier assignment. With \
         --standing, a device has the model whenever it satisfies the condition, unless it has an explicit assignment \
         or a newer condition selects it. A model that a device announces takes precedence over both.",
    ),
    (
        "profile put",
        "A profile maps a device's own topics to telemetry, twin, presence, messages and methods. A replaced \
         profile also applies to connected devices. To adapt a built-in profile, save the output of `holdfast profile \
         show` under another name.",
    ),
    (
        "profile test",
        "Prints the first matching entry and what would be stored. A file and a built-in profile need no cluster.",
    ),
    (
        "decoder put",
        "Rules, series, routes, SQL and the console then see the fields of the selected messages. Stored bytes do \
         not change. CBOR and SenML with a content type need no decoder.",
    ),
    (
        "table put",
        "Accepts JSON or a CSV file as saved by a spreadsheet. A column named after a device field, such as \
         id or tags.model, selects the devices that a row applies to. Rules refer to the other columns as \
         ref.TABLE.COLUMN.",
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
];
