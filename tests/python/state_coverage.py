"""Checks that a probe reads each kind of state that the source declares. Starts no cluster."""

import re
from collections import Counter

from secure_cluster import ROOT
from state_probes import PROBES

# The variants of `RowKind` and `DefinitionKind`, and the names in `OUTSIDE_ROWS`, by the probe that reads them.
CLAIMS = {
    "devices": ["Device"],
    "device count": ["DeviceCounts"],
    "tags and desired": ["Twin"],
    "telemetry": ["Telemetry", "shared packs"],
    "receipts": ["ReplicationState"],
    "queued messages": ["MessageQueue", "Message"],
    "message outcomes": ["Feedback"],
    "rejections": ["Rejections"],
    "open alarms": ["Alarm"],
    "cleared alarms": ["ClearedAlarm"],
    "rule state": ["RuleState"],
    "jobs": ["Job"],
    "job totals": ["ExecutionCounts"],
    "executions": ["JobExecution", "QueuedExecution"],
    "configurations": ["Configuration"],
    "applied configurations": ["JobState"],
    "telemetry feed": ["FeedHead", "FeedRecords", "FeedSummary"],
    "consumer offsets": ["GroupOffsets"],
    "dead letters": ["DeadLetterSummary", "DeadLetterHeader", "DeadLetterRecord"],
    "audit log": ["AuditRecord", "AuditHead", "CatalogAuditRecord", "CatalogAuditHead"],
    "usage": ["MeteringEnabled", "UsageHead", "UsageReading", "UsageQuarter", "UsageDay"],
    "SLO counts": ["SloHead", "SloInterval"],
    "archived history": ["ManifestHead", "ManifestRecord", "archive"],
    "erasures": ["Erasure"],
    "uploads": ["uploaded files"],
    "routes": ["Route"],
    "rules": ["Definition", "Rule"],
    "tables": ["Table"],
    "restore record": ["Restore"],
    "retention policies": ["RetentionPolicy"],
    "conflicts": ["Conflict", "DeviceConflict"],
    "allocations": ["Allocation"],
    "edges": ["Edge"],
    "edge settings": ["EdgeSettings"],
    "device CA": ["DeviceCa"],
    "models": ["Model"],
    "model settings": ["ModelSettings"],
    "standing assignments": ["ModelAssignment"],
    "topic variables": ["ProfileState"],
    "decoders": ["Decoder"],
    "profiles": ["Profile"],
    "SLOs": ["Slo"],
    "dashboards": ["Dashboard"],
    "settings": ["Settings"],
    "tenant": ["Tenants"],
    "tokens": ["Access", "ApiToken"],
    "enrollment groups": ["Catalog", "EnrollmentGroup"],
    "edge conflicts": ["EdgeState"],
    "images": ["Images"],
    "image files": ["firmware images"],
}

# The kinds that an idle tenant cannot read, by reason.
NO_PUBLIC_VIEW = {
    "indexes and counters": ["DueIndex", "VersionFloors", "ManifestChange", "DefinitionsHead", "JobsHead"],
    "an earlier day, or an id that is registered again": ["UsageMidnight", "DeletedActivity"],
    "open connections": ["GatewayIndex", "GroupSession"],
    "work in progress": [
        *("JobDeviceList", "GroupWindows", "UnfinishedErasure", "Renumbering"),
        *("FailoverBaseline", "DivergenceBaseline"),
    ],
    "a standby's next copy": ["StagedEdits"],
    "between a failover and its failback": ["TwinFork"],
    "inputs of the operations": ["Raft log", "ReplicationLog", "CatalogFence", "FirstFeedOffset", "ErasedDevice"],
    "properties of a cluster": ["Stamps", "RootKey", "RootKeyUse", "FeatureLevel", "FeedsEnabled", "node settings"],
    "copies of other settings": ["NodeSettings", "StampRetention"],
    "checked by state_rename.py": ["ImplicitTenant", "StampDeviceRoots"],
    "properties of a store": ["StoreMarker"],
    "leases of test tools": ["TestRun", "TestDrain"],
    "only on an edge": ["OutboxRecords", "OutboxHeads"],
}


def declared_kinds() -> list[str]:
    state = (ROOT / "cluster/src/state_kinds/declarations.rs").read_text().split("\ndeclare! {")[1]
    catalog = "".join(file.read_text() for file in (ROOT / "cluster/src/catalog").rglob("*.rs"))
    definitions = catalog.split("pub enum DefinitionKind {")[1].split("\n}")[0]
    patterns = [(r"^ *(\w+): ", state), (r'^ *"(.+)" =>', state), (r"^ *(\w+)", definitions)]
    return [kind for pattern, source in patterns for kind in re.findall(pattern, source, re.MULTILINE)]


def main() -> None:
    assert CLAIMS.keys() <= PROBES.keys(), f"unknown probes: {CLAIMS.keys() - PROBES.keys()}"
    listed = Counter(kind for kinds in (*CLAIMS.values(), *NO_PUBLIC_VIEW.values()) for kind in kinds)
    declared = Counter(declared_kinds())
    assert declared <= listed, f"add {list(declared - listed)} to the fixture, and claim it with a probe"
    assert listed <= declared, f"not declared, or listed twice: {list(listed - declared)}"


if __name__ == "__main__":
    main()
