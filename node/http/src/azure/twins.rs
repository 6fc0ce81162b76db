//! Azure's twin endpoints: applications write tags and desired properties, and read reported properties.

use actix_web::http::header::ETAG;
use actix_web::{web, HttpResponse};
use actors::device::{
    Command, DeviceView, SectionView, SectionWrite, TwinMatch, TwinSection, TwinView, WriteMode, WriteOrigin,
};
use actors::id::DeviceKey;
use actors::time::Timestamp;
use actors::wire::azure::to_azure_version;
use node_base::rfc3339;
use serde::Deserialize;
use serde_json::{json, Map, Value};

use super::super::body::{HttpRequestBody, JSON};
use super::super::context::HttpRequestContext;
use super::super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::devices::{authentication_type, connection_state, last_activity, read};
use super::{check_module, etag_mismatch, if_match, is_patch, with_ids, AzureIfMatch};

/// The writable fields of a twin. Other fields are ignored, because clients send back what they have read.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AzureTwinBody {
    module_id: Option<String>,
    tags: Option<Map<String, Value>>,
    properties: Option<AzureTwinProperties>,
}

#[derive(Debug, Default, Deserialize)]
struct AzureTwinProperties {
    desired: Option<Map<String, Value>>,
}

impl AzureTwinBody {
    /// Returns whether the body sets nothing, so that a new device's twin needs no write.
    pub(super) fn is_empty(&self) -> bool {
        let properties = self.properties.as_ref();
        let desired = properties.and_then(|properties| properties.desired.as_ref());
        let mut sections = [self.tags.as_ref(), desired].into_iter().flatten();
        sections.all(Map::is_empty)
    }
}

pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    twin_response(&context, &context.device(&id)?).await
}

/// Like [`patch`], for clients that cannot send PATCH.
pub async fn post(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    if is_patch(&context.request) {
        patch(context, id, body).await
    } else {
        let detail = "to update a twin, use PATCH, or POST with X-HTTP-Method-Override: PATCH";
        let mut problem = HttpProblem::new(ProblemKind::MethodNotAllowed, detail);
        problem.allow = Some("GET, PATCH, PUT".to_owned());
        Err(problem)
    }
}

/// Merges the body into the twin: null removes a field, and omitted fields are unchanged.
pub async fn patch(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    write(&context, &id, &body, WriteMode::Merge).await
}

/// Replaces tags and desired properties; omitted fields are removed.
pub async fn put(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    write(&context, &id, &body, WriteMode::Replace).await
}

async fn write(
    context: &HttpRequestContext,
    id: &str,
    body: &HttpRequestBody,
    mode: WriteMode,
) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(id)?;
    let body: AzureTwinBody = body.object(&[JSON])?;
    change(context, &device, body, mode, &if_match(context.headers())).await?;
    twin_response(context, &device).await
}

pub(super) async fn change(
    context: &HttpRequestContext,
    device: &DeviceKey,
    body: AzureTwinBody,
    mode: WriteMode,
    condition: &AzureIfMatch,
) -> Result<(), HttpProblem> {
    check_module(device, body.module_id.as_deref())?;
    let condition = match condition {
        AzureIfMatch::Absent | AzureIfMatch::Any => None,
        AzureIfMatch::Tag(tag) => Some(read_tag(tag).ok_or_else(etag_mismatch)?),
    };
    let desired = body
        .properties
        .and_then(|properties| properties.desired)
        .map(|mut desired| {
            // Drop the read-only fields that clients send back.
            desired.retain(|name, _| name != "$metadata" && name != "$version");
            desired
        });
    let sections = [(TwinSection::Tags, body.tags), (TwinSection::Desired, desired)];
    let section_writes = sections.into_iter().filter_map(|(section, given)| {
        let given = match (given, mode) {
            (None, WriteMode::Merge) => return None,
            (given, _) => given.unwrap_or_default(),
        };
        Some(SectionWrite {
            section,
            mode,
            json: Value::Object(given).to_string(),
        })
    });
    let mut writes: Vec<_> = section_writes.collect();
    if let Some(validator) = crate::models::validator(context)? {
        crate::models::findings::report(context, &validator.check_twin(device, &mut writes).await?);
    }
    let command = Command::UpdateTwin {
        origin: WriteOrigin::Operator,
        writes,
        condition,
    };
    context.call(device, command, AccessKind::Write).await.map(drop)
}

async fn twin_response(context: &HttpRequestContext, device: &DeviceKey) -> Result<HttpResponse, HttpProblem> {
    let view = read(context, device).await?;
    let twin = context.client().twin(device).await?;
    let tag = format!("\"{}\"", tag(&twin));
    Ok(HttpResponse::Ok()
        .insert_header((ETAG, tag))
        .json(twin_json(&view, &twin)?))
}

/// Returns the etag. It covers only tags and desired properties, so that device reports cause no conflicts.
fn tag(twin: &TwinView) -> String {
    let [tags, desired, _] = &twin.sections;
    format!("{}-{}", tags.version, desired.version)
}

fn read_tag(text: &str) -> Option<TwinMatch> {
    let (tags, desired) = text.split_once('-')?;
    Some(TwinMatch::Operators {
        tags: tags.parse().ok()?,
        desired: desired.parse().ok()?,
    })
}

/// Renders a twin in Azure's format, including the device's registry fields.
pub(super) fn twin_json(view: &DeviceView, twin: &TwinView) -> Result<Value, HttpProblem> {
    let [tags, desired, reported] = &twin.sections;
    let document = json!({
        "etag": tag(twin),
        "deviceEtag": view.etag.to_string(),
        "status": view.status,
        "statusUpdateTime": rfc3339::text(view.updated_at),
        "connectionState": connection_state(view),
        "lastActivityTime": last_activity(view),
        "cloudToDeviceMessageCount": view.messages,
        "modelId": twin.model.as_deref().unwrap_or_default(),
        "authenticationType": authentication_type(view),
        "version": to_azure_version(twin.twin_version),
        "tags": document(tags)?,
        "properties": {
            "desired": properties(desired, view.created_at)?,
            "reported": properties(reported, view.created_at)?,
        },
        "capabilities": { "iotEdge": false },
    });
    Ok(with_ids(&view.id, document))
}

/// Renders a section with its `$version` and `$metadata`.
fn properties(section: &SectionView, created: Timestamp) -> Result<Map<String, Value>, HttpProblem> {
    let mut document = document(section)?;
    let at = rfc3339::text(section.updated_at.unwrap_or(created));
    let version = to_azure_version(section.version);
    let change = match section.section {
        TwinSection::Desired => json!({ "$lastUpdated": at, "$lastUpdatedVersion": version }),
        TwinSection::Reported | TwinSection::Tags => json!({ "$lastUpdated": at }),
    };
    document.insert("$metadata".into(), metadata(&document, &change));
    document.insert("$version".into(), version.into());
    Ok(document)
}

/// Builds `$metadata` for every nesting level, because clients misread a field that has none. Each field gets the
/// section's update time, since per-field times are not stored.
fn metadata(document: &Map<String, Value>, change: &Value) -> Value {
    let own = change.as_object().into_iter().flatten();
    let own = own.map(|(name, value)| (name.clone(), value.clone()));
    let of_members = document.iter().map(|(name, member)| {
        let below = match member {
            Value::Object(below) => metadata(below, change),
            _ => change.clone(),
        };
        (name.clone(), below)
    });
    Value::Object(of_members.chain(own).collect())
}

fn document(section: &SectionView) -> Result<Map<String, Value>, HttpProblem> {
    serde_json::from_str(&section.json).map_err(|error| {
        tracing::error!(section = section.section.name(), %error, "a stored twin section is not a JSON object");
        HttpProblem::new(
            ProblemKind::Internal,
            "a stored twin section is not a JSON object; report this as a bug",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// .NET clients call `Reported["battery"].GetLastUpdated()` and use the metadata to parse nested objects.
    #[test]
    fn metadata_is_present_at_every_level() {
        let view = |section| SectionView {
            section,
            version: 4,
            updated_at: Some(Timestamp(0)),
            json: r#"{"battery":{"level":80,"cells":[1,{"a":2}]},"on":true}"#.into(),
        };
        let rendered = |section| Value::Object(properties(&view(section), Timestamp(0)).unwrap());
        for section in [TwinSection::Reported, TwinSection::Desired] {
            let rendered = rendered(section);
            assert_eq!(rendered["$version"], 5);
            for member in ["", "/battery", "/battery/level", "/battery/cells", "/on"] {
                let of_member = rendered.pointer(&format!("/$metadata{member}")).unwrap();
                assert!(of_member["$lastUpdated"].is_string(), "{section:?} {member}");
                let version = &of_member["$lastUpdatedVersion"];
                assert_eq!(
                    version.as_u64(),
                    (section == TwinSection::Desired).then_some(5),
                    "{member}"
                );
            }
        }
    }
}
