//! Chooses the objects that a restore reads, and chooses others when one is damaged or missing.

use std::collections::BTreeSet;

use actors::id::ShardId;
use node_base::stamp;

use super::{group, Order, RestoreError};
use crate::depot::DepotError;
use crate::layout::BaseName;
use crate::library::{check_object, survey, Plan, Scope, Survey};
use crate::reached;

pub(super) struct RestoreSource {
    order: Order,
    /// Whether a fallback must reach the same restore point, because parts of it are already in use.
    pub is_pinned: bool,
    pub survey: Survey,
    pub plan: Plan,
    /// Objects that were verified, with either result.
    verified: BTreeSet<String>,
    /// Objects that failed verification.
    failed: Vec<DepotError>,
}

impl RestoreSource {
    pub async fn open(order: &Order) -> Result<Self, RestoreError> {
        let mut found = survey(&order.depot, &order.history, Scope::Moment(order.to)).await?;
        let expected = order.to.or(reached::restorable(&found.reached));
        // The objects that lead past a gap may be older than those that an intact backup needs.
        if !found.plan(order.to).is_ok_and(|plan| Some(plan.at) >= expected) {
            found = survey(&order.depot, &order.history, Scope::All).await?;
        }
        Ok(Self {
            order: order.clone(),
            is_pinned: false,
            plan: found.plan(order.to)?,
            survey: found,
            verified: BTreeSet::new(),
            failed: Vec::new(),
        })
    }

    /// Handles the failure of an attempt to restore the plan, or `only` one shard of it: verifies the plan's objects and
    /// replaces it until all of them are intact. Every success excludes an object, so retries end.
    ///
    /// # Errors
    /// `error`, unless it is about one object and the backup can be restored without that object.
    pub async fn fall_back(&mut self, error: RestoreError, only: Option<ShardId>) -> Result<(), RestoreError> {
        let is_lost = matches!(&error, RestoreError::Depot(error) if error.lost_object().is_some());
        if !is_lost || !self.verify_plan(only).await? {
            return Err(error);
        }
        self.survey = survey(&self.order.depot, &self.order.history, Scope::All).await?;
        loop {
            for error in &self.failed {
                self.survey.exclude_damage(&self.order.depot, error.clone()).await?;
            }
            let to = self.is_pinned.then_some(self.plan.at).or(self.order.to);
            match self.survey.plan(to) {
                Ok(plan) => self.plan = plan,
                Err(_) => return Err(self.failed.first().cloned().map_or(error, RestoreError::Depot)),
            }
            if !self.verify_plan(only).await? {
                return Ok(());
            }
        }
    }

    /// Returns whether an object failed.
    async fn verify_plan(&mut self, only: Option<ShardId>) -> Result<bool, DepotError> {
        let mut objects = BTreeSet::new();
        for plan in self
            .plan
            .shards
            .iter()
            .filter(|plan| only.is_none_or(|shard| shard == plan.shard))
        {
            let check = self.order.check.then(|| group::Check::of(&self.survey, plan)).flatten();
            for plan in std::iter::once(plan).chain(check.as_ref().map(|check| &check.from)) {
                objects.insert(plan.base.object.clone());
                objects.extend(plan.logs.iter().cloned());
            }
        }
        objects.retain(|object| !self.verified.contains(object));
        let failed_before = self.failed.len();
        for object in objects {
            match check_object(&self.order.depot, &object).await {
                Ok(()) => {}
                Err(error) if error.lost_object() == Some(object.as_str()) => self.failed.push(error),
                Err(error) => return Err(error),
            }
            self.verified.insert(object);
        }
        Ok(self.failed.len() > failed_before)
    }

    /// How the restore differs from that of an intact backup. Damage that does not affect it is left out.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for error in &self.survey.damaged {
            let object = error.lost_object().unwrap_or_default();
            let replacement = BaseName::parse(object).and_then(|lost| {
                let used = self.plan.shards.iter().find(|plan| plan.shard == lost.shard)?.base.name;
                (used.at < lost.at && lost.at <= self.plan.at).then_some(used)
            });
            if let Some(used) = replacement {
                warnings.push(format!(
                    "{error}; shard {} was restored from the older full backup of {} and the log after it",
                    used.shard,
                    stamp::text(used.at)
                ));
            } else if object.starts_with(&self.order.history.reached_all()) && !self.survey.assumed.is_empty() {
                warnings.push(format!(
                    "{error}; without this progress file the restore cannot confirm that the newest log objects are present"
                ));
            } else if self.failed.iter().any(|failed| failed.lost_object() == Some(object)) {
                warnings.push(format!("{error}; the restore did not use the damaged data"));
            }
        }
        let reported = reached::restorable(&self.survey.reached);
        if let Some(reported) = reported.filter(|reported| self.order.to.is_none() && self.plan.at < *reported) {
            warnings.push(format!(
                "the backup was written until {}, but objects are missing or damaged: changes after {} are not restored",
                stamp::text(reported),
                stamp::text(self.plan.at)
            ));
        }
        warnings
    }
}
