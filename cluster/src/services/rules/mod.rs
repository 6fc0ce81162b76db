//! The rule service: alarm queries and background tasks. On every node, [`reloader`] updates devices that would not
//! otherwise notice a changed rule. On the catalog leader, [`groups`] evaluates rules over groups of devices.
//! Per-device evaluation happens in `actors`.

mod client;
mod groups;
mod reloader;
mod skip_metrics;
mod window_queue;

use crate::handle::Cluster;

pub(super) fn start(cluster: &Cluster) {
    cluster.start_service("the rule reloader", |cluster| {
        reloader::RuleReloader::new(cluster).run()
    });
    cluster.start_service("the group rule evaluator", groups::run);
    cluster.start_service("the rule metrics exporter", skip_metrics::run);
}
