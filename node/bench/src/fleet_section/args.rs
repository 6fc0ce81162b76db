//! Command-line options of the fleet section.

use std::time::Duration;

use chaos::harness::parse_duration;
use clap::{value_parser, Args, ValueEnum};
use node_cost::measures::EXPIRY_BY_AGE;

use crate::args::parse_aged_size;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FleetPart {
    /// CPU, latency, memory and disk space at each rate and with each kind of expiry
    Load,
    /// The highest rate with p99 under 100 ms
    Maximum,
    /// Few and many registered devices that send in turn through gateways
    Devices,
    /// CPU, memory, restart time and read latency with each size of history
    History,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FleetExpiry {
    /// No message expires during the run
    None,
    /// Messages expire after --fleet-retention
    Age,
    /// Each device retains as many messages as it sends in --fleet-retention
    Count,
}

impl FleetExpiry {
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "no expiry",
            Self::Age => EXPIRY_BY_AGE,
            Self::Count => "expiry by count",
        }
    }
}

#[derive(Args, Clone, Debug)]
pub struct FleetSectionArgs {
    /// Parts of `fleet` to run, separated by commas
    #[arg(
        long = "fleet-parts",
        value_name = "PARTS",
        value_enum,
        value_delimiter = ',',
        default_value = "load,maximum"
    )]
    pub parts: Vec<FleetPart>,
    /// Connected devices in `fleet` (each needs a file descriptor here and in a node)
    #[arg(long = "fleet-devices", value_name = "N", default_value_t = 10_000, value_parser = value_parser!(u32).range(10..=45_000))]
    pub connected: u32,
    /// Total messages per second in `fleet`, separated by commas; parts other than `load` use the highest
    #[arg(long = "fleet-rates", value_name = "RATES", value_delimiter = ',', default_value = "1000,5000", value_parser = value_parser!(u32).range(100..=1_000_000))]
    pub rates: Vec<u32>,
    /// Kinds of expiry in `fleet`, separated by commas
    #[arg(
        long = "fleet-expiry",
        value_name = "KINDS",
        value_enum,
        value_delimiter = ',',
        default_value = "none,age,count"
    )]
    pub expiry: Vec<FleetExpiry>,
    /// Retention of expiring messages in `fleet`; the warm-up takes twice as long
    #[arg(long = "fleet-retention", value_name = "DURATION", default_value = "20s", value_parser = parse_duration)]
    pub retention: Duration,
    /// Duration of each measurement in `fleet`; use a multiple of the retention, because deletion is periodic
    #[arg(long = "fleet-duration", value_name = "DURATION", default_value = "40s", value_parser = parse_duration)]
    pub measured: Duration,
    /// Rates to try in the part `maximum` of `fleet`
    #[arg(long = "fleet-steps", value_name = "N", default_value_t = 6, value_parser = value_parser!(u32).range(1..=12))]
    pub steps: u32,
    /// Registered devices in the part `devices` of `fleet`
    #[arg(long = "fleet-registered", value_name = "N", default_value_t = 1_000_000, value_parser = value_parser!(u32).range(10..=10_000_000))]
    pub registered: u32,
    /// History per node in the part `history` of `fleet`, separated by commas; sizes are compared with the first
    #[arg(long = "fleet-history", value_name = "SIZES", value_delimiter = ',', default_value = "500MB,5GB", value_parser = parse_aged_size)]
    pub history: Vec<u64>,
}

impl FleetSectionArgs {
    pub fn highest_rate(&self) -> u32 {
        *self.rates.iter().max().expect("the option has a default")
    }
}
