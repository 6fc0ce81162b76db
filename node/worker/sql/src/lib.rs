//! Runs one tenant's read-only SQL queries with DataFusion, one at a time (`docs/internals/adr/0094`).

mod catalog;
mod engine;
mod errors;
mod functions;
mod node;
mod output;
mod parameters;
mod query;
mod semantics;
mod statement;
mod tables;
mod time;
mod wide_rows;
mod wire;

use std::io;
use std::os::unix::net::UnixStream;
use std::panic::AssertUnwindSafe;

use futures::FutureExt as _;
use worker_protocol::frame;
use worker_protocol::sql::{SqlErrorKind, SqlWorkerMessage};

use engine::QueryEngine;

const THREADS_MAX: u64 = 16;
/// Each thread needs buffers that the memory pool does not count.
const MEMORY_BYTES_PER_THREAD: u64 = 128 << 20;
const STACK_BYTES: usize = 4 << 20;

/// Serves the node until it closes the socket.
///
/// # Errors
/// Fails if the engine cannot start. The errors of queries are sent to the node.
pub fn run(mut socket: UnixStream, memory_bytes: u64) -> io::Result<()> {
    let settings = frame::read(&mut socket)?;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = cores.min((memory_bytes / MEMORY_BYTES_PER_THREAD).clamp(1, THREADS_MAX) as usize);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .max_blocking_threads(threads)
        .thread_stack_size(STACK_BYTES)
        .enable_time()
        .build()?;
    let engine = QueryEngine::new(settings, memory_bytes as usize, threads).map_err(io::Error::other)?;
    for (node, query) in node::receive_queries(socket)? {
        let result = runtime.block_on(AssertUnwindSafe(query::run(&engine, &node, query)).catch_unwind());
        let panicked = |_| Err(SqlErrorKind::Internal.error("the query engine failed; the node's log has the details"));
        node.send(SqlWorkerMessage::Done(result.unwrap_or_else(panicked)))?;
    }
    runtime.shutdown_background();
    Ok(())
}
