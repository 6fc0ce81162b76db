//! What `--help` and the man pages say beyond the options: why one would use a command, and how
//! it ends. `-h` stays short.
//!
//! Laid over the commands as they are declared, so that no command can be without it.

use clap::Command;

/// Why and when, by command. One that is declared with a long text of its own keeps that.
const PROSE: &[(&str, &str)] = &[
    ("demo", "Starts three nodes as real processes, lets a fleet of simulated devices publish, ends one node with kill -9 in the middle, reads everything back, and says whether anything that was acknowledged is missing, doubled or out of order. Everything is removed afterwards."),
    ("bench", "Measures what this machine's disk and loopback can do, then Holdfast on it, beside Mosquitto where that is installed: throughput, latency, CPU per message, memory per connection, how long writes pause in a failover, how long a restart takes. Takes minutes; use the machine for nothing else meanwhile."),
    ("sim run", "Drives the fleets of a scenario (holdfast sim init writes one) against a cluster or any MQTT broker. Every message has an intended time from the scenario's seed, and latency counts from it, whatever the server does meanwhile. Everything is recorded in DIR; afterwards the cluster is read back, and report.html, report.json and junit.xml are written. Ctrl-C stops sending, waits for what is outstanding, and judges what there is; a second one gives up waiting."),
    ("sim check", "Reads a scenario as `sim run` does and lists every mistake at once with line and key; of a sound one it tells what it would do. Nothing is connected."),
    ("sim init", "Writes a scenario to run against `holdfast cluster up`, and explains each key."),
    ("sim profiles", "Kinds of devices that a fleet can name. Each is a TOML file: copy it under [profile.NAME] of a scenario to change it."),
    ("sim schema", "JSON Schema of scenario files, made from the types that read them. Editors complete and check with it."),
    ("sim report", "Computes everything again from the recorded history in DIR and writes report.html, report.json and junit.xml. The cluster is not needed; what an audit found earlier is taken over."),
    ("sim history", "Prints the history of a run as JSON Lines, thread by thread in the order of recording: kind, device, number, times in µs since the run began (intended, sent, done), outcome, seq or version, receipt. Any other checker can judge by it; a run of any length is read with a little memory."),
    ("sim audit", "Reads everything the run recorded back from the cluster, judges it anew, and writes the reports again; also of a run that was driven with --no-audit. Where there is nothing to read back from, the run has not passed."),
    ("sim clean", "Deletes every device of the run in DIR that was registered while it went on, with twin and telemetry. Those that were there before, came afterwards, or are connected now stay. There is no way back, and the run cannot be audited any more."),
    ("sim compare", "Tells what differed between two runs in scenario, build and machine, then rates, percentiles, counts and errors side by side. A difference stands out if it is large beside how much the stretches of each run differ among themselves; what differs from one day to the next only more runs can tell. Runs whose figures mean different things are refused (65)."),
    ("chaos run", "Runs a failure drill: load, faults by plan, heal, and a verdict. DRILL is a file, or the name of one that ships (holdfast chaos list). Without --dir or --url it starts a cluster of its own and removes it afterwards; with --dir it drills a local cluster with its processes and files, with --url one that is known by address only, where nodes whose configuration allows drills take fault leases. Whatever ends it (Ctrl-C, a crash, kill -9), a detached warden undoes every fault. A directory with history, fault log, node logs and report.html is left."),
    ("chaos check", "Reads a drill as `chaos run` does and lists every mistake at once with line and key. Nothing is started."),
    ("chaos list", "The catalogue: every fault with what it does, by which mechanism, what it needs and how it heals; and the drills that ship."),
    ("chaos init", "Writes a drill to start from. --drill copies one that ships."),
    ("chaos heal", "Finishes what wardens of this user could not: undoes everything that their journals say is still broken. Wardens that live are told to heal and end. With --dir or --url only those of that cluster are, and every fault lease on its nodes is deleted."),
    ("chaos status", "Reads the journals of this user's wardens: who is at work on which cluster and since when, what a killed one has left, and what was healed after whoever had asked for it was gone. Changes nothing."),
    ("chaos inject", "One fault by hand, for a length of time. Ctrl-C heals it at once, and so does the death of this command."),
    ("chaos report", "Makes report.html of a drill again, and prints its verdict."),
    ("cert init", "Makes the root of a cluster's own CA: an ECDSA key on P-256 and a certificate that names the cluster. Refused where there is one already. Clusters that have a CA need none of this: name its files with tls.cert_file and tls.key_file."),
    ("cert issue", "Makes a key and a certificate that the root signs. A node's certificate carries the names and addresses that clients dial, and the node's place in the cluster as a URI; a device's carries its id as common name and cannot be used by a server. Former files of the same name are replaced: that is how a certificate is renewed. A root that others can read signs nothing."),
    ("cert show", "Reads certificates and judges nothing: subject, issuer, names, validity, and the thumbprints by which Azure and Holdfast know a device's certificate."),
    ("cert rotate", "In two steps, so that nobody is cut off. The first makes a new root that signs from then on, and a bundle in which both are trusted; the former root's key is deleted. When every client and node has the bundle and every certificate was issued anew, --finish drops the former root from the bundle. Devices stay connected throughout."),
    ("dev", "One node with everything on, in this process: no replication, devices are registered by their first connection, no credentials, this machine only. Prints addresses, token, and a first command to try. Ctrl-C ends it."),
    ("node", "Runs one node in the foreground, under a supervisor such as systemd (deploy/systemd/holdfast.service). Logs go to stderr. SIGTERM or SIGINT stops it gracefully: what was received is answered, leaderships are handed over, the state is flushed. SIGHUP reads the configuration again."),
    ("cluster up", "Makes a cluster in DIR the first time: addresses, secrets, one directory and one process per node. Afterwards it starts what does not run, with the same ids, ports and data, also after a crash of everything. It restarts nothing by itself later. Addresses, pids and the operator token stand in DIR/cluster.json. The nodes inherit the environment, so HOLDFAST_SECTION_KEY variables configure them."),
    ("cluster start", "Starts one node of the cluster in DIR that does not run, and says how it is: it serves, or it runs and does not (drained, being rebuilt, damaged, or waiting for others for longer than 8 s). Starting one that runs changes nothing."),
    ("cluster stop", "Sends SIGTERM and waits: the node answers what it has received, hands its leaderships over and flushes its state. Drain it first, and no request fails."),
    ("cluster down", "Stops every node gracefully. The data stays."),
    ("cluster status", "Asks every node and shows what a person who is responsible should know: nodes, shards, who leads, who lags, and worries with what to do, the serious first. Works while nodes are down."),
    ("cluster drain", "Marks the node in the catalog: its leaderships move to other replicas, then its connections are closed gently, and clients are told to go elsewhere. Its replicas stay, so durability is as before."),
    ("cluster undrain", "Takes the mark of `drain` away. Leaderships and connections come back by themselves."),
    ("cluster rewrap", "Reads the keys of every device, enrollment group and shared access policy of every tenant, and writes those again that another root key wrapped, or none. To be run once all nodes have the new root key as the first line of security.root_key_file; sessions go on. Afterwards no key needs the former one, and its line can be taken out."),
    ("tenant create", "Makes a tenant: an organisation whose devices, keys, enrollment groups and tokens no other tenant sees or touches, whatever it asks. Its devices find it by one of its host names (SNI of TLS, or the host in an Azure user name), by DEVICE@NAME as MQTT user name, or by its id scope when they register themselves. Give its people tokens with `holdfast token create --tenant NAME`. A tenant cannot be deleted; it can be disabled."),
    ("tenant list", "All tenants with their host names and id scopes, as the node that answers knows them, and what each uses at this moment on all nodes together, beside its quota where it has one. `default` is always there."),
    ("tenant show", "One tenant, as the node that answers knows it, with its quota and what it uses."),
    ("tenant update", "Changes what is given and nothing else. --disable ends the sessions of its devices on every node, and refuses them and its tokens until --enable; what is stored stays. Host names that are given replace all former ones. Quotas hold for all nodes together and bite at once; what is there beyond them stays."),
    ("token create", "Makes an API token, shows it once, and keeps only its hash. It permits what its role does (owner, operator, developer, auditor: docs/reference/access.md), or less with --scope, on every node (with --tenant: for that tenant and nothing else), until it expires or is revoked. Give each person and each program one of its own."),
    ("token list", "All tokens with role, scopes, who made them and until when they are valid, as the node that answers knows them. The tokens themselves cannot be shown again."),
    ("token revoke", "Every node refuses the token as soon as it has applied this, usually within 100 ms; live events that were opened with it end. There is no way back: make a new one."),
    ("policy create", "Makes a shared access policy: a name, two keys and rights, as Azure's IoT Hub has them. Prints a connection string that programs with a service SDK of Azure's take as it is. The names that each hub of Azure's begins with (iothubowner, service, device, registryRead, registryReadWrite) have their rights without --right. With --keys the keys of the former hub go on, so that programs change the host name and nothing else. Refuses a name that is there already."),
    ("policy list", "The tenant's policies with their rights and who made them, without keys, as the node that answers knows them."),
    ("policy show", "Prints the connection string with the primary key again; --output json has both. Needs tokens:write and every permission of the policy, and the audit log tells who asked."),
    ("policy rotate", "Makes a new key in the place of one of the two, and prints its connection string. Give programs the other one first: what is signed with the old key is refused as soon as a node has applied this, usually within 100 ms, and devices that connected by it are disconnected."),
    ("policy delete", "Every node refuses what the policy signed as soon as it has applied this, and disconnects devices that connected by it. There is no way back: make a new one."),
    ("artifact create", "Sends an image of firmware to a node, whose peers fetch it, and returns when the greater half of the nodes has it on their disks. Prints its digest, by which jobs name it. An image that is there already is not sent again. Images are in no backup."),
    ("artifact list", "The tenant's images with their digests, and how many nodes have each."),
    ("artifact show", "One image, by its digest, the beginning of that, or its name."),
    ("artifact link", "Prints an address from which anybody can fetch the image until it ends, with curl or in parts. It begins as artifacts.url says, or with the address by which the node was asked. Jobs make links of their own."),
    ("artifact delete", "No device gets the image from now on, by whichever link. Each node frees the room an hour later."),
    ("device create", "Registers a device. Devices connect with their id as MQTT client id; where devices.auto_register is on, the first connection registers them as well. Refuses an id that is registered already."),
    ("device show", "Shows registration, shard, connection and telemetry of one device, as of now: the answer is linearizable."),
    ("device list", "Lists devices over all shards in the order of their ids. --where takes any expression; --filter is its short form, with terms joined by `and`: status=enabled|disabled, connected=true|false, id=prefix*, gateway=id, enrollment=id. --select shows other fields than usual, those of the twin included. --count tells how many there are instead, --by for each value of a tag or of another field."),
    ("device update", "Changes the registration of a device. With --etag only if nobody changed it meanwhile."),
    ("device delete", "Removes registration, twin and stored telemetry of a device, and disconnects it. There is no way back."),
    ("device enable", "Lets a disabled device connect again."),
    ("device disable", "Disconnects a device and refuses its connections until it is enabled. Twin and telemetry stay."),
    ("device twin", "Without a patch it shows the twin: tags and desired properties, which operators write, and reported ones, which the device writes. With --desired or --tags it changes them by JSON merge patch; a connected device hears of desired properties at once, another one when it connects."),
    ("device keys", "Shows the credentials of a device, secrets included, or replaces them. A device has two keys, or two thumbprints, so that one can be replaced while the other is in use; a session ends when what it was opened with is replaced, on whichever node it is. In development mode a device without credentials need not prove anything."),
    ("audit list", "Records of the audit log, the newest last: who changed what, from where, what there was before and after, whom a secret was shown, and who was refused. Those of devices were written in the same commit as the change. Needs audit:read, which owners and auditors have."),
    ("audit export", "The whole log as JSON lines, record by record with their hashes, for `audit verify --file` and for other programs. The file must not be there yet, and only you can read it."),
    ("audit verify", "Reads every chain of the log, hashes every record again, and then does the same with what each node has itself. A record that was edited, dropped or moved is named. With --heads FILE, as --save-heads wrote it earlier, it also finds a log that was written anew from end to end, or cut off: keep that file where whoever could change the nodes' disks cannot. With --file it needs no cluster."),
    ("backup create", "Asks every shard for a new copy of its rows, and returns when everything that was acknowledged before can be restored. Without --to the nodes write into the depot of their configuration (needs backup:write). With --to the command reads the shards from their leaders and writes them itself, once, also for a cluster without a depot (needs backup:copy, which owners have); it must reach every node. A depot is a directory or s3://BUCKET/PREFIX. The keys of a store are in HOLDFAST_BACKUP_ACCESS_KEY_ID and HOLDFAST_BACKUP_SECRET_ACCESS_KEY, or in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or in the configuration that --config names."),
    ("backup list", "The backups in a depot, and the stretches of time in which any moment can be restored. A depot is a directory or s3://BUCKET/PREFIX. The keys of a store are in HOLDFAST_BACKUP_ACCESS_KEY_ID and HOLDFAST_BACKUP_SECRET_ACCESS_KEY, or in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or in the configuration that --config names. Without any of them the depot is that of the local cluster in --dir."),
    ("backup resume", "A restored cluster serves devices and requests, but its jobs, routes, notifications and the actions of its rules are paused. This command resumes them in all tenants; what was pending runs then. Before it, stop the jobs that must not run again. Does nothing in a cluster that is not paused. Needs backup:write."),
    ("backup verify", "Reads every byte of a depot and checks it against its checksums. Names damaged objects, missing log entries, shards without a copy and, given the root keys, those that are missing; and says what no backup has. A depot is a directory or s3://BUCKET/PREFIX. The keys of a store are in HOLDFAST_BACKUP_ACCESS_KEY_ID and HOLDFAST_BACKUP_SECRET_ACCESS_KEY, or in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or in the configuration that --config names."),
    ("device token", "Signs a token with one of the device's keys. The device sends it as its MQTT password; when it ends, so does the connection. Whoever has the token is the device until then."),
    ("enrollment create", "Makes two keys that vouch for every device whose own key is derived from one of them (HMAC-SHA256 of its registration id, base64). Such a device registers itself over Azure's Device Provisioning protocol, where azure.id_scope is configured, and begins with the twin given here. A device that an operator gave credentials is never taken over by a group; one without any is, unless it is disabled. With --quarantine what registers is disabled until somebody enables it."),
    ("enrollment registrations", "The devices for which the group vouched last: since when, how often they asked, and whether they are enabled. Those that wait in quarantine are disabled; `holdfast device enable ID` lets one in."),
    ("job run", "Describe the job in a file, or by options for one that is quickly said; options count before the file. Devices are selected once, when the job begins. Each of them ends in exactly one state, with reason, time and evidence, at the latest when the job's time is up. --dry-run asks first. docs/jobs.md has the keys of the file."),
    ("job list", "All jobs that are kept, with how many devices each addressed and how many are done."),
    ("job show", "How a job stands: what it waits for, its devices by state, and the reasons. The counts add up to the devices that were addressed."),
    ("job watch", "One line while the job goes on, and how it stands when it has ended. The job does not need this command: end and begin it as you like. Nodes that do not answer are waited for."),
    ("job pause", "Devices that have taken the job go on with it. The time until which the job runs goes on as well."),
    ("job advance", "For a job that is held between two waves, or whose threshold you accept: opens the next wave at once."),
    ("job stop", "The job is cancelled on every device where it has not ended. What a device was told before, it may still carry out; the list of devices says so."),
    ("job retry", "The same work for exactly the devices of the given states, as a new job without waves of its own. What became of them in the first job stays readable there."),
    ("job devices", "Prints every device of the job, page by page, as a table, JSON or CSV. In CSV a text that a spreadsheet would compute has a quote in front; `job run --devices` takes it off again."),
    ("configuration put", "Gives settings to every device that matches the expression, now and later: a device that begins to match gets them in the same commit, one that no longer does falls back to the configuration with the next lower priority. Of two that set the same, the one with the higher priority counts."),
    ("route put", "Sends records of a feed to a destination that the nodes' configuration names: a webhook, a Kafka cluster or an MQTT broker. A new route begins with what comes from now on, or with the oldest record that is kept; one that is replaced goes on where it is. Each record arrives at least once, and those of a device in order. While the destination is away, records wait in the feed. docs/feeds.md has the keys of the file."),
    ("route list", "How many records each route has still to look at, how many the destination has, how many were no longer kept or were refused for good, when it last took some, and why it takes none now."),
    ("route dead-letters replay", "Marks dead letters for replay and returns. Each leaves the list when the destination accepts it, and stays there with the new reason if it is rejected again. Replayed records arrive after later records of their device."),
    ("rule put", "Has every device watched by the rule, from now on: the device itself judges each message in the commit that stores it, so that no crossing is missed or told twice, whichever node ends. An edit also applies to open alarms, windows and deadlines; an identical rule changes nothing. docs/alarms.md has the keys of the file."),
    ("rule test", "Runs a rule over stored telemetry without telling anybody: which devices would have had alarms, when, what a message costs, and which values no message had, because perhaps a name is misspelt."),
    ("rule delete", "Ends the rule's alarms. Whoever heard that one was raised hears that it is over."),
    ("table put", "Takes a CSV file, as spreadsheets save it, or JSON. A column that is called like a value of devices, such as id or tags.model, says which devices a row is for; a rule names the others as ref.TABLE.COLUMN."),
    ("alarm list", "Open alarms in the order of their devices; with --state cleared the last 32 of each device that are over."),
    ("alarm ack", "Says that you have seen an alarm. One that is latched ends by that, if its condition is over."),
    ("alarm clear", "Destinations get the all-clear and the rule's `after` actions run. If the condition persists, the rule raises a new alarm."),
    ("alarm snooze", "Nobody hears of the alarm until then. If it is still there, they hear again."),
    ("delivery list", "Notices that wait for their destination, and those that nobody took for three days or that were refused for good."),
    ("delivery replay", "Tries a dead notice again, for as long as a new one."),
    ("destination test", "The node that receives the request sends one test notification and reports the receiver's response. PagerDuty and Alertmanager get an alert of severity info, which is resolved at once."),
    ("configuration explain", "For each setting that a configuration holds: its value, the configuration it comes from, and those that it hides."),
    ("device rejected", "Lists the last 32 messages that were not stored because of their topic, size or content, with the reason and the start of the payload. MQTT 3.1.1 cannot report a rejection, so such a device received a normal PUBACK."),
    ("device telemetry", "Prints stored messages in the order of their seq, which has no gaps. Bodies that are JSON are shown as JSON, others as base64."),
];

/// How commands end, by the beginning of their path; the longest that fits counts.
const EXIT_CODES: &[(&str, &str)] = &[
    ("", "0 done; 64 invalid command line; 65 a file or value is refused; 69 nothing answers, or a port is taken; 70 a bug in holdfast; 74 the disk"),
    ("bench", "0 measured; 64 invalid command line; 75 the measurement failed, which says nothing about the product"),
    ("demo", "0 nothing acknowledged was lost; 1 something was; 64 invalid command line; 75 the demo itself failed, which says nothing about the product"),
    ("dev", "0 stopped; 64 invalid command line; 65 the directory holds something else; 69 a port or the directory is in use; 70 a bug; 74 the disk"),
    ("node", "0 stopped; 64 invalid command line; 65 the configuration is refused, or the node has lost its data and must not begin a second cluster; 69 a port or the directory is in use; 70 a bug, or a second signal; 74 the disk: no permission, full, failed, damaged, or somebody else's directory"),
    ("device", "0 done; 64 invalid command line; 65 refused: no such device, it exists already, a wrong etag, token or value; 69 no node answers, nothing was done, or the outcome is unknown (the text says which)"),
    ("sim", "0 passed, or done; 1 a promise or a threshold was broken; 64 invalid command line; 65 the scenario is refused; 69 nothing answers; 74 the disk; 75 no verdict: stopped, incomplete, or this machine is too small"),
    ("chaos", "0 passed, or done; 1 an invariant or a hypothesis was broken; 64 invalid command line; 65 the drill is refused; 69 nothing answers, or the fault was skipped; 74 the disk; 75 harness failure: the bench broke, was interrupted, or something could not be healed"),
    ("cert", "0 done; 64 invalid command line, or names what can stand in no certificate; 65 a file is refused: no certificate, a root that others can read, a CA that is there already; 69 there is no CA; 74 the disk"),
    ("cluster status", "0 all is well, or nothing serious; 65 cluster.json is damaged; 69 something does not serve, a restore drill failed or is overdue, a restore was missed, or there is no cluster"),
    ("audit", "0 done, all is well; 1 the log is not what it was: the first record that is wrong is named; 64 invalid command line; 65 a file that is no exported log, or your token does not permit it; 69 no node answers; 74 a file cannot be read or written"),
    ("token", "0 done; 64 invalid command line; 65 refused: a role, scope or life that there is not, too many tokens, no such token, or yours does not permit it; 69 no node answers, or the outcome is unknown (the text says which)"),
    ("enrollment", "0 done; 64 invalid command line; 65 refused: no such group, it exists already, a wrong token or value; 69 no node answers, or the outcome is unknown (the text says which)"),
    ("policy", "0 done; 64 invalid command line; 65 refused: no such policy or right, it exists already, a file without two keys, or your token does not permit it; 69 no node answers, or the outcome is unknown (the text says which)"),
    ("artifact", "0 done; 64 invalid command line; 65 refused: no such image, too many or too large ones, or your token does not permit it; 69 no node answers, too few nodes have the image yet, or the outcome is unknown (the text says which); 74 the file cannot be read"),
    ("backup", "0 done, all is whole; 1 something in the depot is damaged or missing, or did not pass; 64 invalid command line; 65 refused: a moment that is not there, wrong keys of a store, or your token does not permit it; 69 the depot or the nodes do not answer; 74 a disk of this machine"),
    ("job", "0 done; 64 invalid command line; 65 refused: a file with a mistake, no such job, or a state in which that cannot be done; 69 no node answers, or the outcome is unknown (the text says which)"),
    ("job run", "0 begun, or with --watch done on every device; 1 with --watch: ended, and not done on every device; 64 invalid command line; 65 the file or a value is refused; 69 no node answers, or the outcome is unknown (the text says which)"),
    ("job watch", "0 done on every device; 1 ended, and not done on every device; 64 invalid command line; 65 no such job, or your token does not permit it"),
    ("configuration", "0 done; 64 invalid command line; 65 refused: a file with a mistake, or no such configuration or device; 69 no node answers, or the outcome is unknown (the text says which)"),
    ("route", "0 done; 64 invalid command line; 65 refused: a file with a mistake, no such route or destination, or your token does not permit it; 69 no node answers, or the outcome is unknown (the text says which)"),
    ("rule", "0 done; 64 invalid command line; 65 refused: a file with a mistake, no such rule or destination, or your token does not permit it; 69 no node answers, or the outcome is unknown (the text says which)"),
    ("table", "0 done; 64 invalid command line; 65 refused: a file that is no table, no such table, or your token does not permit it; 69 no node answers, or the outcome is unknown (the text says which)"),
    ("alarm", "0 done; 64 invalid command line; 65 refused: no such alarm, or your token does not permit it; 69 no node answers, or the outcome is unknown (the text says which)"),
    ("delivery", "0 done; 64 invalid command line; 65 refused: no such notice, or your token does not permit it; 69 no node answers, or the outcome is unknown (the text says which)"),
    ("destination", "0 done; 64 invalid command line; 65 refused: no such destination, or your token does not permit it; 69 no node answers, or the test notification failed"),
    ("cluster rewrap", "0 every key is wrapped by the root key in use; 1 some are wrapped by one that the nodes do not have; 64 invalid command line; 65 refused; 69 nothing answers"),
];

/// The command and all below it, with their prose and ends.
pub fn complete(command: Command) -> Command {
    apply_help(command.bin_name("holdfast"), "")
}

fn apply_help(command: Command, path: &str) -> Command {
    if command.has_subcommands() {
        return command.mut_subcommands(|sub| {
            let path = format!("{path} {}", sub.get_name());
            apply_help(sub, path.trim_start())
        });
    }
    let path = if path == "status" { "cluster status" } else { path };
    let mut command = command;
    if command.get_long_about().is_none() {
        if let (Some((_, prose)), Some(about)) = (PROSE.iter().find(|(name, _)| *name == path), command.get_about()) {
            let long = format!("{about}\n\n{prose}");
            command = command.long_about(long);
        }
    }
    let after = command.get_after_long_help().or(command.get_after_help());
    let mut after = reflow(&after.map(ToString::to_string).unwrap_or_default());
    if !after.contains("Exit codes:") {
        after = format!("{}\n\nExit codes: {}.", after.trim_end(), exit_codes(path));
    }
    command.after_long_help(after)
}

/// Prose in whole lines, which the terminal breaks where it ends; examples, which are indented, as they
/// stand.
fn reflow(text: &str) -> String {
    let mut reflow = String::new();
    let mut before = "";
    for line in text.lines() {
        let is_prose = |line: &str| !line.is_empty() && !line.starts_with(' ');
        let continues = is_prose(before) && is_prose(line) && !before.ends_with(':');
        if !reflow.is_empty() {
            reflow.push(if continues { ' ' } else { '\n' });
        }
        reflow.push_str(line);
        before = line;
    }
    reflow
}

fn exit_codes(path: &str) -> &'static str {
    let is_prefix = |name: &str| name.is_empty() || path == name || path.starts_with(&format!("{name} "));
    let best = EXIT_CODES
        .iter()
        .filter(|(name, _)| is_prefix(name))
        .max_by_key(|(name, _)| name.len());
    best.map_or("", |(_, text)| text)
}

#[cfg(test)]
mod tests {
    use super::super::command;
    use super::*;

    fn leaves(command: &Command, path: &str, each: &mut impl FnMut(&str, &Command)) {
        for sub in command.get_subcommands() {
            let path = format!("{path} {}", sub.get_name());
            match sub.has_subcommands() {
                true => leaves(sub, &path, each),
                false => each(path.trim_start(), sub),
            }
        }
    }

    /// A page that is fit to be printed: why, an example, what each option means, how it ends.
    #[test]
    fn every_command_has_complete_help() {
        leaves(&command(), "", &mut |path, command| {
            let after = command
                .get_after_long_help()
                .map(ToString::to_string)
                .unwrap_or_default();
            assert!(after.contains("Example"), "{path} has no example");
            assert!(after.contains("Exit codes:"), "{path} does not say how it ends");
            assert!(command.get_about().is_some(), "{path} does not say what it does");
            for argument in command.get_arguments() {
                let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
                assert!(!help.is_empty(), "{path}: {} is not explained", argument.get_id());
            }
        });
    }

    #[test]
    fn prose_belongs_to_commands_that_exist() {
        let mut known = Vec::new();
        leaves(&command(), "", &mut |path, _| known.push(path.to_owned()));
        for (path, _) in PROSE {
            assert!(known.iter().any(|known| known == path), "there is no command {path}");
        }
    }

    /// Lines that are broken twice, by us and by the terminal, are hard to read.
    #[test]
    fn prose_is_wrapped_only_by_the_terminal() {
        let text = "Example:\n  holdfast x\n  holdfast y\n\nRuns until\ninterrupted.\n\nEnds:\n  0 done";
        let expected = "Example:\n  holdfast x\n  holdfast y\n\nRuns until interrupted.\n\nEnds:\n  0 done";
        assert_eq!(reflow(text), expected);
    }

    #[test]
    fn longest_matching_prefix_wins() {
        assert_eq!(exit_codes("cluster status"), EXIT_CODES[9].1);
        assert_eq!(exit_codes("cluster up"), EXIT_CODES[0].1);
        assert_eq!(exit_codes("device show"), EXIT_CODES[5].1);
        assert_eq!(exit_codes("devices"), EXIT_CODES[0].1);
    }
}
