"""Losses and outdated answers that must be reported. Usage: loss_reports.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import subprocess
import sys

from polling import eventually, poll
from secure_cluster import execute
from stamp_cluster import Stamp, run_scenario
from telemetry_steps import api, sql, store


def replaced_notifications(cluster: Stamp, _: Stamp) -> None:
    """The calls wait, because the device is offline."""
    cluster.create(shards=1)
    api(cluster, "PUT", "rules/hot", {"raise": "body.t > 80", "then": [{"method": {"name": "stop"}}]})
    replaced, alarm = 'holdfast_notices_total{outcome="replaced"}', [{"t": 90}, {"t": 20}]
    store(cluster, "pump", alarm * 64)
    assert cluster.metric(replaced) == 0
    store(cluster, "pump", alarm * 6)
    assert 0 < cluster.metric(replaced) <= 6


def skipped_records(cluster: Stamp, _: Stamp) -> None:
    cluster.environment["HOLDFAST_FEED_RETENTION"] = "1s"
    cluster.up("--nodes=1", "--shards=1", f"--base-port={cluster.port}", "--no-archive")
    file = cluster.file()
    host, port = file["nodes"][0]["mqtt"].rsplit(":", 1)
    session = ("-h", host, "-p", port, "-u", "me", "-P", file["token"], "-i", "reader", "-c", "-q", "1")
    subscribe = ("mosquitto_sub", *session, "-t", "devices/+/telemetry/#")
    execute(*subscribe, "-E")
    store(cluster, "pump", [1, 2, 3])
    eventually("the records expire", lambda: cluster.metric("holdfast_consumer_group_expired_records"))
    assert cluster.metric("holdfast_reader_gaps_total") == 0
    with subprocess.Popen(subscribe) as reader:
        try:
            eventually("the gap is counted", lambda: cluster.metric("holdfast_reader_gaps_total"))
        finally:
            reader.terminate()


def outdated_standby(eu: Stamp, us: Stamp) -> None:
    eu.create(shards=1)
    us.create(shards=1)
    store(eu, "pump", [1])
    eu.link(us)
    eu.replicate("default", us)
    complete = "SELECT complete FROM usage ORDER BY hour DESC LIMIT 1"
    eventually("the usage is replicated", lambda: sql(us, complete) == [[True]])
    us.run("device", "list")
    assert "standby" not in us.last_stderr

    eu.down()
    poll("the reader is warned", lambda: us.run("device", "list") and "only on stamp eu" in us.last_stderr, 120)
    result = api(us, "POST", "sql", {"query": "SELECT count(*) FROM devices"})
    assert "only on stamp eu" in str(result["notices"]), result
    assert sql(us, complete) == [[False]]


if __name__ == "__main__":
    run_scenario([replaced_notifications, skipped_records, outdated_standby], sys.argv[1:])
