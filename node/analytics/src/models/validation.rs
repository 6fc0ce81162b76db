//! Rejects or reports desired properties, method calls and jobs that contradict the model of a device.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use actors::device::jobs::JobAction;
use actors::device::{mark_components, SectionWrite, TwinSection};
use actors::expr::{Expr, ExprDialect, ExprParseError, FieldPath, NameRoot};
use actors::id::{DeviceId, DeviceKey};
use cluster::api::{CountQuery, DeviceQuery};
use dtdl::{DeviceModel, FieldMismatch, ModelLibrary};
use futures::StreamExt as _;
use node_api::models::ModelEnforcement;
use node_backend::{TenantCallError, TenantClient};
use serde_json::Value;

use super::enforcement::enforcement;
use super::model_of;

const CONCURRENT_READS: usize = 64;
/// For longer lists, a search is faster than reading each twin.
const READ_TWINS_MAX: usize = 1_000;

#[derive(Debug, thiserror::Error)]
pub enum ModelCheckError {
    /// There is at least one mismatch. The paths of properties start with `desired.`.
    #[error("the write contradicts model {model}")]
    Mismatch {
        model: String,
        mismatches: Vec<FieldMismatch>,
    },
    #[error(transparent)]
    Condition(#[from] ExprParseError),
    #[error(transparent)]
    Call(#[from] TenantCallError),
}

/// What is wrong with a write that is accepted nevertheless.
#[derive(Debug, Default)]
pub struct ModelFindings {
    /// For each model that only reports. The paths are as in [`ModelCheckError::Mismatch`].
    pub reported: BTreeMap<String, Vec<FieldMismatch>>,
}

/// What an operator sends to devices.
pub enum DeviceWrite<'a> {
    Desired(Value),
    Method(&'a str, Value),
}

impl<'a> DeviceWrite<'a> {
    /// `None` for actions that models do not describe.
    pub fn of_job(action: &'a JobAction) -> Option<Self> {
        match action {
            JobAction::Twin { desired, .. } => serde_json::from_str(desired.as_ref()?).ok().map(Self::Desired),
            JobAction::Method { name, payload, .. } => Some(Self::Method(name, serde_json::from_str(payload).ok()?)),
            _ => None,
        }
    }

    fn mismatches(&self, model: &DeviceModel) -> Vec<FieldMismatch> {
        let (section, mut mismatches) = match self {
            Self::Desired(patch) => ("desired.", model.check_desired(patch)),
            Self::Method(name, payload) => ("", model.check_command(name, payload)),
        };
        for mismatch in &mut mismatches {
            mismatch.path.insert_str(0, section);
        }
        mismatches
    }
}

/// Checks each write against the models of the devices that would receive it.
pub struct ModelValidator<'a> {
    pub client: TenantClient<'a>,
    pub models: Arc<ModelLibrary>,
}

impl ModelValidator<'_> {
    /// Also adds the marker to each component of the device's model in the desired properties.
    pub async fn check_twin(
        &self,
        device: &DeviceKey,
        writes: &mut [SectionWrite],
    ) -> Result<ModelFindings, ModelCheckError> {
        let Some(write) = writes.iter_mut().find(|write| write.section == TwinSection::Desired) else {
            return Ok(ModelFindings::default());
        };
        let twin = self.client.twin(device).await?;
        // The device actor explains what is wrong with a malformed document.
        let (Some(model), Ok(mut patch @ Value::Object(_))) = (
            twin.model.and_then(|id| self.models.get(&id)),
            serde_json::from_str(&write.json),
        ) else {
            return Ok(ModelFindings::default());
        };
        mark_components(&model, write);
        remove_unchanged(
            &mut patch,
            &serde_json::from_str(&twin.sections[TwinSection::Desired as usize].json).unwrap_or_default(),
        );
        self.check([model], &DeviceWrite::Desired(patch))
    }

    pub async fn check_devices(
        &self,
        devices: &[DeviceId],
        write: &DeviceWrite<'_>,
    ) -> Result<ModelFindings, ModelCheckError> {
        let mut models = BTreeMap::new();
        if devices.len() > READ_TWINS_MAX {
            let devices = BTreeSet::from_iter(devices);
            for model in self.models_in_use(None).await? {
                if !write.mismatches(&model).is_empty() && self.has_any_device(&model, &devices).await? {
                    models.insert(model.id.clone(), model);
                }
            }
        } else {
            let reads = futures::stream::iter(devices)
                .map(async |id| model_of(self.client, &DeviceKey::new(self.client.tenant, id.clone())).await);
            let mut reads = reads.buffer_unordered(CONCURRENT_READS);
            while let Some(model) = reads.next().await {
                models.extend(model?.map(|model| (model.id.clone(), model)));
            }
        }
        self.check(models.into_values(), write)
    }

    /// Validates a write for all devices that satisfy `condition`. Empty selects all.
    pub async fn check_fleet(
        &self,
        condition: &str,
        write: &DeviceWrite<'_>,
    ) -> Result<ModelFindings, ModelCheckError> {
        let filter = (!condition.is_empty()).then(|| Expr::parse_from_peer(condition, ExprDialect::Device));
        self.check(self.models_in_use(filter.transpose()?).await?, write)
    }

    fn check(
        &self,
        models: impl IntoIterator<Item = Arc<DeviceModel>>,
        write: &DeviceWrite<'_>,
    ) -> Result<ModelFindings, ModelCheckError> {
        let (definitions, mut findings) = (self.client.backend.definitions(), ModelFindings::default());
        for model in models {
            let (mismatches, model) = (write.mismatches(&model), model.id.clone());
            if mismatches.is_empty() {
                continue;
            }
            if enforcement(&definitions, self.client.tenant, &model) == ModelEnforcement::Enforce {
                return Err(ModelCheckError::Mismatch { model, mismatches });
            }
            findings.reported.insert(model, mismatches);
        }
        Ok(findings)
    }

    async fn models_in_use(&self, filter: Option<Expr>) -> Result<Vec<Arc<DeviceModel>>, ModelCheckError> {
        let by = vec![FieldPath {
            root: NameRoot::Model,
            steps: Vec::new(),
        }];
        let query = CountQuery::new(self.client.tenant, filter, by);
        let count = self.client.backend.count_devices(query, self.client.remaining());
        let count = self.client.finish(count).await.map_err(TenantCallError::Read)?;
        let ids = count
            .groups
            .keys()
            .flatten()
            .flat_map(|label| serde_json::from_str::<String>(label));
        Ok(ids.filter_map(|id| self.models.get(&id)).collect())
    }

    async fn has_any_device(
        &self,
        model: &DeviceModel,
        devices: &BTreeSet<&DeviceId>,
    ) -> Result<bool, ModelCheckError> {
        let mut after = None;
        loop {
            let query = DeviceQuery {
                tenant: self.client.tenant,
                after,
                limit: 1000,
                filter: Some(super::has_model(&model.id)?),
            };
            let page = self.client.find_devices(query, false).await?;
            let is_found = page.devices.iter().any(|found| devices.contains(&found.view.id));
            if is_found || page.next.is_none() {
                return Ok(is_found);
            }
            after = page.next;
        }
    }
}

/// Clients write back whole documents, which may contain forced values or those of a firmware job.
fn remove_unchanged(patch: &mut Value, stored: &Value) {
    if let Value::Object(members) = patch {
        members.retain(|name, value| *value != stored[name]);
        members
            .iter_mut()
            .for_each(|(name, value)| remove_unchanged(value, &stored[name]));
    }
}
