//! Collects the diagnostics of a running node for the support bundle.

use node_base::diagnostics::{disk, format_rfc3339, machine, open_files_max};
use node_base::observe::process;
use node_base::version;
use node_config::control::Control;
use serde_json::{json, Map, Value};

/// Collects all diagnostics. Blocks on the file system and RocksDB.
pub fn gather(control: &Control) -> Value {
    let config = control.start();
    let stats = process::read();
    let data_dir = &config.node.data_dir;
    let (log, state) = match control.cluster.get().map(cluster::Cluster::store_properties) {
        Some([log, state]) => (object(log), object(state)),
        None => (Value::Null, Value::Null),
    };
    json!({
        "id": control.cluster.get().map(|cluster| cluster.gateway().node).or(config.node.id),
        "zone": config.node.zone,
        "cluster_id": config.cluster.id,
        "version": version::VERSION,
        "commit": version::commit(),
        "pid": std::process::id(),
        "started_at": format_rfc3339(control.started),
        "uptime_secs": control.since.elapsed().as_secs(),
        "config_file": config.file,
        "process": {
            "resident_bytes": stats.resident_bytes,
            "cpu_seconds": stats.cpu_seconds,
            "open_fds": stats.open_fds,
            "open_fds_max": open_files_max(),
            "threads": stats.threads,
        },
        "machine": machine(),
        "disk": disk(data_dir),
        "storage": { "log": log, "state": state },
    })
}

fn object(properties: Vec<(&'static str, String)>) -> Value {
    let number = |text: String| text.parse::<u64>().map_or(Value::String(text), Value::from);
    let members = properties
        .into_iter()
        .map(|(name, text)| (name.to_owned(), number(text)));
    Value::Object(members.collect::<Map<_, _>>())
}
