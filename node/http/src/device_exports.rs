//! Lists devices and their modules in the form that an import accepts.

use actix_web::http::header::CACHE_CONTROL;
use actix_web::HttpResponse;
use actors::device::{CredentialsKind, DeviceCredentials, Login, PasswordHash, RegistrationStatus, TwinSection};
use actors::expr::{Expr, ExprDialect};
use actors::id::{DeviceId, DeviceKey};
use actors::level::Level;
use cluster::api::{FoundDevice, FoundPage};
use cluster::state_kinds::{InExport, RowKind};
use futures::{StreamExt as _, TryStreamExt as _};
use node_api::credentials::CredentialsBody;
use node_api::device_imports::{DeviceExportPage, DeviceExportParams, DeviceRecord, ExportOmissions};
use node_auth::access::permission::Permission;

use super::auth::require_permission;
use super::context::{params, HttpRequestContext};
use super::problem::HttpProblem;
use super::{credentials, cursor, devices, query, twin};

/// Per request.
const CONCURRENT_READS: usize = 128;
/// A page ends with the device whose modules exceed this size.
const PAGE_BYTES: usize = 6 << 20;
/// The assumed size of a record without its twin.
const RECORD_BYTES: usize = 256;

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
    // Without a condition, one search finds the modules too. A condition selects devices, whose modules are listed.
    let everything = (params.complete && filter.is_none() && context.app.backend.level() >= Level::SECURITY)
        .then(|| Expr::parse("identity != 'enrollment'", ExprDialect::Device).expect("the expression is valid"));
    let lists_modules = params.complete && filter.as_ref().is_some_and(|filter| !filter.names_identity_kind());
    let page = devices::search(&context, filter.as_ref().or(everything.as_ref()), after, limit, true).await?;
    let (mut page, after) = records(&context, page, lists_modules, &params).await?;
    page.next = after.map(|after| cursor::write(context.tenant, filter.as_ref(), after));
    Ok(HttpResponse::Ok().insert_header((CACHE_CONTROL, "no-store")).json(page))
}

/// Also returns the device after which the next page starts. Few records are read at a time, because the size of a
/// page with modules is not known in advance.
async fn records(
    context: &HttpRequestContext,
    page: FoundPage,
    lists_modules: bool,
    params: &DeviceExportParams,
) -> Result<(DeviceExportPage, Option<DeviceId>), HttpProblem> {
    let groups = futures::stream::iter(page.devices).map(|found| with_modules(context, found, lists_modules));
    let mut groups = groups.buffered(CONCURRENT_READS);
    let (mut result, mut bytes) = (DeviceExportPage::default(), 0);
    loop {
        let (mut found, mut last) = (Vec::new(), None);
        while found.len() < CONCURRENT_READS {
            let Some(group) = groups.try_next().await? else { break };
            last = Some(group[0].view.id.clone());
            found.extend(group);
        }
        if found.is_empty() {
            return Ok((result, page.next));
        }
        let reads = found.into_iter().map(|it| record(context, it, params));
        for (record, omitted) in futures::future::try_join_all(reads).await? {
            let sections = [&record.tags, &record.desired].into_iter().flatten();
            bytes += RECORD_BYTES + sections.map(|json| json.get().len()).sum::<usize>();
            result.items.push(record);
            result.omitted += omitted;
        }
        if lists_modules && bytes > PAGE_BYTES {
            return Ok((result, last));
        }
    }
}

/// The device comes first.
async fn with_modules(
    context: &HttpRequestContext,
    device: FoundDevice,
    lists_modules: bool,
) -> Result<Vec<FoundDevice>, HttpProblem> {
    let key = DeviceKey::new(context.tenant, device.view.id.clone());
    let mut group = vec![device];
    if lists_modules {
        let modules = devices::modules(context, &key).await?.registered;
        group.extend(modules.into_iter().map(|view| FoundDevice { view, twin: None }));
    }
    Ok(group)
}

async fn record(
    context: &HttpRequestContext,
    FoundDevice { view, twin }: FoundDevice,
    params: &DeviceExportParams,
) -> Result<(DeviceRecord, ExportOmissions), HttpProblem> {
    let with_credentials =
        params.credentials && (params.complete || !matches!(view.credentials, CredentialsKind::Issued(_)));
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
                // Without its credentials, an import would readmit a revoked device.
                let is_revoked = view.credentials == CredentialsKind::Issued(None);
                record.status = Some(if is_revoked && !with_credentials {
                    RegistrationStatus::Disabled
                } else {
                    view.status
                });
                record.gateway = view.gateway.as_ref().map(ToString::to_string);
                record.login = view.login().and_then(Login::as_name).map(str::to_owned);
                record.profile = view.profile_name().map(str::to_owned);
            }
            InExport::Twin => {
                record.tags = document(TwinSection::Tags).transpose()?;
                record.desired = document(TwinSection::Desired).transpose()?;
            }
            InExport::NotExported => {}
        }
    }
    let has_credentials = view.credentials != CredentialsKind::None;
    let omitted = ExportOmissions {
        credentials: u64::from(has_credentials && !with_credentials),
        reported_properties: u64::from(document(TwinSection::Reported).is_some()),
        models: u64::from(twin.as_ref().is_some_and(|twin| twin.model.is_some())),
        enrollments: u64::from(view.enrolled.is_some()),
        login_tokens: u64::from(view.login().is_some_and(Login::is_token)),
    };
    if has_credentials && with_credentials {
        let current = credentials::read_unaudited(context, &DeviceKey::new(context.tenant, view.id)).await?;
        add_credentials(&mut record, current.as_ref());
        if let Some(DeviceCredentials::Issued(issued)) = current {
            add_credentials(&mut record, issued.bootstrap().as_ref());
        }
    }
    Ok((record, omitted))
}

fn add_credentials(record: &mut DeviceRecord, credentials: Option<&DeviceCredentials>) {
    match credentials::to_body(credentials) {
        CredentialsBody::None {} => {}
        CredentialsBody::Issued { certificates } => record.certificates = Some(certificates),
        CredentialsBody::Authority {} => record.credentials = Some("authority".to_owned()),
        CredentialsBody::Password { .. } => {
            record.password_hash = crate::passwords::stored_hash(credentials).map(PasswordHash::to_text);
        }
        CredentialsBody::Keys {
            primary_key,
            secondary_key,
        } => (record.primary_key, record.secondary_key) = (primary_key, secondary_key),
        CredentialsBody::Thumbprints {
            primary_thumbprint,
            secondary_thumbprint,
        } => (record.primary_thumbprint, record.secondary_thumbprint) = (primary_thumbprint, secondary_thumbprint),
    }
}
