//! Controls for erasures, drills and the software bill of materials (SBOM).

use std::path::Path;
use std::time::Duration;

use actors::time::Timestamp;
use actors::wire::duration::show;
use node_api::client::ApiClient;
use node_api::erasures::ErasureState;
use node_base::rfc3339;
use serde_json::Value;

use super::finding::{check, is_within, per_tenant, unknown, ControlResult, EvidenceResult};
use super::ComplianceArgs;
use crate::failure::{CliError, Exit};

const PAGE_SIZE: u32 = 100;

pub async fn controls(client: &ApiClient, args: &ComplianceArgs) -> [ControlResult; 4] {
    let recent = |kind| format!("The last {kind} drill passed, within {}.", show(args.since));
    let erasures = per_tenant(&args.target, async |client| {
        erasures(&client, args.max_erasure_age).await
    })
    .await;
    [
        ControlResult::new(
            "erasures",
            format!("No erasure is pending for more than {}.", show(args.max_erasure_age)),
            erasures,
        ),
        ControlResult::new(
            "restore-drill",
            recent("restore"),
            restore_drill(client, args.since).await,
        ),
        ControlResult::new("failover-drill", recent("failover"), failover_drill(client, args).await),
        ControlResult::new(
            "sbom",
            "There is an SBOM of the running version.",
            sbom(client, args).await,
        ),
    ]
}

/// Does not name the devices, because the report would outlive their data.
async fn erasures(client: &ApiClient, max: Duration) -> EvidenceResult {
    let (mut evidence, mut done, mut cursor) = (Vec::new(), 0, None);
    loop {
        let page = client.list_erasures(cursor, PAGE_SIZE).await?.body;
        for it in page.items {
            match it.state {
                ErasureState::Done => done += 1,
                _ => evidence.push(check(
                    is_within(&it.created_at, max),
                    format!(
                        "erasure {} is pending since {}",
                        it.id.unwrap_or_default(),
                        it.created_at
                    ),
                )),
            }
        }
        cursor = page.next;
        if cursor.is_none() {
            evidence.push(check(true, format!("{done} erasures are done")));
            return Ok(evidence);
        }
    }
}

async fn restore_drill(client: &ApiClient, period: Duration) -> EvidenceResult {
    let backup = client.backup_status().await?.body;
    Ok(vec![match (backup.last_drill, backup.trouble) {
        (Some(it), _) if it.passed => check(
            is_within(&it.at, period),
            format!(
                "passed at {}; the restored cluster served after {:.0} s",
                it.at, it.seconds_to_answer
            ),
        ),
        (Some(it), _) => check(false, format!("failed at {}: {}", it.at, it.problems.join("; "))),
        (None, Some(failure)) => unknown(format!("the backup store failed: {}", failure.error)),
        (None, None) => check(false, "no restore drill has run"),
    }])
}

async fn failover_drill(client: &ApiClient, args: &ComplianceArgs) -> EvidenceResult {
    let mut results = Vec::new();
    for dir in &args.drills {
        let entries = dir
            .read_dir()
            .map_err(|error| CliError::disk(format!("failed to read {}", dir.display()), &error))?;
        let files = entries
            .flatten()
            .map(|it| it.path())
            .chain([dir.clone()])
            .map(|dir| dir.join("result.json"));
        for file in files.filter(|file| file.exists()) {
            results.push((file.display().to_string(), read_json(&file)?));
        }
    }
    for run in client.get("/api/v1/chaos/runs").await?.raw["items"]
        .as_array()
        .into_iter()
        .flatten()
    {
        let path = format!("/api/v1/chaos/runs/{}", run["id"]);
        results.push((path.clone(), client.get(&path).await?.raw["result"].take()));
    }
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let is_failover = |it: &Value| {
        text(&it["name"]).starts_with("stamp-")
            || ["predicted", "measured"]
                .iter()
                .any(|kind| it["impacts"][kind]["shards_leaderless"].as_u64() > Some(0))
    };
    let began = |it: &Value| Timestamp(it["began_unix_us"].as_u64().unwrap_or(0) / 1000);
    let Some((source, last)) = results
        .iter()
        .filter(|(_, it)| is_failover(it))
        .max_by_key(|(_, it)| began(it))
    else {
        return Ok(vec![unknown(
            "no result of a drill that removes a leader was found; pass --drills DIR",
        )]);
    };
    let (at, verdict) = (rfc3339::text(began(last)), text(&last["verdict"]));
    let detail = format!(
        "`{}` at {at}: {verdict}: {} ({source})",
        text(&last["rerun"]),
        text(&last["reasons"][0])
    );
    Ok(vec![check(verdict == "pass" && is_within(&at, args.since), detail)])
}

async fn sbom(client: &ApiClient, args: &ComplianceArgs) -> EvidenceResult {
    let installed = || {
        Some(
            std::env::current_exe()
                .ok()?
                .parent()?
                .with_file_name("share/doc/holdfast/holdfast.cdx.json"),
        )
    };
    let Some(file) = args.sbom.clone().or_else(|| installed().filter(|file| file.exists())) else {
        return Ok(vec![unknown("no SBOM is installed with this binary; pass --sbom FILE")]);
    };
    let document = read_json(&file)?;
    let (product, components) = (
        &document["metadata"]["component"],
        document["components"].as_array().map_or(0, Vec::len),
    );
    let is_ours = document["bomFormat"] == "CycloneDX" && product["name"] == "holdfast" && components > 0;
    if !is_ours {
        return Ok(vec![check(
            false,
            format!("{} is not a CycloneDX SBOM of holdfast", file.display()),
        )]);
    }
    let mut evidence = vec![check(
        true,
        format!(
            "{} lists {components} components of {} {}",
            file.display(),
            product["name"],
            product["version"]
        ),
    )];
    for node in client
        .cluster()
        .await?
        .body
        .nodes
        .iter()
        .filter(|it| !it.version.is_empty())
    {
        evidence.push(check(
            product["version"] == node.version,
            format!("node {} runs version {}", node.id, node.version),
        ));
    }
    Ok(evidence)
}

fn read_json(file: &Path) -> Result<Value, CliError> {
    let failed =
        |reason: String| CliError::new(Exit::BadInput, format!("failed to read {}", file.display())).because(reason);
    let bytes = std::fs::read(file).map_err(|error| failed(error.to_string()))?;
    let text = actors::wire::text::decode(&bytes).map_err(|error| failed(error.to_string()))?;
    serde_json::from_str(&text).map_err(|error| failed(error.to_string()))
}
