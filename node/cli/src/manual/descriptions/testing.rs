//! Long descriptions of the commands for load tests, drills and benchmarks.

pub(super) const PROSE: &[(&str, &str)] = &[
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
];
