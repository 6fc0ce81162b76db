//! Decisions on the edge for the parts of a mirror that change on both sides: the reported properties with the model,
//! the alarms and the list of rejected messages.

use crate::device::decide::working_state::WorkingState;
use crate::device::decide::DecisionContext;
use crate::device::{announced_model, AssignmentChange, Event, Refusal, TwinSection};
use crate::edge::{AlarmSummary, DeviceSync, EdgeEvent, MirrorExtension, StateRecord, WholeSync};

impl DecisionContext<'_> {
    /// Buffers the rejections that upstream does not have yet.
    pub(super) fn report_rejections(&self) -> Vec<Event> {
        let count = self.state.unsent_rejections();
        let (Some(edge), Some(log), 1..) = (&self.policy.local_edge, &self.state.rejections, count) else {
            return Vec::new();
        };
        let known = log
            .recent
            .len()
            .saturating_sub(usize::try_from(count).unwrap_or(usize::MAX));
        let messages = log.recent.iter().skip(known).cloned().collect();
        let sent = self.change_mirror_extension(|it| it.sent_rejections = log.total);
        [edge.buffer(StateRecord::Rejections { count, messages })]
            .into_iter()
            .chain(sent)
            .collect()
    }

    fn report_alarms(&self) -> Option<Event> {
        let (edge, summary) = (
            self.policy.local_edge.as_ref()?,
            AlarmSummary::of(self.state, self.now)?,
        );
        Some(edge.buffer(StateRecord::AlarmSummary(summary)))
    }

    pub(super) fn report_open_alarms(&self) -> Option<Event> {
        self.state.mirror_extension()?;
        AlarmSummary::of(self.state, self.now).filter(AlarmSummary::has_open_alarm)?;
        self.report_alarms()
    }

    /// Precedes the removal of the mirror, after which nothing is buffered.
    pub(super) fn report_removed_alarms(&self) -> Option<Event> {
        self.report_open_alarms()?;
        Some(self.policy.local_edge.as_ref()?.buffer(StateRecord::AlarmsRemoved))
    }

    /// The event that follows the clearing of the list.
    pub(in crate::device::decide) fn forget_sent_rejections(&self) -> Option<Event> {
        self.change_mirror_extension(|it| it.sent_rejections = 0)
    }

    pub(super) fn change_mirror_extension(&self, change: impl FnOnce(&mut MirrorExtension)) -> Option<Event> {
        let old = *self.state.mirror_extension()?;
        let mut new = old;
        change(&mut new);
        (new != old).then(|| EdgeEvent::MirrorExtended(new).into())
    }
}

impl WorkingState<'_> {
    pub(super) fn sync_whole(&mut self, whole: &WholeSync) -> Result<(), Refusal> {
        let WholeSync { sync, extras, .. } = whole;
        let known = self.state.mirror_extension().copied();
        let mut extension = known.unwrap_or_default();
        let has_news = extension.reported_revision != Some(extras.reported_revision);
        // Otherwise the snapshot may lack reports that are still in the buffer. A new era buffers them all again.
        let is_current = self.state.mirror().is_none_or(|mirror| {
            let version = self.state.twin.section(TwinSection::Reported).version;
            mirror.era == sync.era && whole.confirmed_report == Some(version)
        });
        let is_new_era = self.state.mirror().is_some_and(|mirror| mirror.era != sync.era);
        let mut sync = sync.clone();
        // Revision 0 is only news to a mirror from before the feature level, which need not wait for it.
        if has_news && !is_current && extras.reported_revision > 0 {
            sync.snapshot.digest = 0;
        }
        // The uplink lists them only in memory, so it must fetch the device again after a restart.
        if !extras.lost_alarms(&self.state).is_empty() {
            sync.snapshot.digest = 0;
        }
        extension.used_certificate = extension
            .used_certificate
            .filter(|used| self.remove_ended_credentials(&mut sync.snapshot, used));
        self.sync(&sync, extras.gateway.as_ref())?;
        let assignment = AssignmentChange::replace_with(extras.assignment.as_deref());
        self.run_decision(|it| it.change_assignment(&assignment))?;
        if has_news && is_current {
            self.copy_section(TwinSection::Reported, &sync.snapshot);
        } else if has_news {
            self.copy_announced_model(&sync)?;
        }
        if is_current || extras.reported_revision == 0 {
            extension.reported_revision = Some(extras.reported_revision);
        }
        self.run_decision(|it| it.assign_model(extras.assigned_model.as_deref()))?;
        if is_new_era || known.is_none_or(|it| it.is_repaired) {
            self.run_decision(|it| Ok(Vec::from_iter(it.report_alarms())))?;
            extension.is_repaired = false;
        } else if self.current().enabled().is_ok() {
            // The device may have left the edge and returned since the last snapshot.
            self.run_decision(|it| Ok(Vec::from_iter(it.report_open_alarms())))?;
        }
        if known != Some(extension) {
            self.push(EdgeEvent::MirrorExtended(extension).into());
        }
        self.run_decision(|it| Ok(it.report_rejections()))
    }

    /// Rules need the model at once. One that the device has announced to the edge stays.
    fn copy_announced_model(&mut self, sync: &DeviceSync) -> Result<(), Refusal> {
        let theirs = &sync.snapshot.sections[TwinSection::Reported as usize].1;
        let own = self.state.twin.section(TwinSection::Reported).json.as_deref();
        match announced_model(theirs).filter(|_| own.and_then(announced_model).is_none()) {
            Some(model) => self.run_decision(|it| Ok(Vec::from_iter(it.record_model(&model)))),
            None => Ok(()),
        }
    }
}
