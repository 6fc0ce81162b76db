//! The first token of a production cluster whose configuration has none: made once in the life of the
//! cluster, by whichever node gets there first, shown on its standard output and nowhere else.
//!
//! The log, which goes to standard error, says that it was made and never what it is.

use std::io::Write as _;
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::time::Timestamp;
use cluster::admin::{AddFirstApiToken, AnyAdminResponse};
use cluster::catalog::access::{self, ApiToken};
use cluster::Cluster;
use node_base::config::NodeConfig;
use node_base::identity::SecurityMode;
use node_base::random;
use node_base::rfc3339;
use node_http::AccessRole;
use tracing::{debug, error, info, warn};

/// Long enough to make others with it.
const LIFETIME_MS: u64 = 24 * 3_600_000;
const NAME: &str = "first-start";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Whether a node of this configuration could be without anybody who may ask it anything.
fn is_needed(config: &NodeConfig) -> bool {
    config.security.mode == SecurityMode::Production && config.security.operator_token.is_none()
}

/// Makes the first token, unless there is one or ever was.
pub fn create_if_missing(config: &NodeConfig, cluster: &Cluster) {
    if is_needed(config) && cluster.quarantine().is_none() {
        actix_rt::spawn(create(cluster.clone()));
    }
}

async fn create(cluster: Cluster) {
    let node = cluster.gateway().node;
    let (id, secret) = match (random::hex(access::ID_BYTES), random::hex(access::SECRET_BYTES)) {
        (Ok(id), Ok(secret)) => (id, secret),
        (Err(error), _) | (_, Err(error)) => return error!(%error, "no first token"),
    };
    let token = ApiToken {
        hash: access::hash(&secret),
        name: NAME.to_owned(),
        tenant: None,
        role: AccessRole::Owner.name().to_owned(),
        scopes: Vec::new(),
        // Both are the leader's to say.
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
    // The same id and secret each time: what was written and not answered is answered next time.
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
            Ok(Ok(other)) => return error!(?other, "no first token: an answer that makes no sense"),
            Ok(Err(denied)) => return debug!(reason = denied.reason, "no first token is needed"),
            Err(error) => debug!(%error, "no first token yet"),
        }
        actix_rt::time::sleep(RETRY_DELAY).await;
    }
}

fn show(id: &str, token: &str, expires: Timestamp) {
    let until = rfc3339::text(expires);
    let text = format!(
        "\nThe first operator token of this cluster, an owner's, valid until {until}.\nIt is shown this once:\n\n    \
         {token}\n\nMake tokens of your own with it (`holdfast token create`), then revoke it (`holdfast token revoke \
         {id}`).\n\n"
    );
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => info!(
            token = id,
            until, "made the first operator token and showed it on standard output"
        ),
        Err(error) => warn!(
            %error, token = id,
            "made the first operator token and could not show it; set security.operator_token and reload"
        ),
    }
}
