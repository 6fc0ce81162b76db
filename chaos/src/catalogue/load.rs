//! Faults that come from the devices. They are part of the drill's scenario, so that the simulator
//! plans them from the seed and its history knows them.

use super::{FaultScope::Cohort, FaultSpec, Mechanism::Fleet, Param, ParamType};

const fn load(id: &'static str, does: &'static str, heals: &'static str, params: &'static [Param]) -> FaultSpec {
    FaultSpec {
        id,
        family: "load",
        does,
        mechanism: Fleet,
        scope: Cohort,
        needs: "a fleet that the drill itself drives",
        heals,
        params,
        proof: "simulator/tests",
    }
}

const COHORT_DISCONNECTS: &str = "the cohort says goodbye when its time is up";
const COUNT: Param = Param {
    name: "devices",
    sort: ParamType::Number(1, 100_000),
    default: Some("20"),
    about: "how many such devices join the fleet",
};

pub const FAULTS: &[FaultSpec] = &[
    load(
        "load.reconnect_storm",
        "a share of the fleet loses its connections at once and comes back",
        "devices connect again by themselves",
        &[Param {
            name: "share",
            sort: ParamType::Share,
            default: Some("1.0"),
            about: "of the fleet",
        }],
    ),
    load(
        "load.poison",
        "devices that send what is no MQTT, acknowledge nothing, read slowly",
        COHORT_DISCONNECTS,
        &[COUNT],
    ),
    load(
        "load.duplicate_ids",
        "devices that steal each other's id again and again",
        COHORT_DISCONNECTS,
        &[COUNT],
    ),
    load(
        "load.firmware_wave",
        "devices that are told to update themselves; a share of them fails, one in ten is bricked",
        COHORT_DISCONNECTS,
        &[COUNT],
    ),
    load(
        "load.chatty",
        "devices that send fifty times as much as others",
        COHORT_DISCONNECTS,
        &[COUNT],
    ),
];
