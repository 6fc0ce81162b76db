//! Faults caused by device behavior. They are added to the drill's scenario, so the simulator plans them from the seed
//! and records them in its history.

use super::{FaultScope::Cohort, FaultSpec, Mechanism::Fleet, Param, ParamType};

const fn load(id: &'static str, does: &'static str, heals: &'static str, params: &'static [Param]) -> FaultSpec {
    FaultSpec {
        id,
        family: "load",
        does,
        mechanism: Fleet,
        scope: Cohort,
        needs: "a fleet run by the drill",
        heals,
        params,
        proof: "simulator/tests",
    }
}

const COHORT_DISCONNECTS: &str = "the cohort disconnects cleanly when the fault ends";
const COUNT: Param = Param {
    name: "devices",
    sort: ParamType::Number(1, 100_000),
    default: Some("20"),
    about: "number of such devices added to the fleet",
};

pub const FAULTS: &[FaultSpec] = &[
    load(
        "load.reconnect_storm",
        "a fraction of the fleet disconnects simultaneously and reconnects",
        "devices reconnect automatically",
        &[Param {
            name: "share",
            sort: ParamType::Share,
            default: Some("1.0"),
            about: "fraction of the fleet",
        }],
    ),
    load(
        "load.poison",
        "devices send invalid MQTT, never acknowledge, or read slowly",
        COHORT_DISCONNECTS,
        &[COUNT],
    ),
    load(
        "load.duplicate_ids",
        "devices with duplicate IDs repeatedly take over each other's sessions",
        COHORT_DISCONNECTS,
        &[COUNT],
    ),
    load(
        "load.firmware_wave",
        "devices receive a firmware update; some updates fail, and one device in ten is bricked",
        COHORT_DISCONNECTS,
        &[COUNT],
    ),
    load(
        "load.chatty",
        "devices send at 50 times the normal rate",
        COHORT_DISCONNECTS,
        &[COUNT],
    ),
];
