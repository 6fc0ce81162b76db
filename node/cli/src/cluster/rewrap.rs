//! `cluster rewrap`: rewraps all keys of all tenants with the new root key after a rotation.

use clap::Args;
use node_api::client::{ApiClient, ApiRequest};
use node_base::{clock, rfc3339};
use reqwest::Method;
use serde_json::{json, Value};

use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode, ProgressLine};

#[derive(Args, Clone, Debug)]
pub struct RewrapArgs {
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Default)]
struct RewrapTotals {
    root: String,
    checked: u64,
    wrapped: u64,
    undecryptable: Vec<String>,
}

/// # Errors
/// Fails if a request fails, or with `Violation` if some keys cannot be unwrapped by any root key.
pub async fn rewrap(args: RewrapArgs, output: OutputMode) -> Result<(), CliError> {
    let tenants = match &args.target.tenant {
        Some(name) => vec![name.clone()],
        None => all_tenants(&args.target).await?,
    };
    let (mut totals, mut progress) = (RewrapTotals::default(), ProgressLine::new());
    for tenant in tenants {
        let client = client(&args.target)?.for_tenant(Some(tenant.clone()));
        rewrap_tenant(&client, &tenant, &mut totals, &mut progress).await?;
    }
    drop(progress);
    let backup = renew_backup(&args.target, totals.wrapped > 0).await;
    let RewrapTotals {
        root,
        checked,
        wrapped,
        undecryptable,
    } = totals;
    match output {
        OutputMode::Json => output::json(&json!({
            "root": root, "looked_at": checked, "wrapped": wrapped, "out_of_reach": undecryptable,
            "backup": backup,
        })),
        OutputMode::Table => output::line(&format!(
            "{checked} devices, groups and policies have keys; {wrapped} were rewrapped with root key {root}{}",
            backup.map(|note| format!("\n{note}")).unwrap_or_default()
        )),
    }
    if undecryptable.is_empty() {
        return Ok(());
    }
    let examples: Vec<&str> = undecryptable.iter().take(10).map(String::as_str).collect();
    Err(CliError::new(
        Exit::Violation,
        format!(
            "{} keys are wrapped by a root key that the nodes do not have",
            undecryptable.len()
        ),
    )
    .because(examples.join("\n"))
    .advise("add that root key back to security.root_key_file on every node, or assign new keys to the listed entries"))
}

/// Requests a new full backup if keys have changed, and returns a note on how long the old root key is needed. Returns
/// `None` if backups are not configured.
async fn renew_backup(target: &ClusterTarget, keys_changed: bool) -> Option<String> {
    const PATH: &str = "/api/v1/backups";
    const ADVICE: &str = "existing backups need the old root key: keep it";
    let client = client(target).ok()?;
    let Ok(response) = client.get(PATH).await else {
        return Some(format!("{ADVICE} until they have expired, if this cluster has any"));
    };
    response.body["depot"].as_str()?;
    let mut note = match response.body["keep_seconds"].as_u64() {
        // The full backup preceding the oldest restore point can be older by a fifth of the retention period.
        Some(retention) => {
            let until = clock::now().plus_millis(retention.saturating_mul(1200));
            format!("{ADVICE} until {}, when they have expired", rfc3339::text(until))
        }
        None => format!("{ADVICE} until they have expired"),
    };
    if keys_changed {
        let request = ApiRequest {
            path: PATH,
            ..ApiRequest::default()
        };
        note.push_str(match client.send(Method::POST, request).await {
            Ok(_) => "\na new full backup was started; later restore points need only the new root key",
            Err(_) => "\nfailed to start a new full backup: run `holdfast backup create`",
        });
    }
    Some(note)
}

async fn all_tenants(target: &ClusterTarget) -> Result<Vec<String>, CliError> {
    let body = client(target)?.get("/api/v1/tenants").await?.body;
    let items = body["items"].as_array().cloned().unwrap_or_default();
    let name = |item: &Value| Some(item["name"].as_str()?.to_owned());
    Ok(items.iter().filter_map(name).collect())
}

async fn rewrap_tenant(
    client: &ApiClient,
    tenant: &str,
    totals: &mut RewrapTotals,
    progress: &mut ProgressLine,
) -> Result<(), CliError> {
    let mut cursor = String::new();
    loop {
        let path = format!("/api/v1/keys/rewrap?limit=200{cursor}");
        let request = ApiRequest {
            path: &path,
            ..ApiRequest::default()
        };
        let response = client.send(Method::POST, request).await?.body;
        let number = |name: &str| response[name].as_u64().unwrap_or_default();
        totals.checked += number("looked_at");
        totals.wrapped += number("wrapped");
        totals.root = response["root"].as_str().unwrap_or_default().to_owned();
        let lost = response["out_of_reach"].as_array().into_iter().flatten();
        totals
            .undecryptable
            .extend(lost.map(|name| format!("{tenant}: {}", name.as_str().unwrap_or("?"))));
        progress.set_status(&format!(
            "tenant {tenant}: {} checked, {} rewrapped",
            totals.checked, totals.wrapped
        ));
        match response["next"].as_str() {
            // The cursor is URL-safe.
            Some(next) => cursor = format!("&cursor={next}"),
            None => return Ok(()),
        }
    }
}
