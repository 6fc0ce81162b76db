//! Chooses between the two forms of synchronization, and tracks the mirrors whose reported properties wait for an upload.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use actors::device::{DeviceState, TwinSection};
use actors::edge::DeviceExtras;
use actors::id::DeviceId;
use actors::level::Level;
use cluster::requests::edge_children::ScanMirrors;
use cluster::requests::edges::ScopedDevice;
use tokio::time::Instant;

use super::{EdgeUplink, SHARD};
use crate::protocol::{DeviceFetch, EdgeRequest, FetchResult, WholeFetch, WholeFetchResponse};
use crate::{Result, DEADLINE};

/// The pause between attempts for a device that keeps reporting grows in this range.
const REPORT_PAUSE_MIN: Duration = Duration::from_millis(200);
const REPORT_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The mirrors that lack reported properties from upstream, because they have newer reports in the buffer.
#[derive(Default)]
pub(super) struct ReportWaits(BTreeMap<DeviceId, ReportWait>);

struct ReportWait {
    /// The local version of the reported properties, and a position in the state queue after that report.
    version: u64,
    end: u64,
    pause: Duration,
    retry_at: Instant,
}

fn reported_version(state: &DeviceState) -> u64 {
    state.twin.section(TwinSection::Reported).version
}

impl ReportWaits {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The devices to fetch again, given the confirmed position of the state queue.
    pub fn due(&self, confirmed: u64) -> impl Iterator<Item = DeviceId> + '_ {
        let is_due = move |wait: &ReportWait| wait.end <= confirmed && wait.retry_at <= Instant::now();
        self.0
            .iter()
            .filter(move |(_, wait)| is_due(wait))
            .map(|(id, _)| id.clone())
    }

    /// See [`actors::edge::WholeSync::confirmed_report`]. The positions of the state queue were read after `state`.
    pub fn confirmed(&self, id: &DeviceId, state: &DeviceState, (confirmed, end): (u64, u64)) -> Option<u64> {
        let version = reported_version(state);
        let wait = self.0.get(id).filter(|wait| wait.version == version);
        (wait.map_or(end, |wait| wait.end) <= confirmed).then_some(version)
    }

    /// `version` is set if the mirror still waits, and `end` was read after it.
    pub fn update(&mut self, id: &DeviceId, version: Option<u64>, end: u64) {
        let previous = self.0.remove(id);
        let Some(version) = version else { return };
        let pause = previous.map_or(REPORT_PAUSE_MIN, |wait| REPORT_PAUSE_MAX.min(wait.pause * 2));
        let wait = ReportWait {
            version,
            end,
            pause,
            retry_at: Instant::now() + pause,
        };
        self.0.insert(id.clone(), wait);
    }
}

/// The local version of the reported properties, if the mirror lacks those that upstream has sent.
pub(super) fn awaited_report(state: &DeviceState, extras: &DeviceExtras) -> Option<u64> {
    let is_copied = state.mirror_extension()?.reported_revision == Some(extras.reported_revision);
    (!is_copied).then(|| reported_version(state))
}

impl EdgeUplink {
    pub(super) fn can_mirror_children(&self) -> bool {
        self.cluster.level() >= Level::UNATTENDED_EDGES
    }

    /// Whether both sides have the feature level for whole devices. Envelopes need the same one.
    pub(super) fn mirrors_whole_devices(&self) -> bool {
        self.can_mirror_children() && !self.link.is_bare.load(Relaxed)
    }

    /// All devices that the edge has, sorted by id.
    pub(super) async fn mirrors(&self) -> Result<Vec<ScopedDevice>> {
        let (mut devices, mut after) = (Vec::new(), None);
        loop {
            let request = ScanMirrors { shard: SHARD, after };
            let page = self.cluster.rpc().leader(SHARD, request, DEADLINE).await?;
            devices.extend(page.devices);
            after = page.next;
            if after.is_none() {
                devices.sort_by(|a, b| a.entry.device.cmp(&b.entry.device));
                return Ok(devices);
            }
        }
    }

    /// Returns the results for the first devices, and the children to mirror before them.
    pub(super) async fn fetch(
        &self,
        era: u64,
        ids: &[DeviceId],
        states: &[DeviceState],
    ) -> Result<(Vec<(FetchResult, Option<DeviceExtras>)>, Vec<DeviceId>)> {
        let fetches = ids.iter().zip(states).map(|(device, state)| WholeFetch {
            fetch: DeviceFetch {
                device: device.clone(),
                known: state.mirror().map(|mirror| (mirror.created_at, mirror.last_message)),
            },
            reported_revision: state.mirror_extension().and_then(|it| it.reported_revision),
        });
        if !self.mirrors_whole_devices() {
            let request = EdgeRequest::Fetch(fetches.map(|it| it.fetch).collect());
            let results: Vec<FetchResult> = self.request(request).await?;
            return Ok((results.into_iter().map(|result| (result, None)).collect(), Vec::new()));
        }
        let devices = fetches.collect();
        let response: WholeFetchResponse = self.request(EdgeRequest::FetchWhole { era, devices }).await?;
        let results = response
            .results
            .into_iter()
            .map(|(result, extras)| (result, Some(extras)));
        Ok((results.collect(), response.children))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_confirmed_only_when_the_queue_has_passed_it() {
        let (id, mut state) = (DeviceId::parse("pump").unwrap(), DeviceState::default());
        state.twin.section_mut(TwinSection::Reported).version = 3;
        let mut waits = ReportWaits::default();
        assert_eq!(waits.confirmed(&id, &state, (7, 7)), Some(3));
        assert_eq!(waits.confirmed(&id, &state, (6, 7)), None);
        waits.update(&id, Some(3), 7);
        assert_eq!(
            waits.confirmed(&id, &state, (7, 9)),
            Some(3),
            "other devices keep the queue busy"
        );
        state.twin.section_mut(TwinSection::Reported).version = 4;
        assert_eq!(waits.confirmed(&id, &state, (7, 9)), None);
    }
}
