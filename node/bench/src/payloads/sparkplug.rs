//! The readings as messages of a Sparkplug B node that uses aliases.

use prost::encoding::{bytes, double, string, uint64};

use super::readings::{value, FIELDS};

/// The number of values of `seq`.
pub const SEQUENCE_LENGTH: usize = 256;
const DOUBLE_TYPE: u64 = 10;
const EPOCH_MS: u64 = 1_800_000_000_000;

pub fn birth() -> Vec<u8> {
    payload(0, true)
}

/// The messages that follow the birth. Their `seq` has no gap when the list repeats.
pub fn data() -> Vec<Vec<u8>> {
    Vec::from_iter((1..=4 * SEQUENCE_LENGTH as u32).map(|reading| payload(reading, false)))
}

fn payload(reading: u32, is_birth: bool) -> Vec<u8> {
    let mut payload = Vec::new();
    uint64::encode(1, &(EPOCH_MS + u64::from(reading)), &mut payload);
    for (alias, name) in (0..).zip(FIELDS) {
        let mut metric = Vec::new();
        if is_birth {
            string::encode(1, &name.to_owned(), &mut metric);
            uint64::encode(4, &DOUBLE_TYPE, &mut metric);
        }
        uint64::encode(2, &u64::from(alias), &mut metric);
        double::encode(13, &value(reading, alias), &mut metric);
        bytes::encode(2, &metric, &mut payload);
    }
    uint64::encode(3, &(u64::from(reading) % SEQUENCE_LENGTH as u64), &mut payload);
    payload
}
