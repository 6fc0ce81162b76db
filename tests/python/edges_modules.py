"""Modules on an edge. Usage: edges_modules.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from edge_site import NAME, Site
from polling import eventually
from stamp_cluster import Stamp, run_scenario

EXAMPLE = Path(__file__).parents[2] / "examples" / "edge_aggregate.py"


def lifecycle(cloud: Stamp, edge: Stamp) -> None:
    cloud.create()
    site, root = Site(cloud, edge, local="stream = 'raw'"), cloud.directory.parent
    site.add("pump")
    root.chmod(0o711)
    for key in ("trusted", "other"):
        subprocess.run(["openssl", "genpkey", "-algorithm", "ed25519", "-out", root / key], check=True)
    subprocess.run(
        ["openssl", "pkey", "-in", root / "trusted", "-pubout", "-out", site.config.with_name("modules.pem")],
        check=True,
    )
    state, is_root = root / "modules", os.geteuid() == 0
    command = [edge.binary, "edge", "agent", "--dir", str(edge.directory), "--state-dir", str(state)]
    command += [] if is_root else ["--same-user"]

    def signed(file: Path, key: str = "trusted") -> Any:
        return json.loads(subprocess.check_output([edge.binary, "edge", "sign", file, "--key", root / key]))

    def spec(program: Path | str, key: str = "trusted", **options: object) -> Any:
        file = program if isinstance(program, Path) else Path(cloud.scratch("program", f"#!/bin/sh\n{program}\n"))
        site.upload(file)
        return signed(file, key) | {"healthy_after": "2s", **options}

    def deploy(**modules: object) -> None:
        site.api("PATCH", f"devices/{NAME}/twin", {"desired": {"modules": modules}})

    def expect(name: str, state: str, error: str = "") -> Any:
        def matching() -> list[Any]:
            found = [it for it in site.status()["modules"] if (it["name"], it["state"]) == (name, state)]
            matches[:] = [it for it in found if error in (it["error"] or "")]
            return matches

        matches: list[Any] = []
        eventually(f"{name} is {state}: {error}", matching)
        return matches[0]

    def summarized() -> Any:
        return sum(it["body"]["count"] for it in site.stored("pump"))

    good = spec(EXAMPLE, config={"window_secs": 1, "max": 100})
    job = site.start_job(NAME, {"desired": {"modules": {"summary": good}}})
    expect("summary", "unknown")
    agent = subprocess.Popen(command)
    try:
        site.await_job(job)
        site.store("pump", [{"value": 1}, {"value": 3}, {"value": 999}, {"value": "x"}], "raw")
        eventually("a summary arrives", summarized)
        assert cloud.telemetry("pump") == [{"count": 2, "min": 1, "max": 3, "mean": 2}]

        job = site.start_job(
            NAME, {"desired": {"modules": {"summary": spec("echo broken; exit 3", healthy_after="1m")}}}
        )
        deploy(
            forged=spec("touch ran", "other"),
            greedy=spec("python3 -c \"import time; data = b'x' * (64 << 20); time.sleep(600)\"", memory="16MiB"),
            hung=spec("sleep 600", watchdog="1s"),
            noisy=spec(
                'setsid sleep 120 & echo $! > daemon; yes | head -c 3000000; echo "$$ $HOLDFAST_TOKEN" > new; mv new token; sleep 600'
            ),
        )
        assert expect("summary", "rolled-back", "broken")["sha256"] == good["sha256"]
        site.await_job(job, "failed")
        expect("forged", "rejected", "signature")
        expect("greedy", "backoff", "memory limit")
        expect("hung", "backoff", "heartbeat")
        eventually("the token is written", (written := state / "noisy/data/token").exists)
        pid, token = written.read_text().split()
        assert not (state / "forged/data/ran").exists()
        assert 0 < sum(log.stat().st_size for log in state.glob("noisy/module.log*")) <= 2 << 20
        assert [
            edge.send("GET", f"/api/v1/devices/pump{path}", token=token).status for path in ("", "/credentials")
        ] == [200, 403]
        owners = {os.geteuid(), written.stat().st_uid, (state / "summary/data/position").stat().st_uid}
        assert len(owners) == (3 if is_root else 1)

        site.unplug()
        agent.kill()
        agent.wait()
        agent = subprocess.Popen(command)
        eventually("modules restart offline", lambda: written.read_text().split()[0] != pid)
        assert not Path(f"/proc/{pid}/cwd").exists() and edge.send("GET", "/api/v1/devices", token=token).status == 401
        site.store("pump", [{"value": 5}], "raw")
        site.plug()
        eventually("the previous version works", lambda: summarized() == 3)
        daemon = (state / "noisy/data/daemon").read_text().strip()
        deploy(noisy=None)
        eventually("the module is removed", lambda: not (state / "noisy").exists())
        eventually("its daemon ends", lambda: not is_root or not Path(f"/proc/{daemon}/cwd").exists())

        late = Path(cloud.scratch("late", "#!/bin/sh\nsleep 601\n"))
        deploy(late=signed(late))
        expect("late", "pending", "has not reached")
        site.upload(late)
        expect("late", "starting")
        site.api("PATCH", f"devices/{NAME}/twin", {"desired": {"modules": []}})
        site.await_problem("desired.modules must be an object")
    finally:
        agent.terminate()
        agent.wait()


if __name__ == "__main__":
    run_scenario([lifecycle], sys.argv[1:])
