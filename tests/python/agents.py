"""Load tests and drills through agents.

Usage: unshare --net --mount --pid --mount-proc --kill-child python3 agents.py HOLDFAST GROUP_OR_CASE...   (as root)
"""

import json
import os
import re
import shutil
import signal
import sys
import time
from pathlib import Path

from agent_hosts import (
    AGENTS,
    CLOCK_OFFSET_MS,
    LOADS,
    TARGET,
    Command,
    Hosts,
    cut_off,
    device_connections,
    kill_tree,
    node_state,
    on,
    packet_rules,
    run,
    wait,
)

SCENARIO = """
name = "{name}"
operator = {{ desired_rate = 10, read_rate = 20, method_rate = 5 }}
audit = {{ desired_deadline = "5s" }}
fleet = [{{ name = "{name}", profile = "thermostat", count = 20, interval = "200ms" }}]
phase = [{{ kind = "steady", duration = "{duration}" }}]
"""


def controller(*arguments):
    return Command("controller", *arguments)


def simulate(name, duration="10m", extra=""):
    Path(f"{name}.toml").write_text(SCENARIO.format(name=name, duration=duration) + extra)
    return controller("sim", "run", f"{name}.toml", "--out", name, *TARGET)


def wait_for_devices(count):
    wait(f"each load host has {count} devices", lambda: all(device_connections(host) == count for host in LOADS))


def inject(kind, node, *options, duration="9m"):
    return controller("chaos", "inject", kind, "--on", f"node:{node}", "--for", duration, *options, *TARGET)


def hold(kind, node, *options):
    return inject(kind, node, *options).wait_for("Ctrl-C")


def release(fault):
    fault.process.send_signal(signal.SIGINT)
    return fault.expect(0, "healed")


def one_report_and_audit(hosts):
    simulate("whole", "4s", "consumer = [{ protocol = 'mqtt' }]").expect(0, "load-1", "load-2")
    report = json.loads(Path("whole/report.json").read_text())
    assert report["audit"]["acked"] == report["counts"]["acked"] > 0, report["audit"]
    assert report["consumers"][0]["received"] == report["counts"]["acked"], report["consumers"]
    history = [json.loads(line) for line in run("holdfast", "sim", "history", "whole").splitlines()]
    assert len({record["device"] for record in history if record["kind"] == "telemetry"}) == 20
    for agent, offset_ms in zip(report["run"]["agents"], [0, CLOCK_OFFSET_MS], strict=True):
        assert agent["devices"] == 10 and abs(agent["clock_offset_us"] - offset_ms * 1000) < 1e6, agent
        state = Path(f"agents/{agent['name']}/state")
        assert [file.name for file in state.iterdir()] == ["requests.jsonl"]
        assert "start_load" in (state / "requests.jsonl").read_text()


def killed_controller_stops_the_load(hosts):
    load = simulate("killed")
    wait_for_devices(10)
    simulate("second").expect(69, "another run")
    kill_tree(load.process.pid)
    wait_for_devices(0)


def hung_agent_and_hung_controller_are_detected(hosts):
    load = simulate("hung")
    wait_for_devices(10)
    fault = hold("packet.rate", 2)
    fault.process.send_signal(signal.SIGSTOP)
    hosts.agents["load-2"].send_signal(signal.SIGSTOP)
    load.expect(75, "agent load-2 was lost", "10 of 20 devices")
    wait("the hung controller's fault is healed", lambda: packet_rules("host-2") == "")
    fault.process.send_signal(signal.SIGCONT)
    fault.expect(75, "interrupted")
    hosts.agents["load-2"].kill()
    simulate("unreachable").expect(69, "failed to connect to agent load-2")
    assert not Path("unreachable").exists()
    hosts.start_agent("load-2")


def cut_off_controller_ends_load_and_faults(hosts):
    load = simulate("cut")
    wait_for_devices(10)
    # Without --force, the quorum guard would end the fault before the agent does.
    fault = hold("process.kill", 2, "--force")
    assert node_state(2) == "down"
    with cut_off("controller"):
        wait_for_devices(0)
        wait("the node is restarted", lambda: node_state(2) == "running")
    fault.expect(75, "agent host-")
    load.expect(75, "10 of 20 devices")
    controller("sim", "run", "cut", "--resume", *AGENTS).expect(65, "lost agent")


def denied_faults_start_nothing(hosts):
    inject("disk.fill", 1).expect(65, "agent host-1 does not allow disk.fill")
    inject("process.kill", 1, duration="11m").expect(65, "fault_duration_max")


def process_faults_take_effect_and_heal(hosts):
    for kind, node in [("process.stop", 2), ("process.kill", 3)]:
        fault = hold(kind, node)
        assert node_state(node) == "down"
        assert "reverted externally" not in release(fault)
        assert node_state(node) == "running"
        hosts.wait_until_healthy()
    verbs = [verb for verb in Path("systemctl.log").read_text().split() if verb != "show"]
    assert verbs[-3:] == ["stop", "reset-failed", "start"], verbs
    for kind in ("process.crash_loop", "process.slow_start"):
        inject(kind, 2, duration="1s").expect(0, "healed")
        assert node_state(2) == "running"


def disk_faults_take_effect_and_heal(hosts):
    free_before = shutil.disk_usage("plant/node-2/data").free
    fault = hold("disk.fill", 2)
    # The node may already have released its disk reserve.
    assert shutil.disk_usage("plant/node-2/data").free < free_before / 4
    assert os.statvfs("plant/node-1/data").f_bavail > 1000
    release(fault)
    assert shutil.disk_usage("plant/node-2/data").free > free_before / 2
    hosts.wait_until_healthy()
    fault = hold("disk.eio", 3)
    load = simulate("writes")
    wait("the node exits", lambda: node_state(3) == "down")
    kill_tree(load.process.pid)
    release(fault)
    assert node_state(3) == "running"


def packet_faults_take_effect_and_heal(hosts):
    for kind in ("packet.refuse", "packet.rate"):
        fault = hold(kind, 2)
        wait("packets match", lambda: re.search("(packets|Sent) [1-9]", packet_rules("host-2")))
        assert "never triggered" not in release(fault)
        assert packet_rules("host-2") == ""
    for kind in ("packet.loss", "packet.rate"):
        inject(kind, 2, "--with", "peer=clients", duration="1s").expect(0, "never triggered")
    run(*on("host-1", "tc", "qdisc", "add", "dev", "eth0", "root", "handle", "7:", "htb"))
    inject("packet.rate", 1).expect(69, "root qdisc")
    run(*on("host-1", "tc", "qdisc", "del", "dev", "eth0", "root", "handle", "7:"))


def externally_reverted_faults_are_reported(hosts):
    fault = hold("packet.loss", 2)
    run(*on("host-2", "nft", "flush", "ruleset"))
    assert "reverted externally" in release(fault)
    fault = hold("process.kill", 1)
    controller("chaos", "status", *TARGET).expect(69, "process.kill")
    run(*on("host-1", "sh", "-c", "agents/host-1/start.sh >/dev/null 2>&1 &"))
    hosts.wait_until_healthy()
    assert "reverted externally" in release(fault)


def killed_controller_heals(hosts):
    fault = hold("packet.loss", 2, "--with", "percent=100")
    wait("packets are dropped", lambda: re.search("packets [1-9]", packet_rules("host-2")))
    kill_tree(fault.process.pid)
    wait("the rules are removed", lambda: packet_rules("host-2") == "")


def lost_lease_is_reported(hosts):
    fault = hold("process.pause", 2)
    fault_agent = int(run("ps", "-o", "pid=", "--ppid", str(fault.process.pid)))
    os.kill(fault_agent, signal.SIGSTOP)
    wait("the node resumes", lambda: node_state(2) == "running")
    os.kill(fault_agent, signal.SIGCONT)
    fault.expect(75, "its connection was lost")


def killed_agent_heals(hosts):
    fault = hold("process.pause", 2)
    hosts.agents["host-2"].kill()
    wait("the node resumes", lambda: node_state(2) == "running")
    hosts.start_agent("host-2")
    fault.expect(75, "agent host-2")


def restarted_agent_heals_from_its_journal(hosts):
    fault = hold("process.pause", 2)
    kill_tree(hosts.agents["host-2"].pid)
    wait("the node is paused", lambda: node_state(2) == "paused")
    hosts.start_agent("host-2")
    wait("the node resumes", lambda: node_state(2) == "running")
    assert '"by":"journal"' in Path("agents/host-2/state/requests.jsonl").read_text()
    fault.expect(75, "agent host-2")


def another_machine_sees_and_heals_faults(hosts):
    fault = hold("process.pause", 2)
    env = {**os.environ, "HOME": "/run/test/other"}
    Command("load-1", "chaos", "status", *AGENTS, env=env).expect(0, "process.pause")
    Command("load-1", "chaos", "heal", *AGENTS, env=env).expect(0, "on agent host-2: healed")
    assert node_state(2) == "running"
    fault.expect(75, "healed early")


def drill(out):
    return controller("chaos", "run", "leader-churn", "--brief", "--devices", "20", "--out", out, *TARGET)


def built_in_drill_passes(hosts):
    assert "skipped" not in controller("chaos", "run", "leader-churn", "--dry-run", *TARGET).expect(0)
    drill("churn").expect(0)
    faults = json.loads(Path("churn/result.json").read_text())["faults"]
    assert faults and all(fault["outcome"] == "installed" and "agent host-" in fault["why"] for fault in faults), faults
    assert [agent["name"] for agent in json.loads(Path("churn/run/run.json").read_text())["agents"]] == LOADS
    assert "set_fleet_faults" in Path("agents/load-1/state/requests.jsonl").read_text()


def another_machine_stops_a_drill_through_the_nodes(hosts):
    running = controller("chaos", "run", "leader-churn", "--devices", "20", "--out", "stopped", *TARGET)
    running.wait_for("steady")
    target = [argument for argument in TARGET if argument not in AGENTS]
    Command("load-1", "chaos", "heal", *target, env={**os.environ, "HOME": "/run/test/other"}).expect(0, "healed")
    running.expect(75, "the fault agent has exited")


def scheduler_skips_agent_faults_and_its_drill_ends_with_it(hosts):
    schedule = ["chaos", "schedule", "leader-churn", "--once", *TARGET]
    fault = hold("packet.loss", 2, "--with", "peer=clients")
    Command("load-1", *schedule, env={**os.environ, "HOME": "/run/test/other"}).expect(0, "skipped")
    release(fault)
    hosts.wait_until_idle()
    controller(*schedule).wait_for("steady").process.kill()
    result = Path("chaos-schedule/run-1/result.json")
    wait("the drill is interrupted", lambda: result.exists() and "interrupted" in result.read_text())


def stalled_load_agent_is_not_a_cluster_outage(hosts):
    Path("stall.toml").write_text(
        "name = 'stall'\ntitle = 'Stall'\nphases = { ramp = '1s', steady = '2s', faults = '1m' }\n"
        "workload.fleet = [{ name = 'a', profile = 'constant', count = 20, rate = 100 }]\n"
        "fault = [{ kind = 'operator.scrub', at = '0s' }]\nabort = { throughput_share_min = 0.3, within = '3s' }\n"
    )
    running = controller("chaos", "run", "stall.toml", *TARGET).wait_for("installed")
    for host in LOADS:
        hosts.agents[host].send_signal(signal.SIGSTOP)
    running.wait_for("aborted")
    for host in LOADS:
        hosts.agents[host].send_signal(signal.SIGCONT)
    running.expect(75, "agent load-")


def lost_agent_ends_the_drill(hosts):
    running = drill("lost").wait_for("installed")
    hosts.agents["load-1"].kill()
    running.expect(75, "agent load-1 was lost", "10 of 20 devices")
    assert [node_state(n) for n in (1, 2, 3)] == ["running"] * 3
    hosts.start_agent("load-1")


GROUPS = {
    "load": [
        one_report_and_audit,
        killed_controller_stops_the_load,
        hung_agent_and_hung_controller_are_detected,
        cut_off_controller_ends_load_and_faults,
    ],
    "faults": [
        denied_faults_start_nothing,
        process_faults_take_effect_and_heal,
        packet_faults_take_effect_and_heal,
        externally_reverted_faults_are_reported,
        killed_controller_heals,
        lost_lease_is_reported,
        killed_agent_heals,
        restarted_agent_heals_from_its_journal,
        another_machine_sees_and_heals_faults,
        disk_faults_take_effect_and_heal,
    ],
    "drills": [
        scheduler_skips_agent_faults_and_its_drill_ends_with_it,
        built_in_drill_passes,
        another_machine_stops_a_drill_through_the_nodes,
        stalled_load_agent_is_not_a_cluster_outage,
        lost_agent_ends_the_drill,
    ],
}


def main(program, *names):
    cases = [case for group, members in GROUPS.items() for case in members if {group, case.__name__} & set(names)]
    assert cases, f"no case matches {names}"
    try:
        hosts = Hosts(os.path.abspath(program))
        for case in cases:
            started = time.monotonic()
            hosts.wait_until_healthy()
            case(hosts)
            hosts.wait_until_idle()
            print(f"{case.__name__}: passed in {time.monotonic() - started:.0f} s", flush=True)
    except Exception:
        patterns = ("*.log", "plant/*.log", "agents/*/state/*.jsonl")
        logs = [log for pattern in patterns for log in Path("/run/test").glob(pattern)]
        for log in sorted(logs, key=os.path.getmtime)[-12:]:
            print(f"--- {log}\n{log.read_text()[-700:]}", flush=True)
        raise


if __name__ == "__main__":
    main(*sys.argv[1:])
