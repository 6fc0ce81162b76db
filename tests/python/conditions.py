"""Conditions on devices. Usage: conditions.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import sys

from stamp_cluster import Stamp, run_scenario


def mixed_types(cluster: Stamp, _: Stamp) -> None:
    cluster.create(shards=1)
    for device, tags in {"number": {"plant": 5}, "text": {"plant": "5"}, "none": {}}.items():
        cluster.request("PUT", f"/api/v1/devices/{device}", {})
        cluster.request("PATCH", f"/api/v1/devices/{device}/twin", {"tags": tags})
    commands = [("device", "list"), ("device", "export"), ("job", "run", "--method", "reboot", "--dry-run")]
    for command in commands:
        for condition in ("tags.plant = 5", "tags.plant IN ('5', '6')", "NOT tags.plant > 7 AND id LIKE '%'"):
            cluster.run(*command, "--where", condition)
            assert "omits 1 of the devices" in cluster.last_stderr, (command, condition)
        for condition in ("CAST(tags.plant AS text) = '5'", "tags.plant = 5 AND id = 'number'", "tags.other = 5"):
            cluster.run(*command, "--where", condition)
            assert "condition omits" not in cluster.last_stderr, (command, condition)
    cluster.run("device", "list", "--where", "tags.plant = 5", "--filter", "id=n*")
    assert "condition omits" not in cluster.last_stderr, cluster.last_stderr


if __name__ == "__main__":
    run_scenario([mixed_types], sys.argv[1:])
