//! Controls that every node must meet: TLS, encryption, the age of keys and certificates, and retention.

use std::time::Duration;

use actors::wire::duration::show;
use node_api::security::{ClusterSecurityView, NodeSecurityView};

use super::finding::{about, check, is_valid_for, is_within, unknown, ControlEvidence, ControlResult};
use super::ComplianceArgs;
use crate::failure::CliError;

const CERTIFICATE_VALIDITY_MIN: Duration = Duration::from_secs(14 * 86_400);

pub fn controls(view: &Result<ClusterSecurityView, CliError>, args: &ComplianceArgs) -> Vec<ControlResult> {
    let control = |id, requirement: &str, collect: &dyn Fn(&NodeSecurityView) -> Vec<ControlEvidence>| {
        let evidence = view.as_ref().map_err(Clone::clone).map(|view| {
            let known = view
                .nodes
                .iter()
                .flat_map(|it| about(format!("node {}", it.node), collect(it)));
            known
                .chain(
                    view.unavailable
                        .iter()
                        .map(|node| unknown(format!("node {node} is unavailable"))),
                )
                .collect()
        });
        ControlResult::new(id, requirement, evidence)
    };
    let is_alone = view.as_ref().is_ok_and(|it| it.nodes.len() + it.unavailable.len() == 1);
    vec![
        control("production-mode", "Every device must authenticate.", &|it| {
            either(it.settings.production, "production mode", "development mode")
        }),
        control(
            "tls-clients",
            "Clients on other hosts can connect only with TLS.",
            &client_tls,
        ),
        control("tls-peers", "Nodes communicate with mutual TLS.", &|it| {
            if is_alone {
                vec![check(true, "it is the only node")]
            } else {
                either(
                    it.settings.peer_tls,
                    "TLS is required",
                    "tls.peer_mode is not \"require\"",
                )
            }
        }),
        control(
            "node-certificates",
            "Node certificates are valid for 14 more days.",
            &certificates,
        ),
        control("storage-encryption", "The log and the state are encrypted.", &|it| {
            if it.storage.enabled {
                either(
                    it.storage.complete,
                    "all data is encrypted with AES-256",
                    "older data is not encrypted",
                )
            } else {
                vec![check(false, "storage.encryption is off")]
            }
        }),
        control(
            "backup-encryption",
            "New backup data is encrypted.",
            &|it| match it.settings.backup_encryption {
                Some(is_on) => either(is_on, "encrypted with AES-256-GCM", "backup.encryption is off"),
                None => vec![check(false, "backups are not configured")],
            },
        ),
        control(
            "object-store-encryption",
            "New archive files and uploads are encrypted.",
            &object_stores,
        ),
        control(
            "key-age",
            &format!("Encryption keys are at most {} old.", show(args.max_key_age)),
            &|it| key_age(it, args.max_key_age),
        ),
        control(
            "retention",
            &format!("Audit records are retained for {}.", show(args.since)),
            &|it| {
                let [audit, telemetry] =
                    [it.settings.audit_retention_secs, it.settings.telemetry_retention_secs].map(Duration::from_secs);
                let size = it.settings.telemetry_retention_bytes.map(node_config::bytes::show);
                let size = size.map_or_else(String::new, |size| format!(" or {size}"));
                vec![check(
                    audit >= args.since,
                    format!("audit records {}, telemetry {}{size}", show(audit), show(telemetry)),
                )]
            },
        ),
        control("static-token", "No token without an expiry is configured.", &|it| {
            let mut evidence = either(
                !it.settings.operator_token,
                "no operator token",
                "security.operator_token is set",
            );
            evidence.extend(
                it.settings
                    .oidc_issuer
                    .iter()
                    .map(|issuer| check(true, format!("single sign-on with {issuer}"))),
            );
            evidence
        }),
    ]
}

fn either(holds: bool, if_true: &str, if_false: &str) -> Vec<ControlEvidence> {
    vec![check(holds, if holds { if_true } else { if_false })]
}

fn client_tls(NodeSecurityView { settings, .. }: &NodeSecurityView) -> Vec<ControlEvidence> {
    let mut evidence = either(
        !settings.tls_listeners.is_empty(),
        &format!("TLS on {}", settings.tls_listeners.join(", ")),
        "no listener uses TLS",
    );
    evidence.extend(
        settings
            .remote_plaintext_listeners
            .iter()
            .map(|it| check(false, format!("{it} is reachable without TLS"))),
    );
    evidence
}

fn certificates(node: &NodeSecurityView) -> Vec<ControlEvidence> {
    let all = node.settings.certificates.iter().map(|it| {
        check(
            is_valid_for(&it.expires_at, CERTIFICATE_VALIDITY_MIN),
            format!("{} expires at {}, SHA-256 {}", it.key, it.expires_at, it.sha256),
        )
    });
    all.chain(
        node.settings
            .certificates
            .is_empty()
            .then(|| unknown("it has no certificate")),
    )
    .collect()
}

fn object_stores(node: &NodeSecurityView) -> Vec<ControlEvidence> {
    let all = node
        .settings
        .object_stores
        .iter()
        .map(|it| match &it.server_side_encryption {
            Some(kind) => check(true, format!("{} requests server-side encryption ({kind})", it.name)),
            None => unknown(format!(
                "{}.server_side_encryption is not set; the bucket or disk may encrypt by default",
                it.name
            )),
        });
    all.chain(
        node.settings
            .object_stores
            .is_empty()
            .then(|| check(true, "it has neither an archive nor uploads")),
    )
    .collect()
}

fn key_age(NodeSecurityView { storage, settings, .. }: &NodeSecurityView, max: Duration) -> Vec<ControlEvidence> {
    let (Some(root), Some(since), Some(created)) =
        (&storage.root_key, &storage.root_key_since, &storage.data_key_created_at)
    else {
        return vec![unknown("the age of keys is recorded only with storage.encryption")];
    };
    let stored = settings.kms.as_ref().map_or("without a KMS".to_owned(), |provider| {
        format!("wrapped by a KMS ({provider})")
    });
    vec![
        check(
            is_within(since, max),
            format!("root key {root}, {stored}, encrypts this node's data since {since}"),
        ),
        check(
            is_within(created, max),
            format!("the data key was created at {created}"),
        ),
    ]
}
