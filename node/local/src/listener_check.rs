//! Verifies that the process listening at a node's address is that node. The address may now belong to another cluster,
//! or to the original of a copied directory, which has the same id and token and would execute the request.
//!
//! The check inspects local processes. If they are not visible (another user or host), the address is trusted.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::Path;

use node_api::client::{ApiClient, NodeEndpoint};
use node_base::lock;
use node_command::failure::{CliError, Exit};

use crate::directory::{ClusterDirectory, NodeEntry};
use crate::process;

/// Creates a client that contacts each of these nodes only while it runs from this directory.
pub fn client<'a>(
    directory: &ClusterDirectory,
    nodes: impl IntoIterator<Item = &'a NodeEntry>,
    token: Option<&str>,
) -> Result<ApiClient, CliError> {
    let base = |node: &NodeEntry| {
        let (node, is_moved) = (node.clone(), directory.previous_location.is_some());
        NodeEndpoint {
            url: format!("http://{}", node.http),
            guard: Some(std::sync::Arc::new(move || mismatch_reason(&node, is_moved))),
        }
    };
    let bases = nodes.into_iter().map(base).collect();
    let client = ApiClient::for_endpoints(bases, token.unwrap_or(&directory.file.token))?;
    Ok(client.or_token(directory.previous_token.clone().filter(|_| token.is_none())))
}

/// Checks that this cluster is the one listening and updates the paths in `cluster.json`. Call this before passing the
/// file to a tool that relies on its paths and addresses.
pub fn verify_cluster(dir: &Path) -> Result<(), CliError> {
    let directory = ClusterDirectory::open(dir)?;
    let refused = |node: &NodeEntry| mismatch_reason(node, directory.previous_location.is_some());
    let reasons: Option<Vec<String>> = directory.file.nodes.iter().map(refused).collect();
    if let Some(reasons) = reasons {
        let path = node_command::shell::quote(directory.path.display());
        return Err(CliError::new(
            Exit::Unavailable,
            format!("no node of the cluster in {path} is running"),
        )
        .because(reasons.join("\n"))
        .advise(format!("start it: holdfast cluster up --dir {path} --detach")));
    }
    if directory.previous_location.is_some() {
        let _lock = ClusterDirectory::lock(dir)?;
        ClusterDirectory::open(dir)?.save()?;
    }
    Ok(())
}

/// Returns the reason why the node's address must not be used, if any.
fn mismatch_reason(node: &NodeEntry, is_moved: bool) -> Option<String> {
    let (id, data) = (node.id, node.data_dir());
    if let Some(running) = process::running(node) {
        let elsewhere = listens(running.pid, node.http, &data) == Some(false);
        return elsewhere.then(|| format!("node {id} (pid {}) is not listening at this address", running.pid));
    }
    let stopped = match lock::is_free(&data) {
        Some(free) => free,
        // The node was never started from this directory.
        None => is_moved && node.config.exists(),
    };
    stopped.then(|| format!("node {id} is not running: no process is using {}", data.display()))
}

/// Whether the process listens at the address. Returns `None` if it cannot be inspected or does not have the lock file
/// of `data` open.
fn listens(pid: u32, address: SocketAddr, data: &Path) -> Option<bool> {
    let lock = data.join(lock::NAME).canonicalize().ok()?;
    let listens = listening(pid, address.port())?.any(|socket| has_open(pid, socket.as_ref()));
    has_open(pid, &lock).then_some(listens)
}

fn has_open(pid: u32, file: &Path) -> bool {
    let mut descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    descriptors.any(|descriptor| fs::read_link(descriptor.path()).is_ok_and(|open| open == file))
}

/// Sockets listening on a port, named as in `/proc/PID/fd`. Reads lazily: Linux lists the listeners first, and then
/// every connection in the network namespace.
fn listening(pid: u32, port: u16) -> Option<impl Iterator<Item = String>> {
    let table = |name: &str| fs::File::open(format!("/proc/{pid}/net/{name}"));
    let tables = std::iter::once(table("tcp").ok()?).chain(table("tcp6"));
    let lines = tables.flat_map(|table| BufReader::new(table).lines().map_while(Result::ok).skip(1));
    Some(lines.filter_map(move |line| socket(&line, port)))
}

/// Parses a line like `0: 0100007F:4965 00000000:0000 0A 00000000:00000000 00:00000000 00000000 0 0 4711 …`.
fn socket(line: &str, port: u16) -> Option<String> {
    const LISTENS: &str = "0A";
    let mut fields = line.split_ascii_whitespace().skip(1);
    let local = fields.next()?.rsplit(':').next()?;
    let is_match = u16::from_str_radix(local, 16) == Ok(port) && fields.nth(1)? == LISTENS;
    is_match.then(|| Some(format!("socket:[{}]", fields.nth(5)?)))?
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::directory::LocalClusterPlan;

    fn design(path: &Path) -> ClusterDirectory {
        let plan = LocalClusterPlan::new(18_830);
        ClusterDirectory::plan_new(path, plan).expect("a plan")
    }

    /// The original cluster or another process may listen at the address of a stopped cluster.
    #[test]
    fn only_the_data_directory_owner_is_contacted() {
        let dir = tempfile::tempdir().expect("temp dir");
        let mut node = design(dir.path()).file.nodes.remove(0);
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        node.http = listener.local_addr().expect("bound");
        assert_eq!(mismatch_reason(&node, false), None, "no evidence against the address");
        fs::create_dir_all(node.data_dir()).expect("made");
        fs::write(&node.config, "").expect("written");
        assert!(mismatch_reason(&node, true).is_some(), "a copy that was never started");
        let lock = lock::acquire(&node.data_dir()).expect("free");
        assert_eq!(mismatch_reason(&node, true), None, "this process is the node");
        let mut elsewhere = node.clone();
        elsewhere.http.set_port(9);
        assert!(
            mismatch_reason(&elsewhere, false).is_some(),
            "the configured port differs from the listening port"
        );
        drop(lock);
        // A process forked by a concurrent test holds a copy of the lock until it calls exec.
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(30);
        while mismatch_reason(&node, false).is_none() {
            assert!(std::time::Instant::now() < deadline, "the node has stopped");
            std::thread::yield_now();
        }
    }

    #[test]
    fn a_listening_socket_is_found_by_its_port() {
        let line =
            |state| format!("0: 0100007F:4965 00000000:0000 {state} 00000000:00000000 00:00000000 00000000 0 0 4711 1");
        assert_eq!(socket(&line("0A"), 0x4965).as_deref(), Some("socket:[4711]"));
        assert_eq!(socket(&line("01"), 0x4965), None);
        assert_eq!(socket(&line("0A"), 80), None);
        assert_eq!(socket("", 80), None);
    }
}
