//! `holdfast tenant …`: manages tenants and their quotas.

use clap::{Args, Subcommand};
use node_api::client::ApiClient;
use node_api::tenants::{NewTenant, QuotaPatch, TenantPatch, TenantView};

use super::device::{client, show_device, ClusterTarget};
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
    #[command(flatten)]
    Replication(super::stamp::replication::ReplicationCommand),
}

#[derive(Args, Clone, Debug)]
pub struct TenantNameArgs {
    /// Tenant name: 1 to 32 characters from a-z, 0-9 and -, starting with a letter
    #[arg(value_name = "NAME")]
    pub name: String,
    #[command(flatten)]
    pub target: ClusterTarget,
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
    fn patch(&self) -> QuotaPatch {
        QuotaPatch {
            devices: self.max_devices.map(|limit| limit.0),
            connections: self.max_connections.map(|limit| limit.0),
            messages_per_sec: self.max_messages_per_sec.map(|limit| limit.0),
        }
    }
}

impl TenantUpdateArgs {
    fn patch(&self) -> TenantPatch {
        TenantPatch {
            hosts: (self.no_hosts || !self.hosts.is_empty()).then(|| self.hosts.clone()),
            id_scope: (self.no_id_scope || self.id_scope.is_some()).then(|| self.id_scope.clone()),
            enabled: (self.enable || self.disable).then_some(self.enable),
            quota: self.quota.patch(),
        }
    }
}

/// Returns a client that selects no tenant. Tenant commands are cluster-wide, and the selected tenant may not exist
/// yet.
pub fn cluster_client(target: &ClusterTarget) -> Result<ApiClient, CliError> {
    Ok(client(target)?.for_tenant(None))
}

pub async fn run(command: TenantCommand, output: OutputMode) -> Result<(), CliError> {
    let tenant = match command {
        TenantCommand::Create {
            one,
            hosts,
            id_scope,
            quota,
        } => {
            let tenant = NewTenant {
                name: one.name,
                hosts,
                id_scope,
                quota: quota.patch(),
            };
            cluster_client(&one.target)?.create_tenant(&tenant).await?
        }
        TenantCommand::List(target) => {
            let tenants = cluster_client(&target)?.list_tenants().await?;
            output.print(&tenants.raw, || print_table(tenants.body.items));
            return Ok(());
        }
        TenantCommand::Replication(command) => return super::stamp::replication::run(command, output).await,
        TenantCommand::Show(one) => cluster_client(&one.target)?.get_tenant(&one.name).await?,
        TenantCommand::Update { one, change } => {
            let patch = change.patch();
            if patch.is_empty() {
                return Err(CliError::new(Exit::Usage, "no change was given").advise(
                    "specify a change, as in `holdfast tenant update acme --disable`; --help lists all options",
                ));
            }
            cluster_client(&one.target)?.update_tenant(&one.name, &patch).await?
        }
    };
    show_device(output, &tenant.raw);
    Ok(())
}

/// Formats the usage, with the quota if there is one.
fn usage(used: String, quota: Option<u64>) -> String {
    match quota {
        Some(quota) => format!("{used} of {quota}"),
        None => used,
    }
}

fn print_table(tenants: Vec<TenantView>) {
    tenants
        .iter()
        .flat_map(|tenant| &tenant.warnings)
        .for_each(|warning| output::warn(&format!("warning: {warning}")));
    let row = |tenant: TenantView| {
        let hosts = tenant.hosts.join(" ");
        let state = if tenant.enabled { "enabled" } else { "disabled" };
        let (used, quota) = (tenant.used, tenant.quota);
        vec![
            tenant.name,
            tenant.id.to_string(),
            state.to_owned(),
            if hosts.is_empty() { "-".to_owned() } else { hosts },
            tenant.id_scope.unwrap_or_else(|| "-".to_owned()),
            usage(used.devices.to_string(), quota.devices),
            usage(used.connections.to_string(), quota.connections),
            usage(format!("{:.1}", used.messages_per_sec), quota.messages_per_sec),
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
    output::table(&head, tenants.into_iter().map(row).collect());
}
