//! The agent's requests to the edge's node.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::time::Duration;

use actors::id::ImageId;
use node_api::artifacts::LinkBody;
use node_api::client::ApiClient;
use node_api::edge_settings::ModuleLogBody;
use node_api::edges::{DesiredModulesView, ModuleReportBody};
use node_api::tokens::NewApiToken;
use tokio::io::AsyncWriteExt as _;

use crate::{AgentSettings, MODULES_MAX};

/// The longest that the node allows.
pub const TOKEN_LIFETIME: Duration = Duration::from_secs(366 * 86_400);
const READ_TIMEOUT: Duration = Duration::from_secs(30);

pub struct LocalNode {
    pub settings: AgentSettings,
    api: ApiClient,
    downloads: reqwest::Client,
}

impl LocalNode {
    pub fn new(settings: AgentSettings) -> Result<Self, String> {
        let api = ApiClient::new(vec![format!("http://{}", settings.http)], &settings.token).map_err(text)?;
        Ok(Self {
            settings,
            api,
            downloads: reqwest::Client::builder()
                .no_proxy()
                .read_timeout(READ_TIMEOUT)
                .build()
                .map_err(text)?,
        })
    }

    /// Fails unless the node listens: while it restarts, a module could bind its port and receive the operator token.
    fn api(&self) -> Result<&ApiClient, String> {
        let Some(first) = self.settings.first_uid else {
            return Ok(&self.api);
        };
        match listener_uid(self.settings.http.port()) {
            Some(uid) if uid.wrapping_sub(first) >= MODULES_MAX => Ok(&self.api),
            Some(uid) => Err(format!(
                "a module with the user id {uid} listens on the node's HTTP port"
            )),
            None => Err(format!("the node does not listen on {}", self.settings.http)),
        }
    }

    /// Returns the desired modules.
    pub async fn report(&self, report: &ModuleReportBody) -> Result<DesiredModulesView, String> {
        Ok(self.api()?.report_modules(report).await.map_err(text)?.body)
    }

    pub async fn send_log(&self, log: &ModuleLogBody) -> Result<(), String> {
        self.api()?.send_module_log(log).await.map(drop).map_err(text)
    }

    /// Revokes the module's earlier tokens. Without permissions it gets no new one, which would be unrestricted.
    pub async fn replace_token(&self, module: &str, permissions: &[String]) -> Result<Option<String>, String> {
        let name = format!("module {module}");
        for old in self
            .api()?
            .list_api_tokens()
            .await
            .map_err(text)?
            .body
            .items
            .iter()
            .filter(|token| token.name == name)
        {
            self.api()?.revoke_api_token(&old.id).await.map_err(text)?;
        }
        if permissions.is_empty() {
            return Ok(None);
        }
        let new = NewApiToken {
            name,
            role: "developer".to_owned(),
            scopes: permissions.to_vec(),
            ttl_secs: Some(TOKEN_LIFETIME.as_secs()),
        };
        Ok(self.api()?.create_api_token(&new).await.map_err(text)?.body.token)
    }

    /// Copies an artifact from the node's cache.
    pub async fn download(&self, id: ImageId, to: &Path) -> Result<(), String> {
        let missing = || {
            "the artifact has not reached the edge yet; check that `holdfast artifact list` shows it upstream"
                .to_owned()
        };
        let link = self
            .api()?
            .create_artifact_link(&id.to_string(), &LinkBody { ttl_secs: None })
            .await
            .map_err(|_| missing())?;
        // The link has the address that devices use.
        let (_, path) = link.body.url.rsplit_once("/artifacts/").ok_or_else(missing)?;
        let response = self
            .downloads
            .get(format!("http://{}/artifacts/{path}", self.settings.http))
            .send()
            .await;
        let mut response = response
            .and_then(reqwest::Response::error_for_status)
            .map_err(|_| missing())?;
        let mut file = tokio::fs::File::create(to).await.map_err(text)?;
        while let Some(chunk) = response.chunk().await.map_err(|error| text(error.without_url()))? {
            file.write_all(&chunk).await.map_err(text)?;
        }
        file.sync_all().await.map_err(text)
    }
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

/// The owner of the socket that listens on a TCP port; see `proc_net(5)`.
fn listener_uid(port: u16) -> Option<u32> {
    let port = format!(":{port:04X}");
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"]
        .into_iter()
        .flat_map(std::fs::File::open);
    tables
        .flat_map(|table| BufReader::new(table).lines().map_while(Result::ok))
        .find_map(|line| match Vec::from_iter(line.split_whitespace())[..] {
            [_, local, _, "0A", _, _, _, uid, ..] if local.ends_with(&port) => uid.parse().ok(),
            _ => None,
        })
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_owner_of_a_listener_is_found() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        assert_eq!(
            super::listener_uid(listener.local_addr().unwrap().port()),
            Some(nix::unistd::getuid().as_raw())
        );
    }
}
