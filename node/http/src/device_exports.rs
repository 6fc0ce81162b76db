//! Lists devices in the form that an import accepts.

use actix_web::http::header::CACHE_CONTROL;
use actix_web::HttpResponse;
use actors::device::{CredentialsKind, RegistrationStatus, TwinSection};
use actors::id::DeviceKey;
use cluster::api::FoundDevice;
use cluster::state_kinds::{InExport, RowKind};
use futures::{StreamExt as _, TryStreamExt as _};
use node_api::credentials::CredentialsBody;
use node_api::device_imports::{DeviceExportPage, DeviceExportParams, DeviceRecord};
use node_auth::access::permission::Permission;

use super::auth::require_permission;
use super::context::{params, HttpRequestContext};
use super::problem::HttpProblem;
use super::{credentials, cursor, devices, query, twin};

/// Per request.
const CONCURRENT_READS: usize = 128;

#[utoipa::path(get, path = "/api/v1/device-exports", tag = "devices", operation_id = "exportDevices",
    params(DeviceExportParams),
    responses((status = 200, description = "A page of devices, which can be imported unchanged", body = DeviceExportPage)))]
pub async fn get(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let params: DeviceExportParams = params(&context.request)?;
    let filter = query::condition(None, params.condition.as_deref())?;
    let after = devices::after(&context, filter.as_ref(), params.cursor.as_deref())?;
    let limit = devices::limit_of(params.limit.as_deref())?;
    if params.credentials {
        require_permission(&context.principal, Permission::CredentialsManage)?;
        context.audit_read("credentials of devices");
    }
    context.reserve_page().await?;
    let page = devices::search(&context, filter.as_ref(), after, limit, true).await?;
    let items = futures::stream::iter(page.devices)
        .map(|found| record(&context, found, params.credentials))
        .buffered(CONCURRENT_READS);
    let page = DeviceExportPage {
        items: items.try_collect().await?,
        next: page
            .next
            .map(|after| cursor::write(context.tenant, filter.as_ref(), after)),
    };
    Ok(HttpResponse::Ok().insert_header((CACHE_CONTROL, "no-store")).json(page))
}

async fn record(
    context: &HttpRequestContext,
    FoundDevice { view, twin }: FoundDevice,
    with_credentials: bool,
) -> Result<DeviceRecord, HttpProblem> {
    let twin = match twin {
        None => devices::twin_of(context, &view).await?,
        twin => twin,
    };
    let document = |section: TwinSection| {
        let section = twin.as_ref().map(|twin| &twin.sections[section as usize]);
        section.filter(|section| section.json != "{}").map(twin::document)
    };
    let mut record = DeviceRecord {
        id: view.id.to_string(),
        ..DeviceRecord::default()
    };
    for kind in RowKind::ALL {
        match kind.lifecycle().export {
            InExport::Registration => {
                // An import would otherwise readmit a revoked device.
                let is_revoked = view.credentials == CredentialsKind::Issued(None);
                record.status = Some(if is_revoked {
                    RegistrationStatus::Disabled
                } else {
                    view.status
                });
                record.gateway = view.gateway.as_ref().map(ToString::to_string);
            }
            InExport::Twin => {
                record.tags = document(TwinSection::Tags).transpose()?;
                record.desired = document(TwinSection::Desired).transpose()?;
            }
            InExport::NotExported => {}
        }
    }
    if !with_credentials || view.credentials == CredentialsKind::None {
        return Ok(record);
    }
    let current = credentials::read_unaudited(context, &DeviceKey::new(context.tenant, view.id)).await?;
    match credentials::to_body(current.as_ref()) {
        CredentialsBody::None {} => {}
        // They change with every renewal, so an import would lock the device out.
        CredentialsBody::Issued { .. } => {}
        CredentialsBody::Authority {} => record.credentials = Some("authority".to_owned()),
        CredentialsBody::Keys {
            primary_key,
            secondary_key,
        } => (record.primary_key, record.secondary_key) = (primary_key, secondary_key),
        CredentialsBody::Thumbprints {
            primary_thumbprint,
            secondary_thumbprint,
        } => (record.primary_thumbprint, record.secondary_thumbprint) = (primary_thumbprint, secondary_thumbprint),
    }
    Ok(record)
}
