//! Installs the rules, tables, decoders and profiles from upstream in the edge's catalog.

use std::time::Duration;

use actors::id::TenantId;
use actors::level::Level;
use actors::rules::DetectorKind;
use cluster::api::digest_of;
use cluster::catalog::{DefinitionChange, DefinitionKind};
use serde_json::{Map, Value};
use tokio::time::Instant;

use super::EdgeUplink;
use crate::calls::administer;
use crate::protocol::{EdgeDefinition, EdgeError, EdgeRequest};
use crate::Result;

const DESTINATION_KINDS: [&str; 4] = ["webhook", "email", "mqtt", "kafka"];
/// A notification that takes longer fails its poll, which causes a resync.
const NOTIFICATION_DELAY_MAX: Duration = Duration::from_secs(30);

/// The list that upstream last sent.
///
/// Upstream selects it by the edge's devices, which the edge reads at another instant. If a device was away for just
/// that instant, the list lacks its rules while its mirror shows no change. The only sign is a notification soon after.
#[derive(Default)]
pub(super) struct KnownDefinitions {
    list: Vec<EdgeDefinition>,
    /// Whether the current round of synchronization has fetched a list that may have this defect.
    is_new: bool,
    unsettled_until: Option<Instant>,
}

impl KnownDefinitions {
    /// Whether a notification that has arrived by now may concern a change that raced with the list.
    pub(super) fn is_unsettled(&self) -> bool {
        self.unsettled_until > Some(Instant::now())
    }

    pub(super) fn end_round(&mut self) {
        if std::mem::take(&mut self.is_new) {
            self.unsettled_until = Some(Instant::now() + NOTIFICATION_DELAY_MAX);
        }
    }
}

impl EdgeUplink {
    pub(super) async fn sync_definitions(&self, known: &mut KnownDefinitions) -> Result<()> {
        known.is_new = true;
        self.install_definitions(&mut known.list).await
    }

    /// Fetches the list again. An unchanged one does not extend the time in which notifications cause this.
    pub(super) async fn confirm_definitions(&self, known: &mut KnownDefinitions) -> Result<()> {
        let before = digest_of(&known.list);
        self.install_definitions(&mut known.list).await?;
        known.is_new |= digest_of(&known.list) != before;
        Ok(())
    }

    async fn install_definitions(&self, known: &mut Vec<EdgeDefinition>) -> Result<()> {
        if !self.work.borrow().has_definitions {
            known.clear();
        } else if let Some(new) = self
            .request(EdgeRequest::Definitions {
                digest: digest_of(known),
            })
            .await?
        {
            *known = new;
        }
        let installed = self.cluster.definitions().borrow().clone();
        let mut failure = Ok(());
        let obsolete = installed
            .all(DefinitionKind::Rule)
            .chain(installed.all(DefinitionKind::Table))
            .chain(installed.all(DefinitionKind::Decoder))
            .chain(installed.all(DefinitionKind::Profile));
        for (at, _) in
            obsolete.filter(|((_, kind, name), _)| !known.iter().any(|it| (it.kind, &it.name) == (*kind, name)))
        {
            administer(
                &self.cluster,
                None,
                Box::new(DefinitionChange::Remove { at: at.clone() }),
            )
            .await?;
        }
        for EdgeDefinition { kind, name, mut text } in known.iter().cloned() {
            let lacks_level = || kind == DefinitionKind::Profile && self.cluster.level() < Level::PROFILES;
            if lacks_level() {
                self.finish_upgrade("install a profile").await;
            }
            if lacks_level() {
                return Err(EdgeError::Unavailable(format!(
                    "the profile {name} waits until the edge has raised its feature level"
                )));
            }
            if kind == DefinitionKind::Rule {
                text = local_rule(&text, &*self.settings.has_destination);
                if self.cluster.level() < DetectorKind::Routine.level() {
                    DetectorKind::fall_back_to_range(&mut text);
                }
                if let Err(reason) = actors::rules::Rule::compile(&name, 0, &text) {
                    failure = Err(EdgeError::Invalid(format!(
                        "{name} may need a newer version on the edge: {reason}"
                    )));
                    continue;
                }
            }
            let put = DefinitionChange::put((TenantId::DEFAULT, kind, name), text, None);
            if installed.unchanged_by(&put).is_none() {
                administer(&self.cluster, None, Box::new(put)).await?;
            }
        }
        self.track("install a rule", failure);
        Ok(())
    }
}

/// Removes `run_at` from a rule, and the actions that upstream runs: jobs, and destinations that the edge lacks.
fn local_rule(text: &str, has_destination: &dyn Fn(&str) -> bool) -> String {
    let mut rule: Map<String, Value> = serde_json::from_str(text).unwrap_or_default();
    rule.remove("run_at");
    for key in ["then", "after"] {
        if let Some(Value::Array(actions)) = rule.get_mut(key) {
            actions.retain(|action| action["job"].is_null() && destination(action).is_none_or(has_destination));
        }
    }
    if !rule
        .get("then")
        .and_then(Value::as_array)
        .is_some_and(|actions| actions.iter().any(|it| destination(it).is_some()))
    {
        rule.remove("remind");
    }
    Value::Object(rule).to_string()
}

fn destination(action: &Value) -> Option<&str> {
    DESTINATION_KINDS.into_iter().find_map(|kind| action[kind].as_str())
}
