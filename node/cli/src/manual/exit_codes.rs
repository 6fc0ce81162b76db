//! The exit codes that `--help` and the man pages list for each command.

/// Exit codes by command path prefix; the longest matching prefix wins.
const EXIT_CODES: &[(&str, &str)] = &[
    (
        "",
        "0 success; 64 invalid command line; 65 invalid file or value; 69 unreachable, or a port is in use; 70 a bug \
         in holdfast; 74 disk error",
    ),
    (
        "bench",
        "0 success; 1 a guarantee was violated: messages were lost, duplicated or reordered; 64 invalid command \
         line; 75 the benchmark itself failed, which implies nothing about the cluster",
    ),
    (
        "demo",
        "0 no acknowledged data was lost; 1 data was lost; 64 invalid command line; 75 the demo itself failed, \
         which implies nothing about the cluster",
    ),
    (
        "dev",
        "0 stopped; 64 invalid command line; 65 the directory contains other data; 69 a port or the directory is \
         in use; 70 a bug; 74 disk error",
    ),
    (
        "node",
        "0 stopped; 64 invalid command line; 65 invalid configuration, or the node has lost its data and must \
         not bootstrap a second cluster; 69 a port or the directory is in use; 70 a bug, or a second signal; 74 disk \
         error: permission denied, disk full, I/O failure, corrupt data, or another node's directory",
    ),
    (
        "device",
        "0 success; 64 invalid command line; 65 rejected: no such device, it already exists, or a wrong etag, \
         token or value; 69 no node is reachable, nothing was done, or the outcome is unknown (the message says \
         which)",
    ),
    (
        "sim",
        "0 passed or success; 1 a guarantee or threshold was violated; 64 invalid command line; 65 invalid \
         scenario; 69 unreachable; 74 disk error; 75 no verdict: stopped, incomplete, or this machine is too small",
    ),
    (
        "chaos",
        "0 passed or success; 1 an invariant or hypothesis was violated; 64 invalid command line; 65 invalid \
         drill; 69 unreachable, or the fault was skipped; 74 disk error; 75 harness failure: the harness failed or \
         was interrupted, or a fault could not be healed",
    ),
    (
        "cert",
        "0 success; 64 invalid command line, or a name that is not valid in a certificate; 65 rejected: not a \
         certificate, the root key is readable by other users, or the CA already exists; 69 no CA exists; 74 disk \
         error",
    ),
    (
        "cluster status",
        "0 healthy, or no serious issue; 65 cluster.json is corrupt; 69 part of the cluster is \
         unavailable, a restore drill failed or is overdue, a restore was missed, or there is no cluster",
    ),
    (
        "audit",
        "0 success, the log is intact; 1 the log was altered (the first invalid record is reported); 64 invalid \
         command line; 65 the file is not an exported log, or permission denied; 69 no node is reachable; 74 a file \
         cannot be read or written",
    ),
    (
        "token",
        "0 success; 64 invalid command line; 65 rejected: invalid role, scope or lifetime, too many tokens, no \
         such token, or permission denied; 69 no node is reachable, or the outcome is unknown (the message says \
         which)",
    ),
    (
        "enrollment",
        "0 success; 64 invalid command line; 65 rejected: no such group, it already exists, or a wrong \
         token or value; 69 no node is reachable, or the outcome is unknown (the message says which)",
    ),
    (
        "policy",
        "0 success; 64 invalid command line; 65 rejected: no such policy or right, it already exists, a file \
         without two keys, or permission denied; 69 no node is reachable, or the outcome is unknown (the message says \
         which)",
    ),
    (
        "artifact",
        "0 success; 64 invalid command line; 65 rejected: no such image, too many images, image too large, \
         or permission denied; 69 no node is reachable, too few nodes have the image so far, or the outcome is \
         unknown (the message says which); 74 the file cannot be read",
    ),
    (
        "backup",
        "0 success, the backup is intact; 1 backup data is corrupt or missing, or a check failed; 64 invalid \
         command line; 65 rejected: no such restore point, wrong object store credentials, or permission denied; 69 \
         the backup location or the nodes are unreachable; 74 local disk error",
    ),
    (
        "job",
        "0 success; 64 invalid command line; 65 rejected: invalid file, no such job, or not allowed in the job's \
         state; 69 no node is reachable, or the outcome is unknown (the message says which)",
    ),
    (
        "job run",
        "0 started, or with --watch succeeded on every device; 1 with --watch: ended without succeeding on \
         every device; 64 invalid command line; 65 invalid file or value; 69 no node is reachable, or the outcome is \
         unknown (the message says which)",
    ),
    (
        "job watch",
        "0 succeeded on every device; 1 ended without succeeding on every device; 64 invalid command line; \
         65 no such job, or permission denied",
    ),
    (
        "configuration",
        "0 success; 64 invalid command line; 65 rejected: invalid file, or no such configuration or \
         device; 69 no node is reachable, or the outcome is unknown (the message says which)",
    ),
    (
        "route",
        "0 success; 64 invalid command line; 65 rejected: invalid file, no such route or destination, or \
         permission denied; 69 no node is reachable, or the outcome is unknown (the message says which)",
    ),
    (
        "rule",
        "0 success; 64 invalid command line; 65 rejected: invalid file, no such rule or destination, or \
         permission denied; 69 no node is reachable, or the outcome is unknown (the message says which)",
    ),
    ("model", "0 success; 64 invalid command line; 65 rejected: invalid model, no such model, or permission \
         denied; 69 no node is reachable, or the outcome is unknown (the message says which)"),
    ("usage", "0 success; 1 the result is incomplete; 64 invalid command line; 65 rejected; 69 no node is reachable"),
    ("cost", "0 success; 1 the usage is incomplete; 64 invalid command line; 65 invalid file, or no usage; 69 no node is \
         reachable; 74 a file cannot be read or written"),
    ("dashboard", "0 success; 64 invalid command line; 65 rejected: invalid file, no such dashboard, or permission \
         denied; 69 no node is reachable, or the outcome is unknown (the message says which)"),
    ("slo", "0 success; 64 invalid command line; 65 rejected: invalid SLO, no such SLO, or permission denied; 69 no \
         node is reachable, or the outcome is unknown (the message says which)"),
    ("profile", "0 success; 64 invalid command line; 65 rejected: invalid profile, no such profile, devices have it, \
         or permission denied; 69 no node is reachable, or the outcome is unknown (the message says which)"),
    ("decoder", "0 success; 64 invalid command line; 65 rejected: invalid decoder, no such decoder, or permission \
         denied; 69 no node is reachable, or the outcome is unknown (the message says which)"),
    (
        "table",
        "0 success; 64 invalid command line; 65 rejected: invalid table file, no such table, or permission \
         denied; 69 no node is reachable, or the outcome is unknown (the message says which)",
    ),
    (
        "alarm",
        "0 success; 64 invalid command line; 65 rejected: no such alarm, or permission denied; 69 no node is \
         reachable, or the outcome is unknown (the message says which)",
    ),
    (
        "delivery",
        "0 success; 64 invalid command line; 65 rejected: no such notification, or permission denied; 69 no \
         node is reachable, or the outcome is unknown (the message says which)",
    ),
    (
        "destination",
        "0 success; 64 invalid command line; 65 rejected: no such destination, or permission denied; 69 \
         no node is reachable, or the test notification failed",
    ),
    (
        "cluster rewrap",
        "0 every key is wrapped by the current root key; 1 some keys are wrapped by a root key that \
         the nodes do not have; 64 invalid command line; 65 rejected; 69 unreachable",
    ),
    (
        "agent",
        "0 success; 64 invalid command line; 65 invalid file or certificate, or the agent already exists; 69 an agent \
         is unreachable, or its port or state directory is in use; 74 disk error; 75 a fault could not be healed",
    ),
    (
        "sql",
        "0 the result is complete; 64 invalid command line; 65 invalid query, it exceeded its time or memory limit, \
         or permission denied; 69 a node, shard, file or the worker is unavailable, or the result is incomplete; 74 \
         failed to write the output",
    ),
    (
        "archive",
        "0 success; 64 invalid command line; 65 the archive is not configured or paused, or permission denied; 69 a \
         node, the store or the worker is unavailable",
    ),
    (
        "archive status",
        "0 the status was printed, whatever the state; 64 invalid command line; 65 permission denied; 69 a node or \
         shard is unavailable",
    ),
    (
        "archive verify",
        "0 every file is intact; 1 a file is damaged or missing; 64 invalid command line; 65 the archive is not \
         configured, or permission denied; 69 a node or the store is unavailable",
    ),
    (
        "settings",
        "0 success; 64 invalid command line; 65 rejected: invalid key, value or file, --yes is needed, or permission \
         denied; 69 no node is reachable, or the outcome is unknown (the message says which)",
    ),
    (
        "settings diff",
        "0 no differences; 1 differences; 64 invalid command line; 65 invalid file, or permission denied; 69 no node \
         is reachable",
    ),
    (
        "retention",
        "0 success; 64 invalid command line; 65 rejected: invalid file, --yes is needed, no such policy, or \
         permission denied; 69 no node is reachable, or the outcome is unknown (the message says which)",
    ),
    (
        "erase",
        "0 success; 64 invalid command line; 65 rejected: invalid value, nothing matches, no such erasure, or \
         permission denied; 69 a node or storage tier is unavailable, or the outcome is unknown (the message says \
         which)",
    ),
    (
        "erase verify",
        "0 nothing was found; 1 data was found, a tier could not be searched, or the erasure is not done; 64 invalid \
         command line; 65 no such erasure, or permission denied; 69 no node is reachable",
    ),
    (
        "device import",
        "0 no line failed; 64 invalid command line; 65 a line failed, the file is malformed, or permission denied; 69 \
         the cluster is unavailable, and the import is incomplete",
    ),
    (
        "device export",
        "0 success; 64 invalid command line; 65 invalid expression, permission denied, or the devices do not fit into \
         CSV; 69 the cluster is unavailable; 74 the output cannot be written",
    ),
    (
        "edge",
        "0 success; 64 invalid command line; 65 invalid token, name or key, no such edge, or permission denied; 69 the \
         cluster is unreachable, or --wait timed out; 74 a file cannot be written",
    ),
    (
        "stamp",
        "0 success; 64 invalid command line; 65 invalid invitation or name, or permission denied; 69 a stamp is \
         unreachable",
    ),
    (
        "tenant check",
        "0 the standby is ready; 1 it is not ready, or there is none; 64 invalid command line; 65 no such tenant, or \
         permission denied; 69 the result is unknown, or no node is reachable",
    ),
    (
        "tenant replicate",
        "0 success; 1 --verify found a difference; 64 invalid command line; 65 the state of a stamp does not allow \
         it, or permission denied; 69 a stamp is unreachable, or the wait timed out",
    ),
];

/// The exit codes of the command at `path`, such as `cluster up`.
pub fn exit_codes(path: &str) -> &'static str {
    let is_prefix = |name: &str| name.is_empty() || path == name || path.starts_with(&format!("{name} "));
    let best = EXIT_CODES
        .iter()
        .filter(|(name, _)| is_prefix(name))
        .max_by_key(|(name, _)| name.len());
    best.map_or("", |(_, text)| text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_matching_prefix_wins() {
        assert_eq!(exit_codes("cluster status"), EXIT_CODES[9].1);
        assert_eq!(exit_codes("cluster up"), EXIT_CODES[0].1);
        assert_eq!(exit_codes("device show"), EXIT_CODES[5].1);
        assert_eq!(exit_codes("devices"), EXIT_CODES[0].1);
    }
}
