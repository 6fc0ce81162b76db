//! Controls for erasures, drills, dependencies and the software bill of materials (SBOM).

use std::path::Path;
use std::time::Duration;

use actors::wire::duration::show;
use node_api::client::ApiClient;
use node_api::dependencies::DependencyState;
use node_api::erasures::ErasureState;
use serde_json::Value;

use super::facts::{known, unavailable, ComplianceFacts};
use super::finding::{all_of, check, is_within, per_tenant, unknown, ControlResult, EvidenceResult};
use super::ComplianceArgs;
use crate::failure::{CliError, Exit};

const PAGE_SIZE: u32 = 100;
const COMMIT_CHARS_MIN: usize = 7;

pub async fn controls(client: &ApiClient, facts: &ComplianceFacts, args: &ComplianceArgs) -> [ControlResult; 5] {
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
            all_of([restore_drill(client, args.since).await, facts.backup_mounts()]),
        ),
        ControlResult::new(
            "failover-drill",
            recent("failover"),
            super::failover::evidence(client, facts, args).await,
        ),
        ControlResult::new("sbom", "There is an SBOM of the running build.", sbom(facts, args)),
        ControlResult::new(
            "dependencies",
            "Every node can use its external services, and none needs attention.",
            dependencies(facts),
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
    let mut evidence = Vec::from_iter(match backup.last_drill {
        Some(it) if it.passed => Some(check(
            is_within(&it.at, period),
            format!(
                "passed at {}; the restored cluster served after {:.0} s",
                it.at, it.seconds_to_answer
            ),
        )),
        Some(it) => Some(check(false, format!("failed at {}: {}", it.at, it.problems.join("; ")))),
        None => backup
            .trouble
            .is_none()
            .then(|| check(false, "no restore drill has run")),
    });
    // The node remembers a drill even if the store, which has the later ones, is unreachable or empty.
    match backup.trouble {
        Some(failure) => evidence.push(unknown(format!("the backup store failed: {}", failure.error))),
        None if backup.oldest.is_none() => evidence.push(unknown("the backup store has no restore point")),
        None => {}
    }
    Ok(evidence)
}

fn dependencies(facts: &ComplianceFacts) -> EvidenceResult {
    let list = known(&facts.dependencies)?;
    let each = list.items.iter().map(|it| {
        let detail = format!("node {}: {}: {}", it.node, it.dependency.title(), it.detail);
        match it.state {
            DependencyState::Unknown => unknown(detail),
            state => check(state == DependencyState::Ok, detail),
        }
    });
    let mut evidence: Vec<_> = each.chain(unavailable(&list.unavailable)).collect();
    if evidence.is_empty() {
        evidence.push(check(true, "no node uses an external service"));
    }
    Ok(evidence)
}

fn sbom(facts: &ComplianceFacts, args: &ComplianceArgs) -> EvidenceResult {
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
    for node in known(&facts.cluster)?.nodes.iter().filter(|it| !it.version.is_empty()) {
        evidence.push(check(
            product["version"] == node.version,
            format!("node {} runs version {}", node.id, node.version),
        ));
    }
    let mut properties = product["properties"].as_array().into_iter().flatten();
    let listed = properties.find(|it| it["name"] == "holdfast:commit");
    let listed = listed
        .and_then(|it| it["value"].as_str())
        .filter(|it| it.len() >= COMMIT_CHARS_MIN);
    let commits = facts.per_node(&|node| {
        Ok(vec![match (node.settings.commit.as_deref(), listed) {
            (None, _) => unknown("it does not report its commit"),
            (_, None) => unknown("the SBOM names no commit"),
            (Some(own), Some(listed)) => check(
                own.starts_with(listed) || listed.starts_with(own),
                format!("it runs commit {own}, and the SBOM describes {listed}"),
            ),
        }])
    });
    all_of([Ok(evidence), commits])
}

pub fn read_json(file: &Path) -> Result<Value, CliError> {
    let failed =
        |reason: String| CliError::new(Exit::BadInput, format!("failed to read {}", file.display())).because(reason);
    let bytes = std::fs::read(file).map_err(|error| failed(error.to_string()))?;
    let text = actors::wire::text::decode(&bytes).map_err(|error| failed(error.to_string()))?;
    serde_json::from_str(&text).map_err(|error| failed(error.to_string()))
}
