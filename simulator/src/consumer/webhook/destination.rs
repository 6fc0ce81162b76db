//! Adds a temporary webhook destination to the configuration files of a local cluster, and removes it again.

use std::fs;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::{fchown, MetadataExt, OpenOptionsExt};
use std::path::Path;

use actor_types::wire::cluster::{self, LocalClusterFile};

use crate::consumer::context::{ConsumerContext, SETUP_TIMEOUT};
use crate::drive::endpoints::relative_to_scenario;
use crate::run::api;

/// Points the consumer's destination to `address`, or removes it, and reloads the nodes.
pub async fn configure(context: &ConsumerContext, address: Option<SocketAddr>) -> io::Result<()> {
    let Some(cluster) = &context.scenario().target.cluster else {
        return Err(io::Error::other(
            "set `destination` and `listen`; only a local cluster (--dir) is configured automatically",
        ));
    };
    let mut path = relative_to_scenario(&context.plan.loaded.path, cluster);
    if path.is_dir() {
        path.push(cluster::FILE);
    }
    let cluster: LocalClusterFile = serde_json::from_slice(&fs::read(&path)?)?;
    let header = format!("\n[destinations.{}]\n", context.resource);
    let tenant = context.tenant().unwrap_or("default");
    let table = address.map(|address| format!("{header}url = \"http://{address}/\"\ntenants = [\"{tenant}\"]\n"));
    for node in &cluster.nodes {
        let edited = replace_table(&node.config, &header, table.as_deref().unwrap_or_default());
        edited.map_err(|error| io::Error::other(format!("failed to edit {}: {error}", node.config.display())))?;
    }
    let (_, token) = context.login()?;
    for node in api::nodes(&context.endpoints, SETUP_TIMEOUT).map_err(io::Error::other)? {
        let request = node.client.post(format!("{}/api/v1/node/reload", node.base));
        match request
            .bearer_auth(&token)
            .send()
            .await
            .and_then(reqwest::Response::error_for_status)
        {
            // A node that is down reads the file when it starts.
            Err(error) if !error.is_connect() => return Err(io::Error::other(error)),
            _ => {}
        }
    }
    Ok(())
}

/// Atomically removes the table that starts with `header` and appends `table`. The file's owner and mode are kept.
fn replace_table(path: &Path, header: &str, table: &str) -> io::Result<()> {
    let path = path.canonicalize()?;
    // Other consumers and runs may edit the same file.
    let lock = fs::File::options()
        .create(true)
        .append(true)
        .open(path.with_extension("lock"))?;
    lock.lock()?;
    let (mut text, metadata) = (fs::read_to_string(&path)?, fs::metadata(&path)?);
    if let Some((before, rest)) = text.split_once(header) {
        text = format!("{before}{}", rest.splitn(3, '\n').nth(2).unwrap_or_default());
    }
    let next = path.with_extension("sim");
    let mut file = fs::File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(metadata.mode())
        .open(&next)?;
    fchown(&file, Some(metadata.uid()), Some(metadata.gid()))?;
    file.write_all((text + table).as_bytes())?;
    file.sync_all()?;
    fs::rename(next, path)
}
