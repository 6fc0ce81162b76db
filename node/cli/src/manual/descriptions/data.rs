//! Long descriptions of the commands for routes, rules, alarms, SQL, the archive and erasure.

pub(super) const PROSE: &[(&str, &str)] = &[
    (
        "route put",
        "Forwards feed records to a destination defined in the nodes' configuration: a webhook, a Kafka \
         cluster or an MQTT broker. A new route starts at the end of the feed or at the oldest retained record; a \
         replaced route keeps its offsets. Delivery is at least once, and in order per device. While the destination \
         is unreachable, records remain in the feed. docs/data/feeds.md describes the file format.",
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
         alarms, windows and deadlines; an identical rule changes nothing. docs/data/alarms.md describes the file \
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
];
