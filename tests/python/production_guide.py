"""Follows docs/operate/production.md on four Debian machines, each with its own systemd and sshd.

Usage: production_guide.py HOLDFAST DEBIAN DIRECTORY
"""

import json
import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from namespaces import PATH, REPOSITORY, Machine, Network, attempt, bind, build_package, checked, documented, progress
from polling import poll

COMMANDS_MAX = 8
NODES = [f"node-{number}.example" for number in (1, 2, 3)]
SETUP = documented("operate/production.md", r"\d\. ")
[INSTALL] = [command for command in SETUP if "cluster install" in command]
[EXPORT] = [command for command in SETUP if command.startswith("export ")]


class Host(Machine):
    def __init__(self, network: Network, cgroups: Path) -> None:
        super().__init__(network)
        self.cgroup = cgroups / f"holdfast{network.directory.name}-{self.namespace}"
        self.pid = 0

    def boot(self) -> None:
        self.cgroup.mkdir()
        join = ["sh", "-c", f'echo $$ >{self.cgroup}/cgroup.procs && exec "$@"', "sh", *self.in_network]
        unshare = ["unshare", "--mount", "--pid", "--uts", "--ipc", "--cgroup", "--kill-child"]
        command = [*join, *unshare, str(REPOSITORY / "tests/systemd/boot.sh"), str(self.root)]
        self.process = subprocess.Popen(command, env={"PATH": PATH}, stdin=subprocess.DEVNULL)
        self.pid = int(poll("systemd starts", lambda: attempt("pgrep", "-P", self.process.pid).stdout, 60))
        poll("the root is mounted", lambda: Path(f"/proc/{self.pid}/comm").read_text() == "systemd\n", 60)
        poll("sshd runs", lambda: self.attempt("systemctl is-active ssh").returncode == 0, 60)

    def power_off(self) -> None:
        if self.pid:
            self.process.kill()
            self.process.wait()
            os.waitpid(self.pid, 0)
            self.pid = 0
        for directory, _, _ in os.walk(self.cgroup, topdown=False):
            os.rmdir(directory)

    def attempt(self, script: str, user: str = "root") -> subprocess.CompletedProcess[str]:
        enter = ["nsenter", "--target", self.pid, "--mount", "--pid", "--uts", "--ipc", "--net"]
        return attempt(*enter, "runuser", "-u", user, "--", "sh", "-ec", f"cd\n{script}", env={"PATH": PATH})

    def run(self, script: str, user: str = "root") -> str:
        return checked(self.attempt(script, user))


class Site:
    """The guide's prerequisites: the package on a workstation, and machines with SSH access and sudo."""

    def __init__(self, binary: Path, network: Network, cleanup: ExitStack) -> None:
        self.network, self.cleanup = network, cleanup
        self.hosts: dict[str, Host] = {}
        self.cgroups = Path("/run/cgroups")
        checked(attempt("mount", "--mkdir", "-t", "cgroup2", "cgroup2", self.cgroups))
        build_package([binary], network.directory)
        self.workstation = self.add_host("workstation")
        self.workstation.run("ln -s /srv dist; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519", "admin")
        for name in NODES:
            self.add_node(name)

    def add_host(self, name: str) -> Host:
        host = self.hosts[name] = Host(self.network, self.cgroups)
        self.cleanup.callback(host.power_off)
        self.network.publish([(each.address, known) for known, each in self.hosts.items()])
        (host.root / "etc/hostname").write_text(name)
        if name == "workstation":
            bind(self.network.directory / "dist", host.root / "srv")
        host.boot()
        host.run("useradd -m -p '*' admin; echo 'admin ALL=NOPASSWD: ALL' >/etc/sudoers.d/admin")
        host.run("mkdir .ssh", "admin")
        return host

    def add_node(self, name: str) -> None:
        key = self.operate("cat .ssh/id_ed25519.pub")
        self.add_host(name).run(f"echo '{key}' >.ssh/authorized_keys; chmod -R go= .ssh", "admin")
        self.operate(f"ssh-keyscan -t ed25519 {name} >>.ssh/known_hosts")

    def operate(self, *commands: str) -> str:
        return self.workstation.run("\n".join(commands), "admin")

    def expect_failure(self, command: str, code: int, reason: str) -> None:
        result = self.workstation.attempt(command, "admin")
        assert result.returncode == code and reason in " ".join(result.stderr.split()), result

    def await_message(self) -> None:
        read = f"{EXPORT}; holdfast device telemetry lamp-1"
        poll("the message is readable", lambda: "21.5" in self.workstation.attempt(read, "admin").stdout, 60)


def setup_is_short_and_works(site: Site) -> None:
    assert not re.search(r"[;&|`]|(^|\s)(for|while|xargs|ssh|scp|sh|bash)\s", "\n".join(SETUP)), "hidden commands"
    count = len(SETUP) + "".join(SETUP).count("$(")
    assert count <= COMMANDS_MAX, f"{count} commands"
    site.operate(*SETUP)
    assert "21.5" in site.operate(EXPORT, *documented("operate/production.md", "Connect a device"))
    for name in NODES:
        host = site.hosts[name]
        assert host.run("ps -C holdfast -o user=").split() == ["holdfast"]
        assert set(host.run("stat -c %U:%G:%a /etc/holdfast/*").split()) == {"root:holdfast:640"}
        assert json.loads(host.run("cat /var/lib/holdfast-host/node.host"))["host"] == NODES.index(name) + 1
        site.expect_failure(f"holdfast probe live --url http://{name}:8080", 69, "refused")


def second_run_changes_nothing(site: Site) -> None:
    host = site.hosts[NODES[0]]
    host.run("echo '# edited' >>/etc/holdfast/node.toml")
    state = "systemctl show -p MainPID holdfast; sha256sum /etc/holdfast/*"
    before = host.run(state)
    assert [node["copied"] for node in json.loads(site.operate(f"{INSTALL} --output json"))["nodes"]] == [False] * 3
    site.operate(f"holdfast cluster init --production --dir other --node {NODES[0]}")
    site.expect_failure("holdfast cluster install --dir other", 65, "another node or cluster")
    site.expect_failure(f"{INSTALL} --ssh-user nobody", 69, "Permission denied")
    assert host.run(state) == before


def one_command_replaces_a_machine(site: Site) -> None:
    site.hosts[NODES[1]].unplug()
    site.hosts[NODES[1]].power_off()
    site.add_node(NODES[1])
    [replace] = documented("operate/production.md", "Replace a machine")
    site.expect_failure("holdfast cluster install --dir plant-7", 65, f"not installed on {NODES[1]}")
    site.operate("echo 'encription = true' >>plant-7/node-2/node.toml")
    site.expect_failure(replace, 69, "encription")
    site.operate("sed -i /encription/d plant-7/node-2/node.toml", replace)
    assert "has lost its data directory" in site.hosts[NODES[1]].run("journalctl -u holdfast")


def one_command_replaces_a_machine_under_another_name(site: Site) -> None:
    if "HOLDFAST_SOAK" not in os.environ:
        return
    site.hosts[NODES[1]].power_off()
    site.add_node("node-2b.example")
    site.operate("ln -s dist/*.deb holdfast.deb", *documented("operate/repair.md", "Replace a disk or a node"))


def cluster_survives_a_power_failure_of_the_first_machine(site: Site) -> None:
    first = site.hosts[NODES[0]]
    first.power_off()
    site.await_message()
    first.boot()
    poll("the node starts at boot", lambda: first.attempt("holdfast probe ready").returncode == 0, 120)


def renewed_certificate_is_served(site: Site) -> None:
    site.operate(*documented("operate/production.md", "Renew certificates"))
    issued = site.operate("openssl x509 -in plant-7/node-1/node-1.pem")
    served = f"openssl s_client -connect {NODES[0]}:8443 | openssl x509"
    poll("the node serves the new certificate", lambda: site.operate(served) == issued, 60)


def main(binary: Path, debian: Path, directory: Path) -> None:
    with ExitStack() as cleanup:
        site = Site(binary, Network(debian, directory), cleanup)
        progress("the machines run")
        try:
            for step in (
                setup_is_short_and_works,
                second_run_changes_nothing,
                one_command_replaces_a_machine,
                one_command_replaces_a_machine_under_another_name,
                cluster_survives_a_power_failure_of_the_first_machine,
                renewed_certificate_is_served,
            ):
                step(site)
                progress(step.__name__)
        except AssertionError:
            for name, host in site.hosts.items():
                print(f"--- {name}\n{host.attempt('journalctl -u holdfast -n 20 -o cat').stdout}")
            raise


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
