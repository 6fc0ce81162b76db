//! `cluster rewrap`: after a rotation of the root key, every key of every tenant is wrapped by the new one.

use clap::Args;
use node_base::{clock, stamp};
use reqwest::Method;
use serde_json::{json, Value};

use crate::api::{Client, Request};
use crate::device::{client, Target};
use crate::failure::{Exit, Failure};
use crate::output::{self, Output, Progress};

#[derive(Args, Clone, Debug)]
pub struct RewrapArgs {
    #[command(flatten)]
    target: Target,
}

#[derive(Default)]
struct Sum {
    root: String,
    looked_at: u64,
    wrapped: u64,
    out_of_reach: Vec<String>,
}

/// # Errors
/// What went wrong, with its exit code; `Violation` when there are keys that no root key opens.
pub async fn rewrap(args: RewrapArgs, output: Output) -> Result<(), Failure> {
    let tenants = match &args.target.tenant {
        Some(name) => vec![name.clone()],
        None => all_tenants(&args.target).await?,
    };
    let (mut sum, mut progress) = (Sum::default(), Progress::new());
    for tenant in tenants {
        let client = client(&args.target)?.for_tenant(Some(tenant.clone()));
        one_tenant(&client, &tenant, &mut sum, &mut progress).await?;
    }
    drop(progress);
    let backup = renew_backup(&args.target, sum.wrapped > 0).await;
    let Sum {
        root,
        looked_at,
        wrapped,
        out_of_reach,
    } = sum;
    match output {
        Output::Json => output::json(&json!({
            "root": root, "looked_at": looked_at, "wrapped": wrapped, "out_of_reach": out_of_reach,
            "backup": backup,
        })),
        Output::Table => output::line(&format!(
            "{looked_at} devices, groups and policies have keys; those of {wrapped} were wrapped anew, by root key {root}{}",
            backup.map(|note| format!("\n{note}")).unwrap_or_default()
        )),
    }
    if out_of_reach.is_empty() {
        return Ok(());
    }
    let some: Vec<&str> = out_of_reach.iter().take(10).map(String::as_str).collect();
    Err(Failure::new(
        Exit::Violation,
        format!(
            "{} keys are wrapped by a root key that the nodes do not have",
            out_of_reach.len()
        ),
    )
    .because(some.join("\n"))
    .advise("put that root key's line back into security.root_key_file of every node, or give these new keys"))
}

/// Requests a new full backup if keys have changed, and says how long the old root key is needed. `None`: the cluster
/// makes no backups.
async fn renew_backup(target: &Target, keys_changed: bool) -> Option<String> {
    const PATH: &str = "/api/v1/backups";
    const ADVICE: &str = "existing backups need the old root key: keep it";
    let client = client(target).ok()?;
    let Ok(answer) = client.get(PATH).await else {
        return Some(format!("{ADVICE} until they have expired, if this cluster has any"));
    };
    answer.body["depot"].as_str()?;
    let mut note = match answer.body["keep_seconds"].as_u64() {
        // The full backup before the oldest retained moment is up to a fifth of the period older.
        Some(keep) => {
            let until = clock::now().plus_millis(keep.saturating_mul(1200));
            format!("{ADVICE} until {}, when they have expired", stamp::text(until))
        }
        None => format!("{ADVICE} until they have expired"),
    };
    if keys_changed {
        let request = Request {
            path: PATH,
            ..Request::default()
        };
        note.push_str(match client.send(Method::POST, request).await {
            Ok(_) => "\na new full backup was started; moments from now on need only the new root key",
            Err(_) => "\nfailed to start a new full backup: run `holdfast backup create`",
        });
    }
    Some(note)
}

async fn all_tenants(target: &Target) -> Result<Vec<String>, Failure> {
    let body = client(target)?.get("/api/v1/tenants").await?.body;
    let items = body["items"].as_array().cloned().unwrap_or_default();
    let name = |item: &Value| Some(item["name"].as_str()?.to_owned());
    Ok(items.iter().filter_map(name).collect())
}

async fn one_tenant(client: &Client, tenant: &str, sum: &mut Sum, progress: &mut Progress) -> Result<(), Failure> {
    let mut cursor = String::new();
    loop {
        let path = format!("/api/v1/keys/rewrap?limit=200{cursor}");
        let request = Request {
            path: &path,
            ..Request::default()
        };
        let told = client.send(Method::POST, request).await?.body;
        let number = |name: &str| told[name].as_u64().unwrap_or_default();
        sum.looked_at += number("looked_at");
        sum.wrapped += number("wrapped");
        sum.root = told["root"].as_str().unwrap_or_default().to_owned();
        let lost = told["out_of_reach"].as_array().into_iter().flatten();
        sum.out_of_reach
            .extend(lost.map(|name| format!("{tenant}: {}", name.as_str().unwrap_or("?"))));
        progress.say(&format!(
            "tenant {tenant}: {} looked at, {} wrapped",
            sum.looked_at, sum.wrapped
        ));
        match told["next"].as_str() {
            // Made of letters that a URL takes as they are.
            Some(next) => cursor = format!("&cursor={next}"),
            None => return Ok(()),
        }
    }
}
