"""Replaces the stamp of a renamed fleet. Usage: stamps_fleets.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import sys

from polling import eventually
from secure_cluster import execute
from stamp_cluster import Stamp, run_scenario
from state_rename import SIGNED, connects

FLEETS = ("eu", "us")


def replaced(eu: Stamp, us: Stamp) -> None:
    """The new cluster has the device CA of us in its file, and gets both fleets from us."""
    root = eu.directory.parent
    files = {it: (root / f"{it}-ca/device-{SIGNED}.pem", root / f"{it}-ca/device-{SIGNED}.key") for it in FLEETS}

    def trusted(stamp: Stamp) -> set[tuple[str, str]]:
        """The pairs of a CA and a fleet that accepts it."""
        return {(ca, it) for ca in FLEETS for it in FLEETS if connects(stamp, SIGNED, files[ca], f"{it}.example")}

    for stamp in (eu, us):
        for command in (["init", "--cluster", stamp.name], ["issue", "--device", SIGNED]):
            execute(stamp.binary, "cert", *command, "--dir", root / f"{stamp.name}-ca")
        stamp.environment["HOLDFAST_TLS_DEVICE_ROOTS_FILE"] = str(root / f"{stamp.name}-ca/ca.pem")
        stamp.create(shards=1)
        stamp.run("tenant", "update", "default", "--host", f"{stamp.name}.example")
        stamp.request("PUT", f"/api/v1/devices/{SIGNED}", {})
        stamp.request("PUT", f"/api/v1/devices/{SIGNED}/credentials", {"type": "authority"})
    us.run("backup", "create", "--to", str(root / "backup"))
    us.down()
    old = us.directory.rename(root / "old")
    options = ["--root-key-file", str(old / "root_key"), "--nodes=1", f"--base-port={us.port}"]
    us.run("backup", "restore", "--from", str(root / "backup"), "--rename-default", "us", *options)
    us.up()
    us.run("backup", "resume")
    eu.link(us)
    eu.replicate("default", us)
    eu.down()
    us.run("tenant", "failover", "default", "--accept-data-loss")
    us.run("tenant", "replicate", "default", "--stop", "--force")

    new = Stamp(us.binary, root / "new", eu.port)
    new.environment["HOLDFAST_TLS_DEVICE_ROOTS_FILE"] = str(root / "us-ca/ca.pem")
    try:
        new.create(shards=1)
        us.link(new)
        us.replicate("us", new)
        us.run("tenant", "replicate", "us", "--stop")
        for tenant in ("default", "us"):
            us.replicate(tenant, new)
            us.run("tenant", "switchover", tenant, "--to", "new", "--force")
            if tenant == "default":
                eventually("default trusts the CA of eu", lambda: connects(new, SIGNED, files["eu"], "eu.example"))
                assert not connects(new, SIGNED, files["us"], "eu.example"), "the cluster has no copy of us"
        eventually("each fleet trusts its own CA", lambda: trusted(new) == {("eu", "eu"), ("us", "us")})

        new.run("tenant", "replicate", "default", "--stop", "--force")
        new.run("tenant", "roots", "default", "--forget", "us")
        eventually("default trusts no CA", lambda: trusted(new) == {("us", "us")})

        # The file still has the CA, and only the record assigns it to its fleet.
        new.run("tenant", "replicate", "us", "--stop", "--force")
        new.run("tenant", "roots", "us", "--forget", "us")
        assert "O=us" in new.run("tenant", "roots", "us")
        assert trusted(new) == {("us", "us")}
    finally:
        new.down()


if __name__ == "__main__":
    run_scenario([replaced], sys.argv[1:])
