//! Finds the records in an upload that an erasure selects: those that the edge stored before the erasure was created.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use actors::device::{DeviceState, Refusal};
use actors::edge::RecordBody;
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::ports::CallError;
use actors::time::Timestamp;
use cluster::api::ErasureQuery;
use cluster::{child_ids, ErasureMatcher, CLOCK_OFFSET_MAX_MS};
use serde::Deserialize;

use super::EdgeHub;
use crate::calls::read_state;
use crate::protocol::{ClockError, EdgeError, EdgeReport};
use crate::remote::EdgeCopies;
use crate::{lock, Result};

const RECORDS_PER_PAGE: u32 = 1_000;

/// The erasures of one tenant.
#[derive(Default)]
pub(super) struct ErasureFilter {
    pub version: u64,
    by_device: BTreeMap<DeviceId, Vec<Arc<KnownErasure>>>,
    /// For each way to read an id that was erased as a whole as `GATEWAY.NAME`: the gateways by name.
    gateways: BTreeMap<DeviceId, BTreeSet<DeviceId>>,
}

impl ErasureFilter {
    /// Whether records under this id may be those of a renamed child that was erased.
    pub fn may_be_former_id(&self, id: &DeviceId) -> bool {
        self.gateways.contains_key(id)
    }

    fn add_former_ids(&mut self, id: &DeviceId) {
        let id = id.as_str();
        for (at, _) in id.match_indices('.') {
            if let (Ok(gateway), Ok(name)) = (DeviceId::parse(&id[..at]), DeviceId::parse(&id[at + 1..])) {
                self.gateways.entry(name).or_default().insert(gateway);
            }
        }
    }
}

struct KnownErasure {
    matcher: ErasureMatcher,
    /// `None` if any edge may have had its devices.
    edges: Option<EdgeCopies>,
}

/// Reads [`KnownErasure::edges`] from the progress of an erasure.
fn concerned_edges(progress: &str) -> Option<EdgeCopies> {
    #[derive(Deserialize)]
    struct Progress {
        edges: Option<EdgeCopies>,
    }
    serde_json::from_str::<Progress>(progress).ok()?.edges
}

/// Whose device had the id of a record when it was erased as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ErasedOwner {
    /// It never belonged to the edge, so the record is of a child with the same name.
    Other,
    /// It may have belonged to the edge.
    Sender,
}

/// One filter for each tenant whose edges upload to this node.
pub(super) type ErasureFilters = Mutex<BTreeMap<TenantId, Arc<ErasureFilter>>>;

/// What upstream knows about the times in an upload.
#[derive(Clone, Copy)]
pub(super) struct UploadClock<'a> {
    /// See [`crate::protocol::Offer`].
    pub run: Option<u64>,
    pub offset_ms: i64,
    pub errors: &'a [ClockError],
    /// The edge has no older records.
    pub earliest: Timestamp,
    pub now: Timestamp,
}

impl UploadClock<'_> {
    /// The times at which a record may have been stored; empty if its age is unknown. An earlier process may have had
    /// the same error as the clock has now, one of the reported errors, or none.
    fn possible_times(self, run: u64, at: Timestamp) -> Vec<Timestamp> {
        if self.run == Some(run) {
            return vec![at];
        }
        let range = self.earliest.minus_millis(CLOCK_OFFSET_MAX_MS)..=self.now.plus_millis(CLOCK_OFFSET_MAX_MS);
        let errors = self.errors.iter().filter(|error| (error.from..=error.to).contains(&at));
        let Some(mut offsets) = errors.map(|error| error.offset_ms).collect::<Option<Vec<i64>>>() else {
            return Vec::new();
        };
        offsets.extend([0, self.offset_ms]);
        let times = offsets.into_iter().map(|ms| Timestamp(at.0.saturating_add_signed(ms)));
        times.filter(|time| range.contains(time)).collect()
    }
}

/// The erasures of one device.
pub(super) struct DeviceErasures<'a> {
    device: DeviceId,
    erasures: Vec<Arc<KnownErasure>>,
    /// The device was erased as a whole, and the edge may not have known it until this time.
    erased_until: Option<Timestamp>,
    clock: UploadClock<'a>,
}

impl DeviceErasures<'_> {
    /// `None` unless a record of `edge` can be older than an erasure of the whole device.
    pub fn erased_owner(&self, edge: &DeviceId, run: u64, at: Timestamp) -> Option<ErasedOwner> {
        let times = self.clock.possible_times(run, at);
        let oldest = times.into_iter().min().unwrap_or(self.clock.earliest);
        self.erasures
            .iter()
            .filter(|it| it.matcher.is_whole_device() && Some(oldest) <= it.matcher.cutoff(self.device.as_str()))
            .map(|it| match &it.edges {
                Some(edges) if !edges.may_have_had(edge, &self.device) => ErasedOwner::Other,
                _ => ErasedOwner::Sender,
            })
            .max()
    }

    /// A record of unknown age is erased if it can be older than the erasure.
    pub fn selects(&self, run: u64, at: Timestamp, body: &RecordBody) -> bool {
        let (device, times) = (self.device.as_str(), self.clock.possible_times(run, at));
        self.erasures.iter().map(|it| &it.matcher).any(|matcher| {
            let from = matcher.targets.messages.as_ref().and_then(|selection| selection.from);
            let assumed = [self.clock.earliest.max(from.unwrap_or_default())];
            let times = if times.is_empty() { &assumed[..] } else { &times };
            times.iter().any(|time| match body {
                _ if matcher.is_whole_device() => Some(*time) <= matcher.cutoff(device).max(self.erased_until),
                RecordBody::Telemetry(message) => matcher.matches(device, *time, message, None),
                RecordBody::State(_) => false,
            })
        })
    }
}

impl EdgeHub {
    pub(super) async fn erasure_filter(&self, tenant: TenantId) -> Result<Arc<ErasureFilter>> {
        let version = self.cluster.erasure_version(tenant).await?;
        let cached = lock(&self.erasure_filters).get(&tenant).cloned();
        if let Some(filter) = cached.filter(|filter| filter.version == version) {
            return Ok(filter);
        }
        let mut filter = ErasureFilter {
            version,
            ..ErasureFilter::default()
        };
        let mut next = Some(u64::MAX);
        while let Some(id_max) = next {
            let query = ErasureQuery {
                tenant,
                id_max,
                only_unfinished: false,
                limit: RECORDS_PER_PAGE,
            };
            let page = self.cluster.read_erasures(query).await?;
            next = page.last().and_then(|last| last.id.checked_sub(1));
            for record in page {
                let matcher = ErasureMatcher::new(record.targets()).map_err(EdgeError::Unavailable)?;
                let edges = concerned_edges(&record.progress);
                let erasure = Arc::new(KnownErasure { matcher, edges });
                for device in erasure.matcher.targets.devices.keys() {
                    if erasure.matcher.is_whole_device() {
                        filter.add_former_ids(device);
                    }
                    filter
                        .by_device
                        .entry(device.clone())
                        .or_default()
                        .push(erasure.clone());
                }
            }
        }
        let filter = Arc::new(filter);
        lock(&self.erasure_filters).insert(tenant, filter.clone());
        Ok(filter)
    }

    /// Whether the edge must offer its parked records, so that they are checked.
    pub(super) async fn has_new_erasure(&self, edge: &DeviceKey, report: &EdgeReport) -> bool {
        if report.parked.records == 0 {
            return false;
        }
        let version = self.cluster.erasure_version(edge.tenant).await;
        version.is_ok_and(|version| report.erasures != Some(version))
    }

    /// The erasures of the children that `edge` may have registered as `name`. They have removed the aliases.
    pub(super) async fn renamed_erasures<'a>(
        &self,
        filter: &ErasureFilter,
        (edge, name): (&DeviceKey, &DeviceId),
        clock: UploadClock<'a>,
    ) -> Result<Vec<DeviceErasures<'a>>> {
        let (mut found, key) = (Vec::new(), DeviceKey::new(edge.tenant, name.clone()));
        let state = self.read_unless_quarantined(&key).await?;
        // A restored cluster may lack the assignment of the device that has the name.
        if self.is_paused() || state.is_none_or(|it| it.is_in_scope(name, &edge.device)) {
            return Ok(found);
        }
        for gateway in filter.gateways.get(name).cloned().unwrap_or_default() {
            let key = DeviceKey::new(edge.tenant, gateway.clone());
            let Some(state) = self.read_unless_quarantined(&key).await? else {
                continue;
            };
            let may_have_registered = if state.registration.is_some() {
                state.is_in_scope(&gateway, &edge.device) && self.registers_children(&key, &state)
            } else {
                filter.by_device.contains_key(&gateway)
            };
            if let Some(id) = child_ids::replacement_for(&gateway, name).filter(|_| may_have_registered) {
                found.extend(filter.by_device.get(&id).cloned().map(|erasures| DeviceErasures {
                    device: id,
                    erasures,
                    erased_until: None,
                    clock,
                }));
            }
        }
        Ok(found)
    }

    async fn read_unless_quarantined(&self, key: &DeviceKey) -> Result<Option<DeviceState>> {
        match read_state(&self.cluster, key).await {
            Err(CallError::Refused(Refusal::Quarantined)) => Ok(None),
            read => Ok(Some(read?)),
        }
    }

    /// `None` if the device has no erasures.
    pub(super) async fn device_erasures<'a>(
        &self,
        filter: &ErasureFilter,
        key: &DeviceKey,
        clock: UploadClock<'a>,
    ) -> Result<Option<DeviceErasures<'a>>> {
        let ids = [Some(key.device.clone()), key.parent().map(|parent| parent.device)];
        let lists = ids.iter().flatten().filter_map(|id| filter.by_device.get(id));
        let erasures: Vec<_> = lists.flatten().cloned().collect();
        let is_unknown_to_edge =
            |it: &ErasureMatcher| it.is_whole_device() && it.cutoff(key.device.as_str()) >= Some(clock.earliest);
        let mut erased_until = None;
        // A restored cluster may lack a registration that followed the erasure.
        if erasures.iter().any(|it| is_unknown_to_edge(&it.matcher)) && !self.is_paused() {
            erased_until = match read_state(&self.cluster, key).await?.registration {
                // A child that a profile has registered has sent its first messages before upstream knew it.
                Some(it) if it.automatic && it.gateway.is_some() => None,
                Some(it) => Some(it.created_at.minus_millis(1)),
                None => Some(Timestamp(u64::MAX)),
            };
        }
        Ok((!erasures.is_empty()).then(|| DeviceErasures {
            device: key.device.clone(),
            erasures,
            erased_until,
            clock,
        }))
    }
}

#[cfg(test)]
mod tests {
    use actors::device::TelemetryMessage;
    use cluster::api::{ErasureSelection, ErasureSubject};

    use super::*;

    const DAY_MS: u64 = 86_400_000;

    #[test]
    fn an_erased_id_belongs_only_to_the_edges_that_may_have_had_it() {
        use ErasedOwner::{Other, Sender};
        let id = |text| DeviceId::parse(text).unwrap();
        for (edges, expected) in [
            ("null", Sender),
            (r#"{"pending":{"a":["lamp"]}}"#, Sender),
            (r#"{"erased":{"a":["lamp"]}}"#, Sender),
            (r#"{"deleted":["lamp"],"unreachable":["a","b"]}"#, Sender),
            ("{}", Other),
            (r#"{"pending":{"a":["pump"],"b":["lamp"]}}"#, Other),
            (r#"{"erased":{"a":["pump"],"b":["lamp"]}}"#, Other),
            (r#"{"deleted":["pump"],"unreachable":["a","b"]}"#, Other),
        ] {
            let subject = ErasureSubject {
                device: DeviceKey::new(TenantId::DEFAULT, id("lamp")),
                until: Timestamp(20),
                messages: None,
            };
            let erasure = KnownErasure {
                matcher: ErasureMatcher::new(subject).unwrap(),
                edges: concerned_edges(&format!(r#"{{"edges":{edges}}}"#)),
            };
            let erasures = DeviceErasures {
                device: id("lamp"),
                erasures: vec![Arc::new(erasure)],
                erased_until: None,
                clock: UploadClock {
                    run: Some(1),
                    offset_ms: 0,
                    errors: &[],
                    earliest: Timestamp(0),
                    now: Timestamp(30),
                },
            };
            let owner = erasures.erased_owner(&id("a"), 1, Timestamp(10));
            assert_eq!(owner, Some(expected), "{edges}");
        }
    }

    #[test]
    fn an_erasure_selects_older_records_whatever_the_clock_of_the_edge() {
        let (day, device) = (|day: u64| Timestamp(day * DAY_MS), DeviceId::parse("truck").unwrap());
        let subject = ErasureSubject {
            device: DeviceKey::new(TenantId::DEFAULT, device.clone()),
            until: day(102),
            messages: Some(ErasureSelection::default()),
        };
        let matcher = ErasureMatcher::new(subject).unwrap();
        let known = vec![Arc::new(KnownErasure { matcher, edges: None })];
        // The outage lasts from day 100 to day 104, and the edge's current run is 2.
        for (case, run, stamped, offset_days, expected) in [
            ("before", 2, 101, 0, true),
            ("after", 2, 103, 0, false),
            ("after, and restarted since", 1, 103, 0, false),
            ("before, 9 days ahead", 1, 110, -9, true),
            ("after, 9 days ahead", 1, 112, -9, false),
            ("before, 2 days ahead", 1, 103, -2, true),
            ("before, 9 days behind", 1, 92, 9, true),
            ("after, 9 days behind", 1, 94, 9, false),
            ("ahead, and corrected since", 1, 110, 0, true),
            ("not set", 1, 0, 0, true),
            ("before, 2 days ahead, and corrected since", 3, 103, 0, true),
            ("after, 1 day ahead, and corrected since", 4, 104, 0, false),
            ("ahead by an unknown amount", 5, 103, 0, true),
            ("after that error had ended", 5, 104, 0, false),
        ] {
            let error = |to, days: Option<i64>| ClockError {
                from: day(0),
                to: day(to),
                offset_ms: days.map(|days| days * DAY_MS.cast_signed()),
            };
            let errors = match run {
                3 => vec![error(104, Some(-2))],
                4 => vec![error(104, Some(-1))],
                5 => vec![error(103, None)],
                _ => Vec::new(),
            };
            let erasures = DeviceErasures {
                device: device.clone(),
                erasures: known.clone(),
                erased_until: None,
                clock: UploadClock {
                    run: Some(2),
                    offset_ms: offset_days * DAY_MS.cast_signed(),
                    errors: &errors,
                    earliest: day(100),
                    now: day(104),
                },
            };
            let body = RecordBody::Telemetry(TelemetryMessage::default());
            assert_eq!(erasures.selects(run, day(stamped), &body), expected, "{case}");
        }
    }
}
