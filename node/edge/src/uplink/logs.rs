//! Reads the logs on the edge. The node can read neither the journal nor the files of the modules, so it keeps its own
//! lines, and passes the other queries to the agent with the response to its next report.

use std::collections::BTreeMap;
use std::time::Duration;

use node_base::observe::log_tail::{printable_tail, TAIL_BYTES_MAX};
use tokio::sync::oneshot;

use super::EdgeUplink;
use crate::protocol::EdgeError;
use crate::remote::{LogQuery, LogSource};
use crate::{lock, Result};

/// The agent reports every second.
const AGENT_TIMEOUT: Duration = Duration::from_secs(8);
const QUERIES_MAX: usize = 8;

/// The queries that wait for the agent.
#[derive(Default)]
pub(super) struct AgentQueries {
    last_id: u64,
    waiting: BTreeMap<u64, (LogQuery, oneshot::Sender<Result<String, String>>)>,
}

impl EdgeUplink {
    /// Returns printable lines.
    pub async fn read_log(&self, query: LogQuery) -> Result<String> {
        let (lines, node_log) = (query.lines, &self.settings.host.node_log);
        let text = match query.source {
            LogSource::Node if query.is_previous => node_log.previous(),
            LogSource::Node => match node_log.text(2 * TAIL_BYTES_MAX) {
                text if text.len() > TAIL_BYTES_MAX => text,
                text => node_log.previous() + text.as_str(),
            },
            LogSource::Agent | LogSource::Module(_) => self.ask_agent(query).await?,
        };
        Ok(printable_tail(&text, lines))
    }

    /// The queries that the agent is to answer, with their ids.
    pub fn agent_queries(&self) -> Vec<(u64, LogQuery)> {
        let queries = lock(&self.agent_queries);
        let open = queries.waiting.iter().filter(|(_, (_, caller))| !caller.is_closed());
        open.map(|(id, (query, _))| (*id, query.clone())).collect()
    }

    pub fn answer_agent_query(&self, id: u64, result: Result<String, String>) {
        if let Some((_, caller)) = lock(&self.agent_queries).waiting.remove(&id) {
            let _ = caller.send(result);
        }
    }

    async fn ask_agent(&self, query: LogQuery) -> Result<String> {
        let (caller, response) = oneshot::channel();
        {
            let mut queries = lock(&self.agent_queries);
            queries.waiting.retain(|_, (_, caller)| !caller.is_closed());
            if queries.waiting.len() >= QUERIES_MAX {
                return Err(EdgeError::Unavailable(format!(
                    "{QUERIES_MAX} other requests are reading the logs of the edge; try again"
                )));
            }
            // The agent may still answer a query of the node's previous process.
            let id = queries.last_id.max(self.cluster.clock().now().0) + 1;
            queries.last_id = id;
            queries.waiting.insert(id, (query, caller));
        }
        match tokio::time::timeout(AGENT_TIMEOUT, response).await {
            Ok(Ok(result)) => result.map_err(EdgeError::Invalid),
            _ => Err(EdgeError::Invalid(
                "`holdfast edge agent` did not respond, and only it can read this log; check that it runs on the edge, and has been restarted since the last upgrade".to_owned(),
            )),
        }
    }
}
