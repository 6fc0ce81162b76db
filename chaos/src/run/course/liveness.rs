//! The phase of liveness: everything has to serve again within the bound, presence included.

use std::time::{Duration, Instant};

use super::super::after;
use super::{By, Cause, Course, LEAVING};
use crate::check::Presence;
use crate::drill::View;

/// A cluster serves again at this share of the acknowledgements of its steady phase.
const SERVES: f64 = 0.7;

impl Course<'_> {
    /// Until everything serves again, or the bound is over.
    pub(super) fn liveness(&mut self) -> Result<(), Cause> {
        let began = Instant::now();
        let bound = self.drill.phases.settle.0;
        loop {
            self.tick()?;
            let why = self.not_serving();
            let is_late = began.elapsed() >= bound;
            match why {
                None => {
                    self.times.liveness_us = Some(began.elapsed().as_micros() as u64);
                    self.screen.say(&format!(
                        "everything serves again, {:.1} s after the heal",
                        began.elapsed().as_secs_f64()
                    ));
                    break;
                }
                Some((node, why)) if is_late => {
                    self.foreign(node, &why);
                    self.screen.say(&format!("not within {bound:?}: {why}"));
                    self.unserved = Some(why);
                    break;
                }
                Some(_) => {}
            }
        }
        self.await_required_devices(began, bound)?;
        // The last seconds are what the hypothesis "after" is held against.
        self.residue(began, bound)?;
        self.presence = self.presence_now(began, bound)?;
        Ok(())
    }

    /// A node that no fault of this drill has touched, and whose state is not the product's doing, or
    /// need not be.
    fn foreign(&mut self, node: Option<u64>, why: &str) {
        let touched = |node: u64| {
            let mut real = self.records.iter().filter(|record| record.outcome != "skipped");
            real.any(|record| record.nodes.is_empty() || record.nodes.contains(&node))
        };
        let Some(node) = node.filter(|node| !touched(*node)) else {
            return;
        };
        let (by, more) = match (why.ends_with("draining"), &self.environment.site.dir) {
            (true, _) => (By::SomebodyElse, "and not by this drill"),
            (false, None) => (
                By::Unknown,
                "no fault was on it, and by its address alone nobody can tell why",
            ),
            (false, Some(_)) => return,
        };
        self.causes.push(Cause {
            by,
            what: format!("{why}, {more}"),
            at_us: self.now(),
            node: Some(node),
        });
    }

    /// What does not serve as it should, and at which node that lies, if at one.
    fn not_serving(&self) -> Option<(Option<u64>, String)> {
        for node in self.environment.site.current() {
            let Ok(view) = self.http.get::<View>(&node.http, "/api/v1/cluster") else {
                return Some((Some(node.id), format!("node {} does not answer", node.id)));
            };
            let own = view.nodes.iter().find(|seen| seen.id == node.id);
            if let Some(own) = own.filter(|own| own.state != "up") {
                return Some((Some(own.id), format!("node {} is {}", own.id, own.state)));
            }
            if let Some(shard) = view
                .shards
                .iter()
                .find(|shard| shard.leader.is_none() || shard.fault.is_some())
            {
                let why = shard.fault.clone().unwrap_or_else(|| "it has no leader".into());
                return Some((None, format!("shard {}, as node {} sees it: {why}", shard.id, node.id)));
            }
        }
        let since = self.now().saturating_sub(2_000_000);
        let (rate, p99_us) = (self.stage.rate_since(since), self.stage.p99_since(since));
        if rate < self.steady_rate * SERVES {
            let before = self.steady_rate;
            let why = format!("{rate:.0} acknowledgements a second, before the faults there were {before:.0}");
            return Some((None, why));
        }
        // What devices have kept meanwhile has to be worked off, too.
        (p99_us > crate::check::SERVED_US).then(|| (None, format!("messages are {:.1} s late", p99_us as f64 / 1e6)))
    }

    /// Presence as devices and cluster see it, once they agree or the bound is over.
    fn presence_now(&mut self, began: Instant, bound: Duration) -> Result<Option<Presence>, Cause> {
        let misbehaves = |kind: &str| matches!(kind, "load.poison" | "load.duplicate_ids" | "load.firmware_wave");
        if self.plan.iter().any(|planned| misbehaves(planned.kind)) {
            self.notes
                .push("presence is not judged: devices that misbehave come and go".into());
            return Ok(None);
        }
        loop {
            self.tick()?;
            let connected = self.stage.figures().1;
            let listed = after::connected(&self.http, &self.environment.site.current(), &self.options.prefix);
            let still = self.stage.figures().1 == connected;
            if let (Some(listed), true) = (listed, still) {
                if listed == connected || began.elapsed() > bound + LEAVING {
                    return Ok(Some(Presence {
                        connected,
                        listed,
                        listed_after_leaving: None,
                    }));
                }
            }
            if began.elapsed() > bound + LEAVING * 2 {
                return Ok(None);
            }
        }
    }
}
