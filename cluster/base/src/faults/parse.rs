//! Parses and validates the JSON body of a fault lease request. Errors name the invalid key.

use std::ops::RangeInclusive;

use actor_types::id::NodeId;
use serde_json::{Map, Value};

use super::kind::{DiskOp, LinkDirection, NodeFault, PeerSelector};
use super::table::TTL_MS;
use super::KINDS;

const MS_MAX: u64 = 60_000;
/// One year: longer than any expiry, and far from overflowing.
const STEP_MS_MAX: i64 = 365 * 86_400_000;
const DRIFT_PPM_MAX: i64 = 500_000;

/// An invalid field in a fault request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {reason}")]
pub struct InvalidFault {
    /// Such as `fault.percent`.
    pub key: String,
    pub reason: String,
}

/// A validated request to install a fault lease.
#[derive(Clone, Debug, PartialEq)]
pub struct LeaseRequest {
    pub fault: NodeFault,
    pub ttl_ms: u64,
    /// Seed for the fault's random decisions. `None` derives it from the lease id.
    pub seed: Option<u64>,
}

impl LeaseRequest {
    pub fn parse(body: &Value) -> Result<Self, InvalidFault> {
        let body = body
            .as_object()
            .ok_or_else(|| invalid("", "the body must be a JSON object"))?;
        let mut body = FaultFieldReader::new("", body);
        let ttl_ms = body.number("ttl_ms", TTL_MS)?;
        let fault = body.get("fault").ok_or_else(|| invalid("fault", "is missing"))?;
        let fault = fault.as_object().ok_or_else(|| invalid("fault", "must be an object"))?;
        body.reject_unknown()?;
        let mut fields = FaultFieldReader::new("fault.", fault);
        let seed = fields.optional_number("seed", 0..=u64::MAX)?;
        let fault = parse_fault(&mut fields)?;
        fields.reject_unknown()?;
        Ok(Self { fault, ttl_ms, seed })
    }
}

fn parse_fault(fields: &mut FaultFieldReader<'_>) -> Result<NodeFault, InvalidFault> {
    Ok(match fields.text("kind")? {
        "link.drop" => NodeFault::LinkDrop {
            peer: fields.peer()?,
            direction: fields.direction()?,
            percent: fields.percent()?,
        },
        "link.cut" => NodeFault::LinkCut { peer: fields.peer()? },
        "link.latency" => NodeFault::LinkLatency {
            peer: fields.peer()?,
            ms: fields.number("ms", 0..=MS_MAX)?,
            jitter_ms: fields.optional_number("jitter_ms", 0..=MS_MAX)?.unwrap_or(0),
        },
        "link.duplicate" => NodeFault::LinkDuplicate {
            peer: fields.peer()?,
            percent: fields.percent()?,
        },
        "link.reorder" => NodeFault::LinkReorder {
            peer: fields.peer()?,
            percent: fields.percent()?,
            ms: fields.number("ms", 1..=MS_MAX)?,
        },
        "link.corrupt" => NodeFault::LinkCorrupt {
            peer: fields.peer()?,
            percent: fields.percent()?,
        },
        "link.bandwidth" => NodeFault::LinkBandwidth {
            peer: fields.peer()?,
            bytes_per_second: fields.number("bytes_per_second", 1_000..=10_000_000_000)?,
        },
        "link.reset" => NodeFault::LinkReset {
            peer: fields.peer()?,
            percent: fields.percent()?,
        },
        "link.half_open" => NodeFault::LinkHalfOpen { peer: fields.peer()? },
        "disk.latency" => NodeFault::DiskLatency {
            on: fields.disk_op(&[DiskOp::Write, DiskOp::Sync])?,
            ms: fields.number("ms", 0..=MS_MAX)?,
            jitter_ms: fields.optional_number("jitter_ms", 0..=MS_MAX)?.unwrap_or(0),
        },
        "disk.stall" => NodeFault::DiskStall {
            on: fields.disk_op(&[DiskOp::Write, DiskOp::Sync])?,
        },
        "disk.full" => NodeFault::DiskFull {
            hard: fields.flag("hard")?,
        },
        "disk.read_only" => NodeFault::DiskReadOnly,
        "disk.eio" => NodeFault::DiskEio {
            on: fields.disk_op(&[DiskOp::Read, DiskOp::Write, DiskOp::Sync])?,
            percent: fields.percent()?,
        },
        "disk.sync_fails_once" => NodeFault::DiskSyncFailsOnce,
        "disk.sync_lies" => return Err(invalid("fault.kind", SYNC_LIES_UNSUPPORTED)),
        "depot.unreachable" => NodeFault::BackupStoreUnreachable,
        "depot.slow" => NodeFault::BackupStoreSlow {
            ms: fields.number("ms", 1..=MS_MAX)?,
        },
        "depot.full" => NodeFault::BackupStoreFull,
        "clock.step" => NodeFault::ClockStep {
            ms: fields.signed("ms", -STEP_MS_MAX..=STEP_MS_MAX)?,
        },
        "clock.drift" => NodeFault::ClockDrift {
            ppm: fields.signed("ppm", -DRIFT_PPM_MAX..=DRIFT_PPM_MAX)?,
        },
        "clock.strobe" => NodeFault::ClockStrobe {
            ms: fields.signed("ms", -STEP_MS_MAX..=STEP_MS_MAX)?,
            period_ms: fields.number("period_ms", 1..=MS_MAX)?,
        },
        "clock.freeze" => NodeFault::ClockFreeze,
        "cpu.hog" => NodeFault::CpuHog {
            threads: fields.number("threads", 1..=64)?,
        },
        "memory.squeeze" => NodeFault::MemorySqueeze {
            bytes: fields.number("bytes", 1..=1 << 40)?,
        },
        "descriptors.exhaust" => NodeFault::DescriptorsExhaust {
            leave: fields.number("leave", 0..=1_000_000)?,
        },
        other => {
            let reason = format!("{other:?} is unknown; expected one of {}", KINDS.join(", "));
            return Err(invalid("fault.kind", reason));
        }
    })
}

/// Explains why `disk.sync_lies` is not supported in-process.
const SYNC_LIES_UNSUPPORTED: &str = "disk.sync_lies cannot be injected inside a node: unsynced writes survive in the \
     kernel's page cache, so kill -9 would lose no data; use the preloaded library, which discards unsynced writes";

fn invalid(key: impl Into<String>, reason: impl Into<String>) -> InvalidFault {
    InvalidFault {
        key: key.into(),
        reason: reason.into(),
    }
}

/// Reads the members of a JSON object and tracks which keys are known.
struct FaultFieldReader<'a> {
    prefix: &'static str,
    object: &'a Map<String, Value>,
    known_keys: Vec<&'static str>,
}

impl<'a> FaultFieldReader<'a> {
    fn new(prefix: &'static str, object: &'a Map<String, Value>) -> Self {
        Self {
            prefix,
            object,
            known_keys: Vec::new(),
        }
    }

    fn invalid(&self, key: &str, reason: impl Into<String>) -> InvalidFault {
        invalid(format!("{}{key}", self.prefix), reason)
    }

    fn get(&mut self, key: &'static str) -> Option<&'a Value> {
        self.known_keys.push(key);
        self.object.get(key)
    }

    fn require(&mut self, key: &'static str) -> Result<&'a Value, InvalidFault> {
        self.get(key).ok_or_else(|| self.invalid(key, "is missing"))
    }

    fn text(&mut self, key: &'static str) -> Result<&'a str, InvalidFault> {
        let value = self.require(key)?;
        value.as_str().ok_or_else(|| self.invalid(key, "must be a string"))
    }

    fn optional_number(&mut self, key: &'static str, range: RangeInclusive<u64>) -> Result<Option<u64>, InvalidFault> {
        let Some(value) = self.get(key) else { return Ok(None) };
        match value.as_u64() {
            Some(number) if range.contains(&number) => Ok(Some(number)),
            _ => Err(self.invalid(
                key,
                format!(
                    "must be an integer from {} to {}, not {value}",
                    range.start(),
                    range.end()
                ),
            )),
        }
    }

    fn number(&mut self, key: &'static str, range: RangeInclusive<u64>) -> Result<u64, InvalidFault> {
        let number = self.optional_number(key, range)?;
        number.ok_or_else(|| self.invalid(key, "is missing"))
    }

    fn signed(&mut self, key: &'static str, range: RangeInclusive<i64>) -> Result<i64, InvalidFault> {
        let value = self.require(key)?;
        match value.as_i64() {
            Some(number) if range.contains(&number) && number != 0 => Ok(number),
            _ => Err(self.invalid(
                key,
                format!(
                    "must be a non-zero integer from {} to {}, not {value}",
                    range.start(),
                    range.end()
                ),
            )),
        }
    }

    fn flag(&mut self, key: &'static str) -> Result<bool, InvalidFault> {
        let Some(value) = self.get(key) else { return Ok(false) };
        value
            .as_bool()
            .ok_or_else(|| self.invalid(key, format!("must be true or false, not {value}")))
    }

    /// A percentage in (0, 100]. Defaults to 100.
    fn percent(&mut self) -> Result<f64, InvalidFault> {
        let Some(value) = self.get("percent") else {
            return Ok(100.0);
        };
        match value.as_f64() {
            Some(percent) if percent > 0.0 && percent <= 100.0 => Ok(percent),
            _ => Err(self.invalid(
                "percent",
                format!("must be a number above 0 and at most 100, not {value}"),
            )),
        }
    }

    fn peer(&mut self) -> Result<PeerSelector, InvalidFault> {
        let value = self.require("peer")?;
        let one = match value {
            Value::String(text) if text == "*" => return Ok(PeerSelector::All),
            Value::String(text) => text.parse::<NodeId>().ok(),
            other => other.as_u64(),
        };
        one.map(PeerSelector::One)
            .ok_or_else(|| self.invalid("peer", format!("must be a node id or \"*\", not {value}")))
    }

    fn direction(&mut self) -> Result<LinkDirection, InvalidFault> {
        let Some(value) = self.get("direction") else {
            return Ok(LinkDirection::Both);
        };
        Ok(match value.as_str() {
            Some("in") => LinkDirection::In,
            Some("out") => LinkDirection::Out,
            Some("both") => LinkDirection::Both,
            _ => return Err(self.invalid("direction", format!("must be \"in\", \"out\" or \"both\", not {value}"))),
        })
    }

    fn disk_op(&mut self, allowed: &[DiskOp]) -> Result<DiskOp, InvalidFault> {
        let value = self.require("on")?;
        let name = |op: DiskOp| match op {
            DiskOp::Read => "read",
            DiskOp::Write => "write",
            DiskOp::Sync => "sync",
        };
        let named = allowed.iter().copied().find(|op| value.as_str() == Some(name(*op)));
        named.ok_or_else(|| {
            let names: Vec<&str> = allowed.iter().map(|op| name(*op)).collect();
            self.invalid("on", format!("{value} is not one of {}", names.join(", ")))
        })
    }

    fn reject_unknown(&self) -> Result<(), InvalidFault> {
        match self.object.keys().find(|key| !self.known_keys.contains(&key.as_str())) {
            Some(key) => Err(self.invalid(
                key,
                format!("is unknown; expected one of {}", self.known_keys.join(", ")),
            )),
            None => Ok(()),
        }
    }
}
