//! Compares stored telemetry with a model, or drafts a model from it.

use std::collections::BTreeMap;

use actors::payload::{component_of, DecodedPayload};
use dtdl::{DeviceModel, MismatchKind, ModelInference};
use node_api::models::{FieldMismatchCount, ModelDraft, ModelReport};
use node_backend::{TenantCallError, TenantClient};

use crate::sample::{self, TelemetrySample};

const FIELDS_MAX: usize = 1_000;

/// A path, and what is wrong with its value.
type MismatchKey = (String, MismatchKind);

#[derive(Debug, thiserror::Error)]
pub enum ModelDraftError {
    #[error(
        "{devices} devices have {skipped} messages in this period, and none is an object with fields; check where, \
         from and the decoders"
    )]
    NoFields { devices: u64, skipped: u64 },
    #[error(transparent)]
    Call(#[from] TenantCallError),
}

/// Counts the mismatches of the sample by field, the most frequent first.
pub async fn compare(
    client: TenantClient<'_>,
    id: &str,
    model: &DeviceModel,
    sample: TelemetrySample,
) -> Result<ModelReport, TenantCallError> {
    let rules = client.backend.rules();
    let decoders = &rules.schemas(client.tenant).decoders;
    let mut mismatched = 0;
    let mut undecodable = 0;
    // Each count comes with the last device that added to it.
    let mut counts = BTreeMap::<MismatchKey, (FieldMismatchCount, String)>::new();
    let scan = sample::scan(client, sample, |device, row| {
        if row.will {
            return;
        }
        let Ok(payload) = decoders
            .format_of(device, &row.telemetry)
            .decode(&row.telemetry, row.enqueued_at)
        else {
            undecodable += 1;
            return;
        };
        let found = mismatches(model, component_of(&row.telemetry), &payload);
        mismatched += u64::from(found.keys().any(|(_, kind)| *kind != MismatchKind::Missing));
        for (mut key, detail) in found {
            // Payloads that use data as keys must not crowd out the model's own fields.
            let limit = if key.1 == MismatchKind::Unknown {
                FIELDS_MAX
            } else {
                2 * FIELDS_MAX
            };
            if counts.len() >= limit && !counts.contains_key(&key) {
                key.0 = "*".to_owned();
            }
            let (count, last_device) = counts.entry(key).or_insert_with_key(|(field, kind)| {
                (
                    FieldMismatchCount {
                        field: field.clone(),
                        kind: kind.name().to_owned(),
                        count: 0,
                        devices: 0,
                        device: device.to_owned(),
                        seq: row.seq,
                        detail,
                    },
                    String::new(),
                )
            });
            count.count += 1;
            count.devices += u64::from(last_device != device);
            device.clone_into(last_device);
        }
    });
    let coverage = scan.await?;
    let mut fields: Vec<_> = counts.into_values().map(|(count, _)| count).collect();
    fields.sort_by_key(|field| std::cmp::Reverse(field.count));
    Ok(ModelReport {
        model: id.to_owned(),
        coverage,
        mismatched,
        undecodable,
        fields,
    })
}

/// Each mismatch of a message once, with its detail. A field is missing only if no reading has it.
fn mismatches(model: &DeviceModel, component: Option<&str>, payload: &DecodedPayload) -> BTreeMap<MismatchKey, String> {
    let mut found = BTreeMap::new();
    for mismatch in payload
        .items()
        .flat_map(|item| model.check_telemetry(component, item.body()))
    {
        let parts = mismatch.path.split('[').enumerate();
        let parts = parts.map(|(index, part)| part.trim_start_matches(|c: char| index > 0 && c.is_ascii_digit()));
        found
            .entry((parts.collect::<Vec<_>>().join("["), mismatch.kind))
            .or_insert((0, mismatch.detail))
            .0 += 1;
    }
    found.retain(|(_, kind), (count, _)| *kind != MismatchKind::Missing || *count >= payload.readings.len());
    found.into_iter().map(|(key, (_, detail))| (key, detail)).collect()
}

/// Infers a model with the DTMI `id` from the sample.
pub async fn draft(client: TenantClient<'_>, id: &str, sample: TelemetrySample) -> Result<ModelDraft, ModelDraftError> {
    let rules = client.backend.rules();
    let decoders = &rules.schemas(client.tenant).decoders;
    let mut inference = ModelInference::default();
    let mut skipped = 0;
    let scan = sample::scan(client, sample, |device, row| {
        let payload = decoders
            .format_of(device, &row.telemetry)
            .decode(&row.telemetry, row.enqueued_at)
            .unwrap_or_default();
        if row.will || !payload.items().all(|item| item.body().is_object()) {
            skipped += 1;
            return;
        }
        payload
            .items()
            .for_each(|item| inference.add(component_of(&row.telemetry), item.body()));
        payload
            .readings
            .iter()
            .flat_map(|reading| &reading.units)
            .for_each(|(field, unit)| inference.set_unit(field, unit));
    });
    let coverage = scan.await?;
    if coverage.messages == skipped {
        let devices = coverage.devices;
        return Err(ModelDraftError::NoFields { devices, skipped });
    }
    let (mut model, mut warnings) = inference.finish(id);
    model["comment"] = super::enforcement::draft_comment().into();
    warnings.extend(
        (skipped > 0).then(|| format!("skipped {skipped} messages that are undecodable, wills or not objects")),
    );
    Ok(ModelDraft {
        model,
        coverage,
        warnings,
    })
}
