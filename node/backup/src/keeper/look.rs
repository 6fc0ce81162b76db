//! Looks at what the depot holds of all nodes: how old the backup is, and whether somebody wants new bases.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::desk::Desk;
use crate::depot::DepotError;
use crate::layout::History;
use crate::{reached, wanted};

/// Parts of an interval after which nodes have probably written, in percent.
const LOOKS: [u64; 2] = [15, 40];
const DEADLINE: Duration = Duration::from_secs(10);

pub async fn run(desk: &Desk) {
    loop {
        sleep(to_next(desk)).await;
        let Some(history) = desk.history() else { continue };
        match timeout(DEADLINE, look(desk, &history)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => desk.failed(&error),
            Err(_) => desk.failed(&DepotError::Unreachable("it takes too long to answer".into())),
        }
    }
}

pub fn to_next(desk: &Desk) -> Duration {
    let interval = u64::try_from(desk.settings.interval.as_millis())
        .unwrap_or(u64::MAX)
        .max(1);
    let phase = desk.groups.now().0 % interval;
    let looks = LOOKS.iter().map(|part| (interval.saturating_mul(*part) / 100).max(1));
    let next = looks.clone().find(|look| *look > phase);
    let next = next.or_else(|| looks.min().map(|first| first + interval));
    Duration::from_millis(next.unwrap_or(interval).saturating_sub(phase).max(1))
}

async fn look(desk: &Desk, history: &History) -> Result<(), DepotError> {
    let known = reached::read_of(&desk.depot, history, &desk.groups.nodes()).await?;
    let wanted = wanted::read(&desk.depot, history).await?;
    let mut inner = desk.lock();
    inner.known = known;
    inner.looked = Some(desk.groups.now());
    inner.first_looked = inner.first_looked.or(inner.looked);
    inner.wanted = wanted;
    Ok(())
}
