//! `holdfast tenant …`: whose devices there are.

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
        /// Host name that devices of the tenant connect to; may be given several times
        #[arg(long = "host", value_name = "HOST")]
        hosts: Vec<String>,
        /// Id scope with which devices of the tenant register themselves; needs a host
        #[arg(long, value_name = "ID")]
        id_scope: Option<String>,
        #[command(flatten)]
        quota: TenantQuotaArgs,
    },
    /// List tenants
    #[command(after_help = "Example:\n  holdfast tenant list --dir /tmp/hf")]
    List(ClusterTarget),
    /// Show one tenant
    #[command(after_help = "Example:\n  holdfast tenant show acme --output json")]
    Show(TenantNameArgs),
    /// Change a tenant
    #[command(
        after_help = "Example:\n  holdfast tenant set acme --host acme.example.com --host acme.example.net\n  holdfast tenant set acme --max-devices 5000 --max-messages-per-sec 200\n  holdfast tenant set acme --disable"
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
    /// Tenant name: 1 to 32 of a-z, 0-9 and -, the first a letter
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Args, Clone, Debug)]
pub struct TenantUpdateArgs {
    /// Host name that devices of the tenant connect to; may be given several times, and replaces all former ones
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
    /// Its devices may connect, and its tokens count
    #[arg(long, conflicts_with = "disable")]
    enable: bool,
    /// Its devices are disconnected; they and its tokens are refused
    #[arg(long)]
    disable: bool,
    #[command(flatten)]
    quota: TenantQuotaArgs,
}

/// What a tenant may use, on all nodes together.
#[derive(Args, Clone, Debug)]
pub struct TenantQuotaArgs {
    /// Maximum number of devices, or `none`
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    max_devices: Option<QuotaLimitArg>,
    /// Maximum number of connected devices, or `none`
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    max_connections: Option<QuotaLimitArg>,
    /// Maximum number of messages a second, each started 4 KiB counted as one, or `none`
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    max_messages_per_sec: Option<QuotaLimitArg>,
}

/// `None`: as much as there is.
#[derive(Clone, Copy, Debug)]
struct QuotaLimitArg(Option<u64>);

fn parse_limit(text: &str) -> Result<QuotaLimitArg, String> {
    match text {
        "none" => Ok(QuotaLimitArg(None)),
        text => text
            .parse()
            .map(|parse_limit| QuotaLimitArg(Some(parse_limit)))
            .map_err(|_| "give a whole number, or none".to_owned()),
    }
}

impl TenantQuotaArgs {
    /// What is given of it.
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

/// Tenants are the cluster's: whose devices the environment means is nothing to them, least of all to
/// the command that makes that tenant.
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
/// What went wrong, with its exit code.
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
                return Err(CliError::new(Exit::Usage, "no change was given")
                    .advise("say what, as in `holdfast tenant set acme --disable`; --help lists what there is"));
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

/// What it uses, and of how much, where that is bounded.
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
