//! `cluster rewrap`: rewraps all keys of all tenants with the new root key after a rotation.

use std::collections::BTreeMap;

use node_api::client::{ApiClient, ClientError};
use node_api::rewrap::RewrapRedirect;
use node_base::{clock, rfc3339};
use node_command::failure::{CliError, Exit};
use node_command::progress::ProgressLine;

use crate::access::{client, ClusterAccess};

/// Number of devices per request.
const PAGE_SIZE: usize = 200;

#[derive(Default)]
pub struct RewrapTotals {
    pub root: String,
    pub checked: usize,
    pub wrapped: usize,
    pub undecryptable: Vec<String>,
    /// The tenants that are standbys here, by their active stamp.
    pub standbys: BTreeMap<String, Vec<String>>,
}

/// Also returns a note on how long backups need the old root key.
pub async fn rewrap_keys(target: &ClusterAccess) -> Result<(RewrapTotals, Option<String>), CliError> {
    let tenants = match &target.tenant {
        Some(name) => vec![name.clone()],
        None => all_tenants(target).await?,
    };
    let mut totals = RewrapTotals::default();
    let mut progress = ProgressLine::new();
    for tenant in tenants {
        let client = client(target)?.for_tenant(Some(tenant.clone()));
        if let Err(error) = rewrap_tenant(&client, &tenant, &mut totals, &mut progress).await {
            let redirect = redirect_in(&error).filter(|_| target.tenant.is_none()).ok_or(error)?;
            totals.root = redirect.root;
            totals.standbys.entry(redirect.active_stamp).or_default().push(tenant);
        }
    }
    drop(progress);
    let has_encrypted_backups = check_nodes(target, &totals.root).await?;
    let backup = renew_backup(target, totals.wrapped > 0 || has_encrypted_backups).await;
    Ok((totals, backup))
}

fn redirect_in(error: &ClientError) -> Option<RewrapRedirect> {
    match error {
        ClientError::Status(response) if response.is("tenant-moved") => {
            serde_json::from_value(response.raw.clone()).ok()
        }
        _ => None,
    }
}

/// Checks that no node needs another root key for its data keys, and returns whether backups are encrypted.
async fn check_nodes(target: &ClusterAccess, root: &str) -> Result<bool, CliError> {
    let view = match client(target)?.for_tenant(None).cluster_security().await {
        // A tenant's token, or a cluster of an earlier version.
        Err(error) if matches!(error.status(), Some(403 | 404 | 409)) => return Ok(false),
        view => view?.body,
    };
    let is_encrypted = view.nodes.iter().any(|it| it.storage.root_key.is_some());
    let outdated = view
        .nodes
        .iter()
        .filter(|it| it.storage.root_key.as_ref().is_some_and(|it| it != root))
        .map(|it| it.node);
    match outdated
        .chain(view.unavailable.into_iter().filter(|_| is_encrypted))
        .next()
    {
        Some(node) => Err(CliError::new(
            Exit::Violation,
            format!("node {node} may still need the old root key for its data"),
        )
        .advise(format!(
            "start it with the root key {root} on the first line of its file, and run this command again"
        ))),
        None => Ok(view.nodes.iter().any(|it| it.settings.backup_encryption == Some(true))),
    }
}

/// Requests a new full backup if keys have changed, and returns a note on how long the old root key is needed. Returns
/// `None` if backups are not configured.
async fn renew_backup(target: &ClusterAccess, keys_changed: bool) -> Option<String> {
    const ADVICE: &str = "existing backups need the old root key: keep it";
    let client = client(target).ok()?;
    let Ok(response) = client.backup_status().await else {
        return Some(format!("{ADVICE} until they have expired, if this cluster has any"));
    };
    response.body.depot.as_ref()?;
    let mut note = match response.body.keep_seconds {
        // The full backup preceding the oldest restore point can be older by a fifth of the retention period.
        Some(retention) => {
            let until = clock::now().plus_millis(retention.saturating_mul(1200));
            format!("{ADVICE} until {}, when they have expired", rfc3339::text(until))
        }
        None => format!("{ADVICE} until they have expired"),
    };
    if keys_changed {
        note.push_str(match client.create_backup().await {
            Ok(_) => "\na new full backup was started; later restore points need only the new root key",
            Err(_) => "\nfailed to start a new full backup: run `holdfast backup create`",
        });
    }
    Some(note)
}

async fn all_tenants(target: &ClusterAccess) -> Result<Vec<String>, CliError> {
    let tenants = client(target)?.list_tenants().await?.body;
    Ok(tenants.items.into_iter().map(|tenant| tenant.name).collect())
}

async fn rewrap_tenant(
    client: &ApiClient,
    tenant: &str,
    totals: &mut RewrapTotals,
    progress: &mut ProgressLine,
) -> Result<(), ClientError> {
    let mut cursor = None;
    loop {
        let report = client.rewrap_keys(PAGE_SIZE, cursor).await?.body;
        totals.checked += report.looked_at;
        totals.wrapped += report.wrapped;
        totals.root = report.root;
        let undecryptable = report.out_of_reach.iter().map(|name| format!("{tenant}: {name}"));
        totals.undecryptable.extend(undecryptable);
        progress.set_status(&format!(
            "tenant {tenant}; in total {} checked, {} rewrapped",
            totals.checked, totals.wrapped
        ));
        cursor = report.next;
        if cursor.is_none() {
            return Ok(());
        }
    }
}
