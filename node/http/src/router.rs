//! The routing table: every path and method with its authorization requirement. Handlers are registered together with
//! their requirement and their OpenAPI description, so neither can be omitted.

use super::azure::provisioning::{groups, individuals, registrations};
use super::device_trace;
use super::profiles;
use super::rate_limit::RouteLimit;
use super::{device_csv, device_files};
use actix_web::body::BoxBody;
use actix_web::dev::ServiceRequest;
use actix_web::http::Method;
use actix_web::middleware::{from_fn, Next};
use actix_web::{web, HttpRequest, HttpResponse};
use node_auth::access::operation::Operation;
use node_auth::access::permission::Permission::*;
use utoipa::OpenApi;

use super::auth::{authenticate, guard, AuthRequirement};
use super::problem::{HttpProblem, ProblemKind};
use super::{
    alarms, archive, archive_columns, artifacts, audit, azure, backtest, backup_export, backups, ca, charts, cluster,
    configurations, console, credentials, dashboards, dead_letters, decoders, deliveries, dependencies, destinations,
    device_exports, device_imports, devices, dps, drills, edges, enrollments, erasures, est, events, fault_leases,
    feed_routes, feeds, iceberg, individual_enrollments, ingest, jobs, membership, messages, methods, metrics_history,
    models, node, node_control, oidc, policies, probes, query, rejections, restore, retention, rewrap, rules, security,
    series, session, settings, slos, sql, stamps, telemetry, tenants, test_runs, tokens, twin, uploads, usage,
    webhooks,
};

macro_rules! resources {
    ($paths:ident describes $list:ident, $register:ident, $prefix:literal, $( $path:literal {
        $($method:ident $needs:ident $(($permission:expr))? => $($handler:ident)::+),* $(,)?
    } )*) => {
        resources! { $list, $register, $prefix, $( $path {
            $($method $needs $(($permission))? => $($handler)::+),*
        } )* }

        /// The OpenAPI descriptions of these paths' handlers.
        #[derive(OpenApi)]
        #[openapi(paths($( $( $($handler)::+, )* )*))]
        pub struct $paths;
    };
    ($list:ident, $register:ident, $prefix:literal, $( $path:literal {
        $($method:ident $needs:ident $(($permission:expr))? => $($handler:ident)::+),* $(,)?
    } )*) => {
        /// Method, path and authorization requirement of each route.
        pub const $list: &[(Method, &str, AuthRequirement)] = &[ $( $(
            (resources!(@$method), concat!($prefix, $path), AuthRequirement::$needs $(($permission))?),
        )* )* ];

        fn $register() -> Vec<actix_web::Resource> {
            vec![ $( web::resource($path)
                $( .route(guarded(
                    web::$method().to($($handler)::+),
                    AuthRequirement::$needs $(($permission))?,
                    RouteLimit::of(concat!($prefix, $path)),
                )) )*
                .default_service(web::to(method_not_allowed)), )* ]
        }
    };
    (@get) => { Method::GET };
    (@head) => { Method::HEAD };
    (@put) => { Method::PUT };
    (@post) => { Method::POST };
    (@patch) => { Method::PATCH };
    (@delete) => { Method::DELETE };
}

resources! { ApiPaths describes API, api, "/api",
    "/v1/devices" { get Token(DevicesRead) => query::list }
    "/v1/device-imports" { post Token(DevicesWrite) => device_imports::post }
    "/v1/device-files" { get Token(DevicesRead) => device_csv::get, post Token(DevicesWrite) => device_files::post }
    "/v1/device-exports" { get Token(DevicesRead) => device_exports::get }
    "/v1/query" { post Token(DevicesRead) => query::post }
    "/v1/devices/{id}" {
        put Token(DevicesWrite) => devices::put,
        get Token(DevicesRead) => devices::get,
        patch Token(DevicesWrite) => devices::patch,
        delete Token(DevicesWrite) => devices::delete
    }
    "/v1/devices/{id}/twin" {
        get Token(DevicesRead) => twin::get,
        patch Token(TwinsWrite) => twin::patch,
        put Token(TwinsWrite) => twin::put
    }
    "/v1/devices/{id}/twin/{section}" {
        get Token(DevicesRead) => twin::get_section,
        patch Token(TwinsWrite) => twin::patch_section,
        put Token(TwinsWrite) => twin::put_section
    }
    "/v1/devices/{id}/telemetry" {
        get Token(DevicesRead) => telemetry::get,
        post Token(Operation::WriteTelemetry.permission()) => ingest::post
    }
    "/v1/charts" { post Token(DevicesRead) => charts::post }
    "/v1/telemetry-series" { get Token(DevicesRead) => series::get }
    "/v1/devices/{id}/telemetry/batch" { post Token(Operation::WriteTelemetry.permission()) => ingest::batch }
    "/v1/ingest/{gateway}" { post Token(Operation::WriteTelemetry.permission()) => webhooks::post }
    "/v1/ingest/{gateway}/{path:.*}" { post Token(Operation::WriteTelemetry.permission()) => webhooks::post_at_path }
    "/v1/devices/{id}/credentials" {
        get Token(CredentialsManage) => credentials::get,
        put Token(CredentialsManage) => credentials::put
    }
    "/v1/devices/{id}/credentials/rotate" { post Token(CredentialsManage) => credentials::rotate }
    "/v1/devices/{id}/methods/{name}" { post Token(MethodsInvoke) => methods::post }
    "/v1/devices/{id}/trace" { get Token(DevicesWrite) => device_trace::get }
    "/v1/devices/{id}/rejected" {
        get Token(DevicesRead) => rejections::list,
        delete Token(MessagesWrite) => rejections::clear
    }
    "/v1/devices/{id}/messages" {
        get Token(DevicesRead) => messages::list,
        post Token(Operation::SendMessage.permission()) => messages::send,
        delete Token(MessagesWrite) => messages::purge
    }
    "/v1/devices/{id}/messages/dead" {
        get Token(DevicesRead) => messages::list_dead,
        delete Token(MessagesWrite) => messages::drop_dead
    }
    "/v1/devices/{id}/messages/dead/{message_id}" { delete Token(MessagesWrite) => messages::drop_dead_one }
    "/v1/devices/{id}/messages/dead/{message_id}/replay" { post Token(MessagesWrite) => messages::replay }
    "/v1/devices/{id}/messages/feedback" { get Token(Operation::ReadFeedback.permission()) => messages::feedback }
    "/v1/devices/{id}/messages/{message_id}" {
        get Token(DevicesRead) => messages::get,
        delete Token(MessagesWrite) => messages::purge_one
    }
    "/v1/devices/{id}/configurations" { get Token(DevicesRead) => configurations::explain }
    "/v1/jobs" { get Token(DevicesRead) => jobs::list, post Token(TwinsWrite) => jobs::create }
    "/v1/jobs/{id}" { get Token(DevicesRead) => jobs::get }
    "/v1/jobs/{id}/devices" { get Token(DevicesRead) => jobs::devices }
    "/v1/jobs/{id}/pause" { post Token(TwinsWrite) => jobs::pause }
    "/v1/jobs/{id}/resume" { post Token(TwinsWrite) => jobs::resume }
    "/v1/jobs/{id}/advance" { post Token(TwinsWrite) => jobs::advance }
    "/v1/jobs/{id}/stop" { post Token(TwinsWrite) => jobs::stop }
    "/v1/jobs/{id}/retry" { post Token(TwinsWrite) => jobs::retry }
    "/v1/configurations" { get Token(DevicesRead) => configurations::list }
    "/v1/configurations/{id}" {
        get Token(DevicesRead) => configurations::get,
        put Token(TwinsWrite) => configurations::put,
        delete Token(TwinsWrite) => configurations::delete
    }
    "/v1/enrollments" { get Token(CredentialsManage) => enrollments::list }
    "/v1/enrollments/{id}" {
        get Token(CredentialsManage) => enrollments::get,
        put Token(CredentialsManage) => enrollments::put,
        delete Token(CredentialsManage) => enrollments::delete
    }
    "/v1/enrollments/{id}/registrations" { get Token(CredentialsManage) => enrollments::registrations }
    "/v1/individual-enrollments" { get Token(CredentialsManage) => individual_enrollments::list }
    "/v1/individual-enrollments/{id}" {
        get Token(CredentialsManage) => individual_enrollments::get,
        put Token(CredentialsManage) => individual_enrollments::put,
        delete Token(CredentialsManage) => individual_enrollments::delete
    }
    "/v1/ca" {
        get Token(DevicesRead) => ca::get,
        post Token(CredentialsManage) => ca::create,
        patch Token(CredentialsManage) => ca::update,
        delete Token(CredentialsManage) => ca::delete
    }
    "/v1/ca/rotate" { post Token(CredentialsManage) => ca::rotate }
    "/v1/keys/rewrap" { post Token(CredentialsManage) => rewrap::post }
    "/v1/events" { get Token(DevicesRead) => events::get }
    "/v1/feeds/{topic}" { get Token(Operation::ReadFeed.permission()) => feeds::get }
    "/v1/feeds/{topic}/{shard}" { get Token(Operation::ReadFeed.permission()) => feeds::read }
    "/v1/groups" { get Token(Operation::DescribeGroups.permission()) => feeds::list_groups }
    "/v1/groups/{name}" {
        get Token(Operation::DescribeGroups.permission()) => feeds::get_group,
        delete Token(Operation::DeleteGroup.permission()) => feeds::delete_group
    }
    "/v1/groups/{name}/cursors" { post Token(Operation::SetOffsets.permission()) => feeds::move_group }
    "/v1/routes" { get Token(DevicesRead) => feed_routes::list }
    "/v1/routes/{name}" {
        get Token(DevicesRead) => feed_routes::get,
        put Token(MessagesWrite) => feed_routes::put,
        delete Token(MessagesWrite) => feed_routes::delete
    }
    "/v1/routes/{name}/dead-letters" {
        get Token(DevicesRead) => dead_letters::list,
        delete Token(MessagesWrite) => dead_letters::purge
    }
    "/v1/routes/{name}/dead-letters/replay" { post Token(MessagesWrite) => dead_letters::replay }
    "/v1/routes/{name}/dead-letters/{id}" {
        get Token(DevicesRead) => dead_letters::get,
        delete Token(MessagesWrite) => dead_letters::purge_one
    }
    "/v1/routes/{name}/dead-letters/{id}/replay" { post Token(MessagesWrite) => dead_letters::replay_one }
    "/v1/sql" { post Token(Operation::QuerySql.permission()) => sql::post }
    "/v1/archive" { get Token(DevicesRead) => archive::status }
    "/v1/archive/flush" { post Token(DevicesWrite) => archive::flush }
    "/v1/archive/compact" { post Token(DevicesWrite) => archive::compact }
    "/v1/archive/verify" { post Token(DevicesWrite) => archive::verify }
    "/v1/archive/columns/pin" { post Token(DevicesWrite) => archive_columns::pin }
    "/v1/archive/columns/retype" { post Token(DevicesWrite) => archive_columns::retype }
    "/v1/archive/columns/drop" { post Token(DevicesWrite) => archive_columns::drop_columns }
    "/v1/archive/discard" { post Token(DataErase) => archive::discard }
    "/v1/archive/adopt" { post Token(ClusterWrite) => archive::adopt }
    "/v1/retention-policies" { get Token(DevicesRead) => retention::list }
    "/v1/retention-policies/{name}" {
        get Token(DevicesRead) => retention::get,
        put Token(DataErase) => retention::put,
        delete Token(DataErase) => retention::delete
    }
    "/v1/erasures" { get Token(DataErase) => erasures::list, post Token(DataErase) => erasures::create }
    "/v1/erasures/{id}" { get Token(DataErase) => erasures::get }
    "/v1/erasures/{id}/verify" { post Token(DataErase) => erasures::verify }
    "/v1/rules" { get Token(DevicesRead) => rules::list }
    "/v1/rules/{name}" {
        get Token(DevicesRead) => rules::get,
        put Token(TwinsWrite) => rules::put,
        delete Token(TwinsWrite) => rules::delete
    }
    "/v1/rules/{name}/test" { post Token(DevicesRead) => backtest::post }
    "/v1/models" { get Token(DevicesRead) => models::list }
    "/v1/models/{id}" {
        get Token(DevicesRead) => models::get,
        put Token(TwinsWrite) => models::put,
        delete Token(TwinsWrite) => models::delete
    }
    "/v1/models/{id}/settings" { put Token(TwinsWrite) => models::settings::put }
    "/v1/model-assignments" { get Token(DevicesRead) => models::assignment::list }
    "/v1/model-assignments/{id}" { delete Token(TwinsWrite) => models::assignment::delete }
    "/v1/models/{id}/assign" { post Token(TwinsWrite) => models::assignment::post }
    "/v1/models/{id}/report" { get Token(DevicesRead) => models::report::get }
    "/v1/models/{id}/draft" { get Token(DevicesRead) => models::report::draft }
    "/v1/decoders" { get Token(DevicesRead) => decoders::list }
    "/v1/decoders/{name}" {
        get Token(DevicesRead) => decoders::get,
        put Token(TwinsWrite) => decoders::put,
        delete Token(TwinsWrite) => decoders::delete
    }
    "/v1/decoders/{name}/test" { get Token(DevicesRead) => decoders::test }
    "/v1/profiles" { get Token(DevicesRead) => profiles::list }
    "/v1/profiles/{name}" {
        get Token(DevicesRead) => profiles::get,
        put Token(DevicesWrite) => profiles::put,
        delete Token(DevicesWrite) => profiles::delete
    }
    "/v1/profile-tests" { post Token(DevicesRead) => profiles::test }
    "/v1/usage" { get Token(DevicesRead) => usage::get }
    "/v1/usage/chatty" { get Token(DevicesRead) => usage::chatty }
    "/v1/usage/forecast" { get Token(DevicesRead) => usage::forecast }
    "/v1/dashboards" { get Token(DevicesRead) => dashboards::list }
    "/v1/dashboards/{name}" {
        get Token(DevicesRead) => dashboards::get,
        put Token(TwinsWrite) => dashboards::put,
        delete Token(TwinsWrite) => dashboards::delete
    }
    "/v1/dashboards/{name}/grafana" { get Token(DevicesRead) => dashboards::export }
    "/v1/slos" { get Token(DevicesRead) => slos::list }
    "/v1/slos/{name}" {
        get Token(DevicesRead) => slos::get,
        put Token(TwinsWrite) => slos::put,
        delete Token(TwinsWrite) => slos::delete
    }
    "/v1/tables" { get Token(DevicesRead) => rules::list_tables }
    "/v1/tables/{name}" {
        get Token(DevicesRead) => rules::get_table,
        put Token(TwinsWrite) => rules::put_table,
        delete Token(TwinsWrite) => rules::delete_table
    }
    "/v1/alarms" { get Token(DevicesRead) => alarms::list }
    "/v1/alarms/{id}" { get Token(DevicesRead) => alarms::get }
    "/v1/alarms/{id}/acknowledge" { post Token(TwinsWrite) => alarms::acknowledge }
    "/v1/alarms/{id}/snooze" { post Token(TwinsWrite) => alarms::snooze }
    "/v1/alarms/{id}/clear" { post Token(TwinsWrite) => alarms::clear }
    "/v1/deliveries" { get Token(DevicesRead) => deliveries::list }
    "/v1/deliveries/{id}" { delete Token(TwinsWrite) => deliveries::drop_one }
    "/v1/deliveries/{id}/replay" { post Token(TwinsWrite) => deliveries::replay }
    "/v1/destinations" { get Token(DevicesRead) => destinations::list }
    "/v1/destinations/{name}/test" { post Token(MessagesWrite) => destinations::test }
    "/v1/cluster/destination-failures" { get Token(ClusterRead) => destinations::list_failures }
    "/v1/receipts/{receipt}" { get Token(DevicesRead) => cluster::receipt }
    "/v1/cluster" { get Token(ClusterRead) => cluster::get }
    "/v1/cluster/shards/{id}/digest" { get Token(ClusterRead) => cluster::digest }
    "/v1/cluster/history" { get Token(ClusterRead) => metrics_history::get }
    "/v1/cluster/nodes" { post Token(ClusterWrite) => membership::add }
    "/v1/cluster/nodes/{id}/remove" { post Token(ClusterWrite) => membership::remove }
    "/v1/cluster/nodes/{id}/diagnostics/{name}" { get Token(NodeRead) => node_control::diagnostics }
    "/v1/cluster/reload" { post Token(NodeWrite) => node_control::reload }
    "/v1/cluster/nodes/{id}/replace" { post Token(ClusterWrite) => membership::replace }
    "/v1/cluster/level" { post Token(ClusterWrite) => cluster::raise_level }
    "/v1/cluster/rebalance" { post Token(ClusterWrite) => membership::rebalance }
    "/v1/cluster/tokens" {
        get Token(ClusterRead) => membership::list_tokens,
        post Token(ClusterWrite) => membership::create_token
    }
    "/v1/cluster/tokens/{id}" { delete Token(ClusterWrite) => membership::revoke_token }
    "/v1/cluster/nodes/{id}/drain" { post Token(ClusterWrite) => cluster::drain }
    "/v1/cluster/nodes/{id}/undrain" { post Token(ClusterWrite) => cluster::undrain }
    "/v1/cluster/nodes/{id}/scrub" { post Token(ClusterWrite) => cluster::scrub }
    "/v1/cluster/nodes/{id}/flush" { post Token(ClusterWrite) => cluster::flush }
    "/v1/cluster/nodes/{id}/reencrypt" { post Token(ClusterWrite) => security::reencrypt }
    "/v1/cluster/security" { get Token(NodeRead) => security::get }
    "/v1/cluster/dependencies" { get Token(ClusterRead) => dependencies::list }
    "/v1/backups" {
        get Token(BackupRead) => backups::get,
        post Token(BackupWrite) => backups::create
    }
    "/v1/backups/lineage" { get Token(DevicesRead) => backups::lineage }
    "/v1/backups/encryption" { get Token(BackupRead) => security::backup_encryption }
    "/v1/backups/restore" { get Token(BackupRead) => restore::get }
    "/v1/backups/resume" { post Token(BackupWrite) => restore::resume }
    "/v1/backups/origin" { get Token(BackupCopy) => backup_export::origin }
    "/v1/backups/images/{digest}" { get Token(BackupCopy) => backup_export::image }
    "/v1/backups/shards/{shard}/reached" { get Token(BackupCopy) => backup_export::reached }
    "/v1/backups/shards/{shard}/entries" { get Token(BackupCopy) => backup_export::entries }
    "/v1/backups/shards/{shard}/base" { get Token(BackupCopy) => backup_export::base }
    "/v1/chaos/leases" { get Token(ClusterRead) => fault_leases::list, delete Token(ChaosWrite) => fault_leases::heal_all }
    "/v1/chaos/leases/{id}" { put Token(ChaosWrite) => fault_leases::put, delete Token(ChaosWrite) => fault_leases::heal }
    "/v1/chaos/drills" { get Token(ClusterRead) => drills::list }
    "/v1/chaos/runs" { get Token(ClusterRead) => drills::runs, post Token(ChaosWrite) => drills::start }
    "/v1/chaos/runs/{id}" { get Token(ClusterRead) => drills::get }
    "/v1/chaos/load-tests" { post Token(ChaosWrite) => drills::start_load_test }
    "/v1/chaos/runs/{id}/report" { get Token(ClusterRead) => drills::report }
    "/v1/chaos/runs/{id}/stop" { post Token(ChaosWrite) => drills::stop }
    "/v1/test-runs" { get AnyToken => test_runs::list }
    "/v1/test-runs/{id}" { get AnyToken => test_runs::get, put AnyToken => test_runs::start }
    "/v1/test-runs/{id}/renew" { post AnyToken => test_runs::renew }
    "/v1/test-runs/{id}/end" { post AnyToken => test_runs::end }
    "/v1/test-runs/{id}/faults" { put AnyToken => test_runs::set_faults }
    "/v1/test-runs/{id}/devices" { post Token(DevicesWrite) => test_runs::create_devices }
    "/v1/test-runs/{id}/groups/{name}" {
        put Token(Operation::DeleteGroup.permission()) => test_runs::reserve_group,
        delete Token(Operation::DeleteGroup.permission()) => test_runs::release_group
    }
    "/v1/test-runs/{id}/drains/{node}" {
        put Token(ClusterWrite) => test_runs::drain,
        delete Token(ClusterWrite) => test_runs::undrain
    }
    "/v1/node" { get Token(NodeRead) => node::get }
    "/v1/node/config" { get Token(NodeRead) => node::config }
    "/v1/node/reload" { post Token(NodeWrite) => node::reload }
    "/v1/node/log" {
        get Token(NodeRead) => node::log,
        put Token(NodeWrite) => node::put_log,
        delete Token(NodeWrite) => node::reset_log
    }
    "/v1/node/log/lines" { get Token(NodeRead) => node::lines }
    "/v1/artifacts" {
        get Token(DevicesRead) => artifacts::list,
        post Token(TwinsWrite) => artifacts::add
    }
    "/v1/artifacts/{id}" {
        get Token(DevicesRead) => artifacts::get,
        delete Token(TwinsWrite) => artifacts::remove
    }
    "/v1/artifacts/{id}/link" { post Token(TwinsWrite) => artifacts::make_link }
    "/v1/audit" { get Token(AuditRead) => audit::list }
    "/v1/audit/chains" { get Token(AuditRead) => audit::chains }
    "/v1/audit/chains/{chain}" { get Token(AuditRead) => audit::chain }
    "/v1/policies" { get Token(TokensRead) => policies::list }
    "/v1/policies/{name}" {
        put Token(TokensWrite) => policies::create,
        get Token(TokensRead) => policies::get,
        delete Token(TokensWrite) => policies::delete
    }
    "/v1/policies/{name}/keys" { get Token(TokensWrite) => policies::keys }
    "/v1/policies/{name}/rotate" { post Token(TokensWrite) => policies::rotate }
    "/v1/session" {
        get Token(DevicesRead) => session::get,
        post Token(DevicesRead) => session::create,
        delete Token(DevicesRead) => session::end
    }
    "/v1/session/link" { post Token(DevicesRead) => session::make_link }
    "/v1/settings" { get Token(NodeRead) => settings::list, patch Token(ClusterWrite) => settings::patch }
    "/v1/settings/history" { get Token(NodeRead) => settings::history }
    "/v1/settings/preview" { post Token(NodeRead) => settings::preview }
    "/v1/settings/{key}" { get Token(NodeRead) => settings::get }
    "/v1/tenants/{name}/settings" {
        get Token(DevicesRead) => settings::list_of_tenant,
        patch Token(DataErase) => settings::patch_of_tenant
    }
    "/v1/tenants/{name}/settings/history" { get Token(DevicesRead) => settings::history_of_tenant }
    "/v1/tenants/{name}/settings/preview" { post Token(DevicesRead) => settings::preview_of_tenant }
    "/v1/tenants/{name}/settings/{key}" { get Token(DevicesRead) => settings::get_of_tenant }
    "/v1/tenants" { get Token(TenantsRead) => tenants::list, post Token(TenantsWrite) => tenants::create }
    "/v1/tenants/{name}" { get Token(TenantsRead) => tenants::get, patch Token(TenantsWrite) => tenants::patch }
    "/v1/tenants/{name}/replication" {
        get Token(TenantsRead) => stamps::replication::get,
        put Token(TenantsWrite) => stamps::replication::put,
        delete Token(TenantsWrite) => stamps::replication::stop
    }
    "/v1/tenants/{name}/replication/check" { get Token(TenantsRead) => stamps::check::get }
    "/v1/tenants/{name}/replication/verify" { post Token(TenantsWrite) => stamps::replication::verify }
    "/v1/tenants/{name}/replication/resume" { post Token(TenantsWrite) => stamps::replication::resume }
    "/v1/tenants/{name}/device-roots" { get Token(TenantsRead) => stamps::device_roots::list }
    "/v1/tenants/{name}/device-roots/{stamp}" { delete Token(TenantsWrite) => stamps::device_roots::forget }
    "/v1/tenants/{name}/switchover" {
        post Token(TenantsWrite) => stamps::replication::switchover,
        delete Token(TenantsWrite) => stamps::replication::abort_switchover
    }
    "/v1/tenants/{name}/failover" { post Token(TenantsWrite) => stamps::replication::failover }
    "/v1/tenants/{name}/conflicts" {
        get Token(TenantsRead) => stamps::conflicts::list,
        delete Token(TenantsWrite) => stamps::conflicts::clear
    }
    "/v1/tenants/{name}/conflicts/apply" { post Token(TenantsWrite) => stamps::conflicts::apply }
    "/v1/edges" { get Token(DevicesRead) => edges::list, post Token(CredentialsManage) => edges::create }
    "/v1/edges/{name}" { get Token(DevicesRead) => edges::get, delete Token(CredentialsManage) => edges::delete }
    "/v1/edges/{name}/revoke" { post Token(CredentialsManage) => edges::revoke }
    "/v1/edges/{name}/replay" { post Token(DevicesWrite) => edges::replay::replay }
    "/v1/edges/{name}/trust" { get Token(DevicesRead) => edges::trust::get, patch Token(CredentialsManage) => edges::trust::update }
    "/v1/edges/{name}/conflicts" { get Token(DevicesRead) => edges::conflicts }
    "/v1/edges/{name}/logs" { get Token(CredentialsManage) => edges::remote::logs }
    "/v1/edges/{name}/settings" { patch Token(CredentialsManage) => edges::remote::change_settings }
    "/v1/node/modules/logs" { post Token(NodeWrite) => edges::remote::module_log }
    "/v1/node/modules" { put Token(NodeWrite) => edges::local::report_modules }
    "/v1/stamps" { get Token(ClusterRead) => stamps::get, post Token(StampsLink) => stamps::link }
    "/v1/stamps/invitations" { post Token(StampsLink) => stamps::invite }
    "/v1/stamps/{name}" { delete Token(StampsLink) => stamps::unlink }
    "/v1/tokens" { get Token(TokensRead) => tokens::list, post Token(TokensWrite) => tokens::create }
    "/v1/tokens/revoke" { post Token(TokensWrite) => tokens::person::revoke }
    "/v1/tokens/{id}" { delete Token(TokensWrite) => tokens::revoke }
}

resources! { OpenPaths describes OPEN, open, "",
    "/" { get Nothing => console::get, head Nothing => console::look }
    "/artifacts/{id}" {
        get Nothing => artifacts::download,
        head Nothing => artifacts::look
    }
    "/api/v1/oidc" { get Nothing => oidc::status }
    "/api/v1/oidc/login" { get Nothing => oidc::login }
    "/api/v1/oidc/callback" { get Nothing => oidc::callback }
    "/api/v1/oidc/device" { post Nothing => oidc::device }
    "/api/v1/oidc/device/token" { post Nothing => oidc::device_token }
    "/livez" { get Nothing => probes::livez }
    "/readyz" { get Nothing => probes::readyz }
    "/metrics" { get TokenIfRemote(MetricsRead) => probes::metrics }
    "/openapi.json" { get AnyTokenIfRemote => probes::openapi }
}

// Devices authenticate with their own credentials, and get errors in the format of EST, Blob Storage or DPS.
resources! { PROVISIONING, provisioning, "",
    "/.well-known/est/{tenant}/cacerts" { get Nothing => est::cacerts }
    "/.well-known/est/{tenant}/csrattrs" { get Nothing => est::csrattrs }
    "/.well-known/est/{tenant}/simpleenroll" { post Nothing => est::enroll }
    "/.well-known/est/{tenant}/simplereenroll" { post Nothing => est::reenroll }
    "/.well-known/est/cacerts" { get Nothing => est::cacerts }
    "/.well-known/est/csrattrs" { get Nothing => est::csrattrs }
    "/.well-known/est/simpleenroll" { post Nothing => est::enroll }
    "/.well-known/est/simplereenroll" { post Nothing => est::reenroll }
    "/uploads/{name:.+}" { put Nothing => uploads::blob::put }
    "/{scope}/registrations/{id}/register" { put Nothing => dps::register }
    "/{scope}/registrations/{id}/operations/{operation}" { get Nothing => dps::operation }
}

// The Azure IoT Hub service API, with Azure's request and error formats.
resources! { AZURE, azure_service, "",
    "/devices" { get Token(DevicesRead) => azure::devices::list, post Token(DevicesWrite) => azure::bulk::post }
    "/devices/" { get Token(DevicesRead) => azure::devices::list }
    "/devices/query" { post Token(DevicesRead) => azure::query::post }
    "/devices/{id}" {
        get Token(DevicesRead) => azure::devices::get,
        put Token(DevicesWrite) => azure::devices::put,
        delete Token(DevicesWrite) => azure::devices::delete
    }
    "/devices/{id}/modules" { get Token(DevicesRead) => azure::devices::modules }
    "/devices/{id}/commands" { delete Token(MessagesWrite) => azure::devices::purge }
    "/twins/{id}" {
        get Token(DevicesRead) => azure::twins::get,
        patch Token(TwinsWrite) => azure::twins::patch,
        post Token(TwinsWrite) => azure::twins::post,
        put Token(TwinsWrite) => azure::twins::put
    }
    "/twins/{id}/methods" { post Token(MethodsInvoke) => azure::methods::post }
    "/devices/{id:[^/]+/modules/[^/]+}" {
        get Token(DevicesRead) => azure::devices::get,
        put Token(DevicesWrite) => azure::devices::put,
        delete Token(DevicesWrite) => azure::devices::delete
    }
    "/twins/{id:[^/]+/modules/[^/]+}" {
        get Token(DevicesRead) => azure::twins::get,
        patch Token(TwinsWrite) => azure::twins::patch,
        post Token(TwinsWrite) => azure::twins::post,
        put Token(TwinsWrite) => azure::twins::put
    }
    "/twins/{id:[^/]+/modules/[^/]+}/methods" { post Token(MethodsInvoke) => azure::methods::post }
    "/devices/{id}/files" { post Token(TelemetryWrite) => uploads::start }
    "/devices/{id}/files/notifications" { post Token(TelemetryWrite) => uploads::finish }
    "/devices/{id}/files/notifications/{correlation}" { post Token(TelemetryWrite) => uploads::finish }
    "/enrollments" { post Token(CredentialsManage) => individuals::bulk }
    "/enrollments/" { post Token(CredentialsManage) => individuals::bulk }
    "/enrollments/query" { post Token(CredentialsManage) => individuals::query }
    "/enrollments/{id}" {
        get Token(CredentialsManage) => individuals::get,
        put Token(CredentialsManage) => individuals::put,
        delete Token(CredentialsManage) => individuals::delete
    }
    "/enrollments/{id}/attestationmechanism" { post Token(CredentialsManage) => individuals::attestation }
    "/enrollmentGroups" { post Token(CredentialsManage) => groups::bulk }
    "/enrollmentGroups/" { post Token(CredentialsManage) => groups::bulk }
    "/enrollmentGroups/query" { post Token(CredentialsManage) => groups::query }
    "/enrollmentGroups/{id}" {
        get Token(CredentialsManage) => groups::get,
        put Token(CredentialsManage) => groups::put,
        delete Token(CredentialsManage) => groups::delete
    }
    "/enrollmentGroups/{id}/attestationmechanism" { post Token(CredentialsManage) => groups::attestation }
    "/enrollmentgroups/{id}/attestationmechanism" { post Token(CredentialsManage) => groups::attestation }
    "/registrations/{id}" {
        get Token(CredentialsManage) => registrations::get,
        delete Token(CredentialsManage) => registrations::delete
    }
    "/registrations/{id}/query" { post Token(CredentialsManage) => registrations::query }
    "/jobs/v2/query" { get Token(DevicesRead) => azure::jobs::query }
    "/jobs/v2/{id}" { get Token(DevicesRead) => azure::jobs::get, put Token(TwinsWrite) => azure::jobs::put }
    "/jobs/v2/{id}/cancel" { post Token(TwinsWrite) => azure::jobs::cancel }
    "/configurations" { get Token(DevicesRead) => azure::configurations::list }
    "/configurations/testQueries" { post Token(DevicesRead) => azure::configurations::test_queries }
    "/configurations/{id}" {
        get Token(DevicesRead) => azure::configurations::get,
        put Token(TwinsWrite) => azure::configurations::put,
        delete Token(TwinsWrite) => azure::configurations::delete
    }
    "/statistics/devices" { get Token(DevicesRead) => azure::query::devices }
    "/statistics/service" { get Token(DevicesRead) => azure::query::service }
}

// The Iceberg REST catalog, with Iceberg's error format.
resources! { ICEBERG, iceberg_catalog, "/iceberg",
    "/v1/config" { get Token(DevicesRead) => iceberg::config }
    "/v1/namespaces" { get Token(DevicesRead) => iceberg::list_namespaces }
    "/v1/namespaces/{namespace}" {
        get Token(DevicesRead) => iceberg::get_namespace,
        head Token(DevicesRead) => iceberg::namespace_exists
    }
    "/v1/namespaces/{namespace}/tables" { get Token(DevicesRead) => iceberg::list_tables }
    "/v1/namespaces/{namespace}/tables/{table}" {
        get Token(DevicesRead) => iceberg::get_table,
        head Token(DevicesRead) => iceberg::table_exists
    }
}

pub fn register(config: &mut web::ServiceConfig) {
    for resource in open() {
        config.service(resource);
    }
    // Other stamps and edges authenticate inside the WebSocket.
    config.service(web::resource(node_link::PATH).route(web::get().to(super::link_socket::upgrade)));
    for resource in provisioning() {
        config.service(resource);
    }
    for resource in azure_service() {
        config.service(
            resource
                .wrap(from_fn(authenticate))
                .wrap(from_fn(azure::convert_errors)),
        );
    }
    let catalog = web::scope("/iceberg")
        .service(iceberg_catalog())
        .default_service(web::to(iceberg::unsupported));
    config.service(
        catalog
            .wrap(from_fn(authenticate))
            .wrap(from_fn(iceberg::convert_errors)),
    );
    // The scope is matched on the decoded path, so no encoding of /api bypasses authentication, and unauthenticated
    // clients cannot discover paths.
    let mut scope = web::scope("/api").default_service(web::to(not_found));
    for resource in api() {
        scope = scope.service(resource);
    }
    config.service(scope.wrap(from_fn(authenticate)));
    config.default_service(web::to(not_found));
}

/// A function instead of a closure in `resources!`, which would compile the middleware again for every route.
fn guarded(route: actix_web::Route, needs: AuthRequirement, limit: Option<RouteLimit>) -> actix_web::Route {
    route.wrap(from_fn(move |request: ServiceRequest, next: Next<BoxBody>| {
        guard(needs, limit, request, next)
    }))
}

async fn not_found(request: HttpRequest) -> Result<HttpResponse, HttpProblem> {
    if azure::is_azure_request(&request) {
        return Ok(azure::not_implemented(&request));
    }
    let detail = format!("path {} not found; /openapi.json lists the paths", request.path());
    Err(HttpProblem::new(ProblemKind::NotFound, detail))
}

async fn method_not_allowed(request: HttpRequest) -> Result<HttpResponse, HttpProblem> {
    let pattern = request.match_pattern().unwrap_or_default();
    let methods = API
        .iter()
        .chain(OPEN)
        .chain(PROVISIONING)
        .chain(AZURE)
        .chain(ICEBERG)
        .filter(|(_, path, _)| *path == pattern);
    let allow = methods
        .map(|(method, ..)| method.as_str())
        .collect::<Vec<_>>()
        .join(", ");
    let detail = format!(
        "{} is not allowed at {}; allowed methods: {allow}",
        request.method(),
        request.path()
    );
    let mut problem = HttpProblem::new(ProblemKind::MethodNotAllowed, detail);
    problem.allow = Some(allow);
    Err(problem)
}
