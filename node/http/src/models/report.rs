//! Compares stored telemetry with a model, or drafts a model from it.

use std::collections::BTreeMap;

use actix_web::{web, HttpResponse};
use actors::payload::{component_of, DecodedPayload};
use dtdl::{DeviceModel, MismatchKind, ModelInference};
use node_api::models::{FieldMismatchCount, ModelDraft, ModelReport, SampleParams};

use crate::context::HttpRequestContext;
use crate::problem::{HttpProblem, ProblemKind};
use crate::sample;

const FIELDS_MAX: usize = 1_000;

/// A path, and what is wrong with its value.
type MismatchKey = (String, MismatchKind);

#[utoipa::path(get, path = "/api/v1/models/{id}/report", tag = "models", operation_id = "getModelReport",
    params(("id" = String, Path, description = "The model's DTMI"), SampleParams),
    responses((status = 200, description = "How the stored telemetry of the model's devices differs from it", body = ModelReport),
        (status = 404, description = "The tenant has no such model")))]
pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (model, rules) = (super::resolve(&context, &id)?, context.app.backend.rules());
    let decoders = &rules.schemas(context.tenant).decoders;
    let (mut mismatched, mut undecodable) = (0, 0);
    // Each count comes with the last device that added to it.
    let mut counts = BTreeMap::<MismatchKey, (FieldMismatchCount, String)>::new();
    let scan = sample::scan(&context, Some(super::has_model(&id)?), |device, row| {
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
        let found = mismatches(&model, component_of(&row.telemetry), &payload);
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
    Ok(HttpResponse::Ok().json(ModelReport {
        model: id.into_inner(),
        coverage,
        mismatched,
        undecodable,
        fields,
    }))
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

#[utoipa::path(get, path = "/api/v1/models/{id}/draft", tag = "models", operation_id = "inferModel",
    params(("id" = String, Path, description = "The DTMI for the draft"), SampleParams),
    responses((status = 200, description = "A model inferred from stored telemetry. It is not stored", body = ModelDraft)))]
pub async fn draft(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    if !dtdl::is_model_id(&id) {
        return Err(crate::respond::bad_param("id", &id, "a DTMI such as dtmi:acme:Pump;1"));
    }
    let rules = context.app.backend.rules();
    let decoders = &rules.schemas(context.tenant).decoders;
    let (mut inference, mut skipped) = (ModelInference::default(), 0);
    let scan = sample::scan(&context, None, |device, row| {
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
        let detail = format!("{} devices have {skipped} messages in this period, and none is an object with fields; check where, from and the decoders", coverage.devices);
        return Err(HttpProblem::new(ProblemKind::BadParameter, detail));
    }
    let (model, mut warnings) = inference.finish(&id);
    warnings.extend(
        (skipped > 0).then(|| format!("skipped {skipped} messages that are undecodable, wills or not objects")),
    );
    Ok(HttpResponse::Ok().json(ModelDraft {
        model,
        coverage,
        warnings,
    }))
}
