"""Where `state_operations.py` expects a difference. A listed probe that does not differ fails the test."""

from state_probes import PROBES

REPLICATIONS = ["switchover", "failover", "online reshard"]
RESTORES = ["restore", "offline reshard"]

# Faults of the product: the operations, the probe, and what happens. Remove an entry with its fix.
KNOWN_FAILURES: list[tuple[list[str], str, str]] = []

EXPORTED = {
    *("devices", "device count", "gateways", "tags and desired"),
    *("credentials", "password", "issued certificates", "modules", "module credentials"),
    *("assignments", "login name", "profiles"),
}

# What an operation is not meant to carry, or an erasure to remove.
BY_DESIGN: dict[str, set[str]] = {
    **{operation: {"restore record"} for operation in [*REPLICATIONS, *RESTORES, "rename"]},
    "erasure": {"individual enrollments"},
    "export": PROBES.keys() - EXPORTED,
    "failback": {
        # Listed as conflicts instead.
        *("jobs", "job totals", "executions", "configurations", "applied configurations", "cleared alarms"),
        # Continue from the replicated state.
        *("sessions", "rule state", "notifications", "consumer offsets", "change feed", "SLO counts"),
        *("dead messages", "message outcomes", "rejections", "edge conflicts", "topic variables"),
    },
}

RESTORED = {"twin versions": "versions", "message outcomes": "seq", "jobs": "until", "erasures": "finished_at tiers"}
RENAMED = {
    "*": "tenant",
    "tenant": "id name",
    "audit log": "chain",
    "device CA": "est_path",
    "notifications": "notification_id notice",
}
RESHARDED = {"*": "shard receipt"}

# The fields to which an operation gives new values, by probe. `*` stands for every probe.
REASSIGNED = {
    "rewrap": {"*": "etag updated_at"},
    "failover": {"twin versions": "versions"},
    "online reshard": RESHARDED,
    "restore": RESTORED,
    "rename": RESTORED | RENAMED,
    "offline reshard": RESTORED | RESHARDED,
    "erasure": {"usage": "stored_bytes registered_devices"},
    "export": {"devices": "created_at etag", "profiles": "created_at updated_at etag revision"},
    "failback": {
        "*": "created_at updated_at added_at enqueued_at time device_time hf-recovered etag receipt seq index term",
        "queued messages": "expires_at",
        "enrolled devices": "first_at last_at",
        "dead letters": "number stored_at rejected_at bytes",
        "audit log": "chain at since until hash what",
    },
}
