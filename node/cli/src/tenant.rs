//! `holdfast tenant …`: manages tenants and their quotas.

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{json, Map, Value};

use super::device::{call, escape, show_device, ClusterTarget, JSON};
use super::failure::{CliError, Exit};
use super::output::{self, OutputMode};

#[derive(Subcommand, Clone, Debug)]
pub enum TenantCommand {
    /// Create a tenant
    #[command(
        after_help = "Example:\n  holdfast tenant create acme --host acme.example.com --id-scope 0neACME --dir /tmp/hf"
    )]
    Create {
        #[command(flatten)]
        one: TenantNameArgs,
        /// Host name that the tenant's devices connect to; may be repeated
        #[arg(long = "host", value_name = "HOST")]
        hosts: Vec<String>,
        /// Id scope with which the tenant's devices register themselves; requires a host
        #[arg(long, value_name = "ID")]
        id_scope: Option<String>,
        #[command(flatten)]
        quota: TenantQuotaArgs,
    },
    /// List tenants
    #[command(after_help = "Example:\n  holdfast tenant list --dir /tmp/hf")]
    List(ClusterTarget),
    /// Show a tenant
    #[command(after_help = "Example:\n  holdfast tenant show acme --output json")]
    Show(TenantNameArgs),
    /// Update a tenant
    #[command(
        after_help = "Example:\n  holdfast tenant update acme --host acme.example.com --host acme.example.net\n  \
             holdfast tenant update acme --max-devices 5000 --max-messages-per-sec 200\n  holdfast tenant update acme \
             --disable"
    )]
    #[command(alias = "set")]
    Update {
        #[command(flatten)]
        one: TenantNameArgs,
        #[command(flatten)]
        change: TenantUpdateArgs,
    },
}

#[derive(Args, Clone, Debug)]
pub struct TenantNameArgs {
    /// Tenant name: 1 to 32 characters from a-z, 0-9 and -, starting with a letter
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Args, Clone, Debug)]
pub struct TenantUpdateArgs {
    /// Host name that the tenant's devices connect to; may be repeated, and replaces all previous host names
    #[arg(long = "host", value_name = "HOST", conflicts_with = "no_hosts")]
    hosts: Vec<String>,
    /// Remove all host names
    #[arg(long)]
    no_hosts: bool,
    /// Id scope with which devices of the tenant register themselves
    #[arg(long, value_name = "ID", conflicts_with = "no_id_scope")]
    id_scope: Option<String>,
    /// Remove the id scope: devices no longer register themselves
    #[arg(long)]
    no_id_scope: bool,
    /// Allow the tenant's devices to connect and accept its tokens
    #[arg(long, conflicts_with = "disable")]
    enable: bool,
    /// Disconnect the tenant's devices and reject its devices and tokens
    #[arg(long)]
    disable: bool,
    #[command(flatten)]
    quota: TenantQuotaArgs,
}

/// Cluster-wide quotas of a tenant.
#[derive(Args, Clone, Debug)]
pub struct TenantQuotaArgs {
    /// Maximum number of devices, or `none`
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    max_devices: Option<QuotaLimitArg>,
    /// Maximum number of connected devices, or `none`
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    max_connections: Option<QuotaLimitArg>,
    /// Maximum messages per second, or `none`; a message counts once per 4 KiB, rounded up
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    max_messages_per_sec: Option<QuotaLimitArg>,
}

/// `None` means unlimited.
#[derive(Clone, Copy, Debug)]
struct QuotaLimitArg(Option<u64>);

fn parse_limit(text: &str) -> Result<QuotaLimitArg, String> {
    match text {
        "none" => Ok(QuotaLimitArg(None)),
        text => text
            .parse()
            .map(|parse_limit| QuotaLimitArg(Some(parse_limit)))
            .map_err(|_| "must be a whole number, or none".to_owned()),
    }
}

impl TenantQuotaArgs {
    /// The specified quotas as a JSON patch.
    fn patch(&self) -> Map<String, Value> {
        let limits = [
            ("devices", self.max_devices),
            ("connections", self.max_connections),
            ("messages_per_sec", self.max_messages_per_sec),
        ];
        let limits = limits.into_iter().filter_map(|(name, limit)| Some((name, limit?.0)));
        limits.map(|(name, limit)| (name.to_owned(), json!(limit))).collect()
    }
}

const PATH: &str = "/api/v1/tenants";

/// Clears the tenant selection. Tenant commands are cluster-wide, and the selected tenant may not exist yet.
fn without_tenant(target: &ClusterTarget) -> ClusterTarget {
    ClusterTarget {
        tenant: None,
        ..target.clone()
    }
}

async fn request(target: &ClusterTarget, method: Method, path: &str, body: Option<Value>) -> Result<Value, CliError> {
    let body = body.map(|body| (JSON, body));
    Ok(call(&without_tenant(target), method, path, vec![], body).await?.body)
}

/// # Errors
/// Returns the failure with its exit code.
pub async fn run(command: TenantCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        TenantCommand::Create {
            one,
            hosts,
            id_scope,
            quota,
        } => {
            let quota = quota.patch();
            let body = json!({ "name": one.name, "hosts": hosts, "id_scope": id_scope, "quota": quota });
            show_device(output, &request(&one.target, Method::POST, PATH, Some(body)).await?);
        }
        TenantCommand::List(target) => {
            let body = request(&target, Method::GET, PATH, None).await?;
            match output {
                OutputMode::Json => output::json(&body),
                OutputMode::Table => show(&body),
            }
        }
        TenantCommand::Show(one) => {
            show_device(
                output,
                &request(&one.target, Method::GET, &path(&one.name), None).await?,
            );
        }
        TenantCommand::Update { one, change } => {
            let patch = change.patch();
            if patch.as_object().is_none_or(Map::is_empty) {
                return Err(CliError::new(Exit::Usage, "no change was given").advise(
                    "specify a change, as in `holdfast tenant update acme --disable`; --help lists all options",
                ));
            }
            show_device(
                output,
                &request(&one.target, Method::PATCH, &path(&one.name), Some(patch)).await?,
            );
        }
    }
    Ok(())
}

impl TenantUpdateArgs {
    fn patch(&self) -> Value {
        let mut patch = Map::new();
        if self.no_hosts || !self.hosts.is_empty() {
            patch.insert("hosts".into(), json!(self.hosts));
        }
        if self.no_id_scope || self.id_scope.is_some() {
            patch.insert("id_scope".into(), json!(self.id_scope));
        }
        if self.enable || self.disable {
            patch.insert("enabled".into(), json!(self.enable));
        }
        let quota = self.quota.patch();
        if !quota.is_empty() {
            patch.insert("quota".into(), json!(quota));
        }
        Value::Object(patch)
    }
}

fn path(name: &str) -> String {
    format!("{PATH}/{}", escape(name))
}

/// Formats the usage, with the quota if there is one.
fn used(tenant: &Value, resource: &str) -> String {
    let (used, quota) = (&tenant["use"][resource], &tenant["quota"][resource]);
    if quota.is_null() {
        used.to_string()
    } else {
        format!("{used} of {quota}")
    }
}

fn show(body: &Value) {
    let items = body["items"].as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or("-").to_owned();
    let row = |item: &Value| {
        let hosts = item["hosts"].as_array().into_iter().flatten().map(text);
        let hosts = hosts.collect::<Vec<_>>().join(" ");
        let state = if item["enabled"] == true { "enabled" } else { "disabled" };
        vec![
            text(&item["name"]),
            item["id"].to_string(),
            state.to_owned(),
            if hosts.is_empty() { "-".to_owned() } else { hosts },
            text(&item["id_scope"]),
            used(item, "devices"),
            used(item, "connections"),
            used(item, "messages_per_sec"),
        ]
    };
    let head = [
        "tenant",
        "number",
        "state",
        "hosts",
        "id scope",
        "devices",
        "connected",
        "messages/s",
    ];
    output::table(&head, items.iter().map(row).collect());
}
