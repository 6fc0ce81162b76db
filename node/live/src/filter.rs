//! Subscription filters for live events: devices, streams, kinds, and an optional condition on the event.

use std::collections::BTreeSet;

use actors::expr::{Expr, ExprDialect, ExprParseError};
use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use cluster::api::WatchFilter;

use super::event::LiveEventKind;

/// Maximum combined number of devices, prefixes and streams in one filter.
pub const NAMES_MAX: usize = 256;
/// Maximum cost of the condition, measured in scans of an event. One thread evaluates the events of all devices.
pub const WEIGHT_MAX: usize = 128;
/// Alias of the default stream, whose name is empty.
const DEFAULT_STREAM: &str = "default";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidLiveFilter {
    #[error("devices={given} is neither a device id nor a prefix ending in *: {reason}")]
    Device { given: String, reason: String },
    #[error("kinds={given} is unknown; valid kinds are {}", LiveEventKind::names())]
    Kind { given: String },
    #[error("streams={given} is not a valid stream name")]
    Stream { given: String },
    #[error("more than {NAMES_MAX} devices and streams are named")]
    TooMany,
    #[error("where: {0}")]
    Condition(#[from] ExprParseError),
    #[error("where: the condition is too long for live events; use the devices, kinds and streams parameters instead")]
    TooExpensive,
}

/// An empty criterion matches everything. Markers (failover, gap, missed) are always delivered.
#[derive(Clone, Debug, PartialEq)]
pub struct LiveFilter {
    tenant: TenantId,
    devices: BTreeSet<DeviceId>,
    prefixes: BTreeSet<String>,
    streams: BTreeSet<String>,
    kinds: BTreeSet<LiveEventKind>,
    condition: Option<Expr>,
}

impl LiveFilter {
    /// A filter that matches all events of a tenant.
    pub fn all(tenant: TenantId) -> Self {
        Self {
            tenant,
            devices: BTreeSet::new(),
            prefixes: BTreeSet::new(),
            streams: BTreeSet::new(),
            kinds: BTreeSet::new(),
            condition: None,
        }
    }

    pub fn tenant(&self) -> TenantId {
        self.tenant
    }

    /// Adds the IDs and prefixes of a comma-separated list. An ID that contains commas or ends with an asterisk also
    /// matches literally.
    pub fn add_devices(&mut self, list: &str) -> Result<(), InvalidLiveFilter> {
        for part in list.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let bad = |reason: String| InvalidLiveFilter::Device {
                given: part.to_owned(),
                reason,
            };
            match part.strip_suffix('*') {
                Some("") => drop(self.prefixes.insert(String::new())),
                Some(prefix) => {
                    DeviceId::parse(prefix).map_err(|e| bad(e.to_string()))?;
                    self.prefixes.insert(prefix.to_owned());
                }
                None => drop(
                    self.devices
                        .insert(DeviceId::parse_with_module(part).map_err(|e| bad(e.to_string()))?),
                ),
            }
        }
        if list.contains(',') {
            self.devices.extend(DeviceId::parse(list));
        }
        self.check_name_limit()
    }

    /// Adds the stream names of a comma-separated list. A name may contain commas and spaces, so the entire list is a
    /// name too.
    pub fn add_streams(&mut self, list: &str) -> Result<(), InvalidLiveFilter> {
        for part in list.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            if !actors::wire::topic::is_stream_name(part) {
                return Err(InvalidLiveFilter::Stream { given: part.to_owned() });
            }
            self.streams.insert(part.to_owned());
            if part == DEFAULT_STREAM {
                self.streams.insert(String::new());
            }
        }
        if actors::wire::topic::is_stream_name(list) {
            self.streams.insert(list.to_owned());
        }
        self.check_name_limit()
    }

    pub fn add_kinds(&mut self, list: &str) -> Result<(), InvalidLiveFilter> {
        for part in list.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let kind = LiveEventKind::named(part).ok_or_else(|| InvalidLiveFilter::Kind { given: part.to_owned() })?;
            self.kinds.insert(kind);
        }
        Ok(())
    }

    /// Adds a condition, combined with any existing one by AND.
    pub fn add_condition(&mut self, text: &str) -> Result<(), InvalidLiveFilter> {
        let condition = Expr::parse(text, ExprDialect::Event)?;
        let combined = match self.condition.take() {
            Some(before) => before.and(condition),
            None => condition,
        };
        let fits = combined.weight() <= WEIGHT_MAX;
        self.condition = Some(combined);
        fits.then_some(()).ok_or(InvalidLiveFilter::TooExpensive)
    }

    /// The condition that an event must satisfy in addition to the other criteria.
    pub fn condition(&self) -> Option<&Expr> {
        self.condition.as_ref()
    }

    fn check_name_limit(&self) -> Result<(), InvalidLiveFilter> {
        let names = self.devices.len() + self.prefixes.len() + self.streams.len();
        (names <= NAMES_MAX).then_some(()).ok_or(InvalidLiveFilter::TooMany)
    }

    pub fn matches_device(&self, key: &DeviceKey) -> bool {
        let id = key.device.as_str();
        key.tenant == self.tenant
            && (self.devices.is_empty() && self.prefixes.is_empty()
                || self.devices.contains(&key.device)
                || self.prefixes.iter().any(|prefix| id.starts_with(prefix.as_str())))
    }

    /// `stream` is set for telemetry. A filter that names streams matches only telemetry.
    pub fn matches(&self, kind: LiveEventKind, stream: Option<&str>) -> bool {
        (self.kinds.is_empty() || self.kinds.contains(&kind))
            && (self.streams.is_empty() || stream.is_some_and(|stream| self.streams.contains(stream)))
    }

    /// The shards of the named devices, or `None` if any shard may hold a matching device.
    pub fn shards(&self, shard_of: impl Fn(&DeviceKey) -> ShardId) -> Option<BTreeSet<ShardId>> {
        if self.devices.is_empty() || !self.prefixes.is_empty() {
            return None;
        }
        let key = |device: &DeviceId| DeviceKey::new(self.tenant, device.clone());
        Some(self.devices.iter().map(|device| shard_of(&key(device))).collect())
    }

    pub fn add_to(&self, interest: &mut WatchFilter) {
        if self.devices.is_empty() && self.prefixes.is_empty() {
            interest.add_prefix(self.tenant, String::new());
        }
        for device in &self.devices {
            interest.add_device(DeviceKey::new(self.tenant, device.clone()));
        }
        for prefix in &self.prefixes {
            interest.add_prefix(self.tenant, prefix.clone());
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use actors::id::ShardMap;

    use super::*;

    fn filter(devices: &str, streams: &str, kinds: &str) -> Result<LiveFilter, InvalidLiveFilter> {
        let mut filter = LiveFilter::all(TenantId::DEFAULT);
        filter.add_devices(devices)?;
        filter.add_streams(streams)?;
        filter.add_kinds(kinds)?;
        Ok(filter)
    }

    fn key(id: &str) -> DeviceKey {
        DeviceKey::new(TenantId::DEFAULT, DeviceId::parse(id).unwrap())
    }

    #[test]
    fn devices_match_by_id_or_prefix() {
        let matches = |list: &str, id: &str| filter(list, "", "").unwrap().matches_device(&key(id));
        assert!(matches("", "lamp-1") && matches("*", "lamp-1") && matches("lamp-1", "lamp-1"));
        assert!(
            matches("pump*, lamp-1", "lamp-1") && matches("pump*,lamp-1", "pump") && matches("lamp-1,pump*", "pump-7")
        );
        assert!(!matches("lamp-1", "lamp-12") && !matches("lamp-1", "lamp-") && !matches("pump*", "lamp-1"));
        assert!(matches("a,b", "a,b") && matches("a,b", "b") && matches("a*", "a*"));
        let foreign = DeviceKey::new(TenantId(2), DeviceId::parse("lamp-1").unwrap());
        assert!(!filter("", "", "").unwrap().matches_device(&foreign));
        for bad in ["la mp", "a/b", "a b*", "a,b/c"] {
            assert!(
                matches!(filter(bad, "", ""), Err(InvalidLiveFilter::Device { .. })),
                "{bad}"
            );
        }
    }

    #[test]
    fn kinds_and_streams_narrow_the_filter() {
        let matches =
            |streams: &str, kinds: &str, kind, stream| filter("", streams, kinds).unwrap().matches(kind, stream);
        assert!(matches("", "", LiveEventKind::Twin, None) && matches("", "", LiveEventKind::Telemetry, Some("door")));
        assert!(
            matches("", "twin,telemetry", LiveEventKind::Twin, None)
                && !matches("", "telemetry", LiveEventKind::Twin, None)
        );
        assert!(
            matches("door", "", LiveEventKind::Telemetry, Some("door"))
                && !matches("door", "", LiveEventKind::Telemetry, Some(""))
        );
        assert!(!matches("door", "", LiveEventKind::Twin, None));
        assert!(
            matches("default", "", LiveEventKind::Telemetry, Some(""))
                && matches("default", "", LiveEventKind::Telemetry, Some("default"))
        );
        assert!(matches!(
            filter("", "", "telemetri"),
            Err(InvalidLiveFilter::Kind { .. })
        ));
        for name in ["tele/plug/SENSOR", " Küche, oben/"] {
            assert!(filter("", name, "").unwrap().streams.contains(name), "{name}");
        }
        assert!(matches!(filter("", "a/#", ""), Err(InvalidLiveFilter::Stream { .. })));
    }

    #[test]
    fn conditions_are_parsed_and_limited() {
        let mut filter = LiveFilter::all(TenantId::DEFAULT);
        assert_eq!(filter.add_condition("body.t > 3"), Ok(()));
        assert_eq!(filter.add_condition("kind = 'telemetry'"), Ok(()));
        let joined = filter.condition().map(ToString::to_string);
        assert_eq!(joined.as_deref(), Some("body.t > 3 AND kind = 'telemetry'"));
        assert!(matches!(
            filter.add_condition("body.t >"),
            Err(InvalidLiveFilter::Condition(_))
        ));
        let long = format!("body.name like '{}'", "_".repeat(WEIGHT_MAX));
        assert_eq!(filter.add_condition(&long), Err(InvalidLiveFilter::TooExpensive));
    }

    #[test]
    fn name_count_is_limited() {
        let list = |count: usize| (0..count).map(|n| format!("d{n}")).collect::<Vec<_>>().join(",");
        // The list itself is too long for an id.
        assert!(filter(&list(NAMES_MAX), "", "").is_ok());
        assert_eq!(filter(&list(NAMES_MAX + 1), "", ""), Err(InvalidLiveFilter::TooMany));
    }

    #[test]
    fn shards_are_known_when_every_device_is_named() {
        let shards = |list: &str| {
            filter(list, "", "")
                .unwrap()
                .shards(|key| ShardMap::new(16).shard_of(key))
        };
        assert_eq!(
            shards("lamp-1"),
            Some(BTreeSet::from([ShardMap::new(16).shard_of(&key("lamp-1"))]))
        );
        assert_eq!(shards(""), None);
        assert_eq!(shards("lamp-1,pump*"), None);
    }
}
