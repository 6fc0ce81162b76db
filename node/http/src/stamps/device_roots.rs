//! The endpoints for the device CAs that have moved here with a tenant.

use actix_web::{web, HttpResponse};
use node_api::stamps::{DeviceRootList, DeviceRootView};
use node_auth::tls::{decode_root, CertificateInfo};

use super::replication::tenant;
use super::service;
use crate::context::HttpRequestContext;
use crate::problem::HttpProblem;

#[utoipa::path(get, path = "/api/v1/tenants/{name}/device-roots", tag = "stamps", operation_id = "listDeviceRoots",
    params(("name" = String, Path, description = "Tenant name")),
    responses((status = 200, description = "The device CAs of other stamps that are trusted for the tenant", body = DeviceRootList)))]
pub async fn list(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let tenant = tenant(&context, &name).await?;
    let mut items = Vec::new();
    for (record, followed) in service(&context)?.device_roots(tenant.id) {
        let read = |root: &String| CertificateInfo::read(&decode_root(root).ok()?).ok();
        items.extend(record.roots.keys().filter_map(read).map(|it| DeviceRootView {
            stamp: record.stamp.clone(),
            followed,
            subject: it.subject,
            sha256: it.sha256,
        }));
    }
    Ok(HttpResponse::Ok().json(DeviceRootList { items }))
}

#[utoipa::path(delete, path = "/api/v1/tenants/{name}/device-roots/{stamp}", tag = "stamps", operation_id = "forgetDeviceRoots",
    params(("name" = String, Path, description = "Tenant name"),
        ("stamp" = String, Path, description = "A stamp that no longer replicates the tenant")),
    responses((status = 204, description = "The device CAs of that stamp are no longer trusted for the tenant")))]
pub async fn forget(
    context: HttpRequestContext,
    path: web::Path<(String, String)>,
) -> Result<HttpResponse, HttpProblem> {
    let (name, stamp) = path.into_inner();
    let tenant = tenant(&context, &name).await?;
    service(&context)?
        .forget_device_roots(tenant.id, &stamp, context.actor())
        .await?;
    Ok(HttpResponse::NoContent().finish())
}
