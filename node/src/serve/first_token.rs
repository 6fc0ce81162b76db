//! Creates the first token of a production cluster that has no configured operator token. This happens once per
//! cluster, on the first node that succeeds, and the token is printed only to that node's standard output.
//!
//! The log, which goes to standard error, records the creation but never the token.

use std::io::Write as _;
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::time::Timestamp;
use cluster::admin::{AddFirstApiToken, AnyAdminResponse};
use cluster::catalog::access::{self, ApiToken};
use cluster::Cluster;
use node_auth::identity::SecurityMode;
use node_base::random;
use node_base::rfc3339;
use node_config::NodeConfig;
use node_http::AccessRole;
use tracing::{debug, error, info, warn};

/// Long enough to create other tokens with it.
const LIFETIME_MS: u64 = 24 * 3_600_000;
const NAME: &str = "first-start";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Whether the cluster could otherwise have no usable token.
fn is_needed(config: &NodeConfig) -> bool {
    config.security.mode == SecurityMode::Production && config.security.operator_token.is_none()
}

/// Creates the first token unless the cluster has or ever had one.
pub fn create_if_missing(config: &NodeConfig, cluster: &Cluster) {
    if is_needed(config) && cluster.quarantine().is_none() {
        actix_rt::spawn(create(cluster.clone()));
    }
}

async fn create(cluster: Cluster) {
    let node = cluster.gateway().node;
    let (id, secret) = match (random::hex(access::ID_BYTES), random::hex(access::SECRET_BYTES)) {
        (Ok(id), Ok(secret)) => (id, secret),
        (Err(error), _) | (_, Err(error)) => return error!(%error, "failed to generate the first token"),
    };
    let token = ApiToken {
        hash: access::hash(&secret),
        name: NAME.to_owned(),
        tenant: None,
        role: AccessRole::Owner.name().to_owned(),
        scopes: Vec::new(),
        // The leader sets both.
        created: Timestamp(0),
        expires: Timestamp(0),
        created_by: format!("node-{node}"),
    };
    let by = AuditOrigin {
        who: format!("node-{node}"),
        name: NAME.to_owned(),
        from: String::new(),
        node,
        what: "first start".to_owned(),
        detail: String::new(),
    };
    let access_state = cluster.access();
    // Retries use the same id and secret, so a write whose response was lost is confirmed by the next attempt.
    while access_state.borrow().version == 0 || access_state.borrow().tokens.contains_key(&id) {
        let request = AddFirstApiToken {
            id: id.clone(),
            life_ms: LIFETIME_MS,
            token: token.clone(),
        };
        match cluster.admin(Some(by.clone()), request.into(), REQUEST_TIMEOUT).await {
            Ok(Ok(AnyAdminResponse::ApiTokenAdded(added))) => {
                return show(&id, &access::compose(&id, &secret), added.token.expires);
            }
            Ok(Ok(other)) => return error!(?other, "failed to create the first token: unexpected response"),
            Ok(Err(denied)) => return debug!(reason = denied.reason, "no first token is needed"),
            Err(error) => debug!(%error, "failed to create the first token; retrying"),
        }
        actix_rt::time::sleep(RETRY_DELAY).await;
    }
}

fn show(id: &str, token: &str, expires: Timestamp) {
    let until = rfc3339::text(expires);
    let text = format!(
        "\nThe first operator token of this cluster has the owner role and is valid until {until}.\n\
         It is shown only once:\n\n    {token}\n\n\
         Use it to create your own tokens (`holdfast token create --name NAME --role ROLE`), then revoke it (`holdfast token revoke {id}`).\n\
         \n"
    );
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => info!(
            token = id,
            until, "created the first operator token and printed it to standard output"
        ),
        Err(error) => warn!(
            %error, token = id,
            "created the first operator token but failed to print it; set security.operator_token and reload"
        ),
    }
}
