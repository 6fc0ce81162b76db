//! The built-in drills. They are embedded in the binary, and their files serve as templates.

/// Name and source of each drill, in the suggested order for trying them.
pub const ALL: &[(&str, &str)] = &[
    ("leader-churn", include_str!("../../drills/leader-churn.toml")),
    ("rolling-restart", include_str!("../../drills/rolling-restart.toml")),
    ("rolling-upgrade", include_str!("../../drills/rolling-upgrade.toml")),
    ("restart-catch-up", include_str!("../../drills/restart-catch-up.toml")),
    ("node-replacement", include_str!("../../drills/node-replacement.toml")),
    ("zone-loss", include_str!("../../drills/zone-loss.toml")),
    ("majority-ring", include_str!("../../drills/majority-ring.toml")),
    ("bridge", include_str!("../../drills/bridge.toml")),
    ("broken-link", include_str!("../../drills/broken-link.toml")),
    ("five-voters", include_str!("../../drills/five-voters.toml")),
    ("distant-nodes", include_str!("../../drills/distant-nodes.toml")),
    ("stretched-cluster", include_str!("../../drills/stretched-cluster.toml")),
    ("lone-leader", include_str!("../../drills/lone-leader.toml")),
    ("flapping-link", include_str!("../../drills/flapping-link.toml")),
    ("lost-packets", include_str!("../../drills/lost-packets.toml")),
    ("slow-disk", include_str!("../../drills/slow-disk.toml")),
    ("hung-disk", include_str!("../../drills/hung-disk.toml")),
    ("full-disk", include_str!("../../drills/full-disk.toml")),
    ("power-cut", include_str!("../../drills/power-cut.toml")),
    ("lying-disk", include_str!("../../drills/lying-disk.toml")),
    (
        "restore-after-disaster",
        include_str!("../../drills/restore-after-disaster.toml"),
    ),
    ("damaged-backup", include_str!("../../drills/damaged-backup.toml")),
    ("bit-rot", include_str!("../../drills/bit-rot.toml")),
    ("late-return", include_str!("../../drills/late-return.toml")),
    ("forgotten-vote", include_str!("../../drills/forgotten-vote.toml")),
    ("clock-strobe", include_str!("../../drills/clock-strobe.toml")),
    ("wrong-clock", include_str!("../../drills/wrong-clock.toml")),
    (
        "wrong-clock-at-start",
        include_str!("../../drills/wrong-clock-at-start.toml"),
    ),
    ("reconnect-storm", include_str!("../../drills/reconnect-storm.toml")),
    ("stolen-ids", include_str!("../../drills/stolen-ids.toml")),
    (
        "certificate-rotation",
        include_str!("../../drills/certificate-rotation.toml"),
    ),
    (
        "membership-under-fire",
        include_str!("../../drills/membership-under-fire.toml"),
    ),
    ("job-under-fire", include_str!("../../drills/job-under-fire.toml")),
    ("stale-catalog", include_str!("../../drills/stale-catalog.toml")),
    ("alarms-under-fire", include_str!("../../drills/alarms-under-fire.toml")),
    ("exactly-once", include_str!("../../drills/exactly-once.toml")),
    ("profile-devices", include_str!("../../drills/profile-devices.toml")),
    ("rough-clients", include_str!("../../drills/rough-clients.toml")),
    ("kitchen-sink", include_str!("../../drills/kitchen-sink.toml")),
    ("long-haul", include_str!("../../drills/long-haul.toml")),
];

/// The TOML source of a built-in drill.
pub fn source(name: &str) -> Option<&'static str> {
    ALL.iter().find(|(known, _)| *known == name).map(|(_, text)| *text)
}
