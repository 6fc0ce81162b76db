//! Installs the rules, tables and decoders from upstream in the edge's catalog.

use actors::id::TenantId;
use actors::rules::DetectorKind;
use cluster::api::digest_of;
use cluster::catalog::{DefinitionChange, DefinitionKind};
use serde_json::{Map, Value};

use super::EdgeUplink;
use crate::calls::administer;
use crate::protocol::{EdgeDefinition, EdgeError, EdgeRequest};
use crate::Result;

const DESTINATION_KINDS: [&str; 4] = ["webhook", "email", "mqtt", "kafka"];

impl EdgeUplink {
    /// `known` is the list that upstream last sent.
    pub(super) async fn sync_definitions(&self, known: &mut Vec<EdgeDefinition>) -> Result<()> {
        if !self.work.borrow().has_rules {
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
            .chain(installed.all(DefinitionKind::Decoder));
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
