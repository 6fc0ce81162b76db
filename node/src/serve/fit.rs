//! Tells the cluster part what only the process can see of itself: its descriptors, its connections, its certificates.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use cluster::fitness::{Fitness, Reason};
use cluster::Cluster;
use node_base::control::Control;
use node_base::facts;
use node_base::observe::metrics::names;
use node_base::observe::process;
use node_base::tls::Facts;
use node_mqtt::Gateway;

use super::files;
use super::tls::SOON_DAYS;

const LOOK: Duration = Duration::from_secs(1);

/// How often the files of the data directory are counted.
const COUNT: Duration = Duration::from_secs(15);

/// Looks for as long as the node runs.
pub fn watch(control: &Arc<Control>, cluster: &Cluster, gateway: &Arc<Gateway>) {
    let certificates = Arc::new(Mutex::new((None, None)));
    let wanted = Arc::new(AtomicUsize::new(0));
    let (shown, now_wanted) = (certificates.clone(), wanted.clone());
    control.on_reload(move |config| {
        let listeners = config.tls.identity.as_ref().map(|identity| identity.facts.clone());
        let peers = config.tls.peers.as_ref().map(|peers| peers.facts.clone());
        *shown.lock().unwrap_or_else(PoisonError::into_inner) = (listeners, peers);
        now_wanted.store(config.limits.connections_max, Ordering::Relaxed);
    });
    let data_dir = control.start().node.data_dir.clone();
    actix_rt::spawn(async move {
        loop {
            let dir = data_dir.clone();
            let counted = actix_rt::task::spawn_blocking(move || facts::stored(&dir)).await;
            for (store, bytes) in counted.into_iter().flatten() {
                metrics::gauge!(names::STORED_BYTES, "store" => store).set(bytes as f64);
            }
            tokio::time::sleep(COUNT).await;
        }
    });
    let (fitness, gateway) = (cluster.fitness(), gateway.clone());
    actix_rt::spawn(async move {
        loop {
            let (listeners, peers) = certificates.lock().unwrap_or_else(PoisonError::into_inner).clone();
            note_certificate(&fitness, Reason::Certificate, listeners.as_ref());
            note_certificate(&fitness, Reason::PeerCertificate, peers.as_ref());
            Room::of(&gateway, wanted.load(Ordering::Relaxed)).note(&fitness);
            cluster::grid::sleep(LOOK).await;
        }
    });
}

fn note_certificate(fitness: &Fitness, reason: Reason, facts: Option<&Facts>) {
    let found = facts.and_then(|facts| {
        let days = facts.days_left(SystemTime::now());
        let ends = match days <= 0.0 {
            true => "has ended",
            false => "ends",
        };
        (days <= SOON_DAYS).then(|| format!("that of {} {ends} at {}", facts.subject, facts.not_after_text()))
    });
    fitness.note(reason, found);
}

/// What is taken of what there is.
struct Room {
    connections: usize,
    connections_max: usize,
    /// The configuration allows more, and there are no descriptors for them.
    lacks_files: bool,
    open: u64,
    allowed: u64,
}

impl Room {
    fn of(gateway: &Gateway, wanted: usize) -> Self {
        Self {
            connections: gateway.connections(),
            connections_max: gateway.connections_max(),
            lacks_files: gateway.connections_max() < wanted,
            open: process::open_files(),
            allowed: files::allowed(),
        }
    }

    /// What is noted stays until there is clearly room again: connections come and go.
    fn note(&self, fitness: &Fitness) {
        let is_full = |reason| match fitness.has(reason) {
            true => self.connections > self.connections_max / 8 * 7,
            false => self.connections >= self.connections_max,
        };
        let nearly_out = self.allowed.saturating_sub(self.open) < self.allowed / 32;
        let files = nearly_out || (self.lacks_files && is_full(Reason::Files));
        let (open, allowed) = (self.open, self.allowed);
        let most = self.connections_max;
        fitness.note(
            Reason::Files,
            files.then(|| format!("{open} of {allowed} are open, which carry {most} connections; raise `ulimit -n`")),
        );
        let connections = !self.lacks_files && is_full(Reason::Connections);
        fitness.note(
            Reason::Connections,
            connections.then(|| format!("limits.connections_max is {most}")),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noted(fitness: &Fitness, connections: usize, lacks_files: bool, open: u64) -> Vec<String> {
        let room = Room {
            connections,
            connections_max: 80,
            lacks_files,
            open,
            allowed: 256,
        };
        room.note(fitness);
        fitness.now().into_iter().map(|unfit| unfit.reason).collect()
    }

    #[test]
    fn a_full_node_says_so_until_there_is_clearly_room() {
        let fitness = Fitness::default();
        assert!(noted(&fitness, 79, true, 130).is_empty());
        assert_eq!(noted(&fitness, 80, true, 130), ["files"]);
        assert_eq!(
            noted(&fitness, 75, true, 130),
            ["files"],
            "it would be full again at once"
        );
        assert!(noted(&fitness, 70, true, 130).is_empty());
        assert_eq!(noted(&fitness, 80, false, 130), ["connections"]);
        assert_eq!(noted(&fitness, 3, false, 250), ["files"], "whoever took them");
    }
}
