//! `holdfast ca …`: manages the CA that issues a tenant's device certificates over EST.

use std::path::PathBuf;
use std::time::Duration;

use actors::wire::duration;
use clap::{Args, Subcommand};
use node_api::ca::DeviceCaBody;
use node_api::credentials::CredentialsBody;
use serde_json::json;

use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::value_parsers;

const FILE_BYTES_MAX: u64 = 64 << 10;

#[derive(Subcommand, Clone, Debug)]
pub enum DeviceCaCommand {
    /// Generate a CA, which enables EST for the tenant
    #[command(after_help = "Example:\n  holdfast ca create --tenant acme --lifetime 90d --grace 30d")]
    Create(DeviceCaArgs),
    /// Use an existing CA, such as an intermediate of your own PKI
    #[command(after_help = "Example:\n  holdfast ca import --cert devices-ca.pem --key devices-ca.key", mut_arg("cert", |arg| arg.required(true)))]
    Import(DeviceCaFileArgs),
    /// Replace the CA with a generated or imported one; issued certificates stay valid
    #[command(after_help = "Example:\n  holdfast ca rotate --tenant acme")]
    Rotate(DeviceCaFileArgs),
    /// Change the lifetime of new certificates, or the grace period
    #[command(after_help = "Example:\n  holdfast ca update --lifetime 30d")]
    Update(DeviceCaArgs),
    /// Show the CA and the number of expiring certificates
    #[command(after_help = "Example:\n  holdfast ca show --tenant acme")]
    Show(ClusterTarget),
    /// Show, end or extend the period in which certificates lost in a restore or failover can be renewed
    #[command(after_help = "Example:\n  holdfast ca recovery --end\n  holdfast ca recovery --end-in 30d")]
    Recovery {
        /// End the period now
        #[arg(long)]
        end: bool,
        /// End the period after this time, at most 90d after the restore or failover
        #[arg(long, value_name = "TIME", conflicts_with = "end", value_parser = duration::parse)]
        end_in: Option<Duration>,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Revoke all credentials of a device, and close its connection
    #[command(after_help = "Example:\n  holdfast ca revoke pump-7")]
    Revoke {
        /// Device id
        #[arg(value_name = "DEVICE")]
        device: String,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Delete the CA; issued certificates stay valid, but cannot be renewed
    #[command(after_help = "Example:\n  holdfast ca delete --tenant acme")]
    Delete(ClusterTarget),
}

#[derive(Args, Clone, Debug)]
pub struct DeviceCaArgs {
    /// Lifetime of issued certificates, from 10s to 3650d [default: 90d, or unchanged]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    lifetime: Option<Duration>,
    /// How long an expired certificate can still be renewed [default: 30d, or unchanged]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    grace: Option<Duration>,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Args, Clone, Debug)]
pub struct DeviceCaFileArgs {
    /// PEM file with the CA's certificate and its chain
    #[arg(long, alias = "cert-file", value_name = "FILE", requires = "key", value_parser = value_parsers::path())]
    cert: Option<PathBuf>,
    /// PEM file with the CA's unencrypted PKCS#8 key
    #[arg(long, alias = "key-file", value_name = "FILE", requires = "cert", value_parser = value_parsers::path())]
    key: Option<PathBuf>,
    #[command(flatten)]
    ca: DeviceCaArgs,
}

pub async fn run(command: DeviceCaCommand, output: OutputMode) -> Result<(), CliError> {
    let report = |text: &str, value| match output {
        OutputMode::Json => output::json(&value),
        OutputMode::Table => output::advice(text),
    };
    let response = match command {
        DeviceCaCommand::Create(args) => client(&args.target)?.create_device_ca(&args.body()).await?,
        DeviceCaCommand::Import(args) => client(&args.ca.target)?.create_device_ca(&args.body()?).await?,
        DeviceCaCommand::Rotate(args) => client(&args.ca.target)?.rotate_device_ca(&args.body()?).await?,
        DeviceCaCommand::Update(args) => client(&args.target)?.update_device_ca(&args.body()).await?,
        DeviceCaCommand::Show(target)
        | DeviceCaCommand::Recovery {
            end: false,
            end_in: None,
            target,
        } => client(&target)?.device_ca().await?,
        DeviceCaCommand::Recovery { end_in, target, .. } => {
            let body = DeviceCaBody {
                recovery_secs: Some(end_in.unwrap_or_default().as_secs()),
                ..Default::default()
            };
            client(&target)?.update_device_ca(&body).await?
        }
        DeviceCaCommand::Revoke { device, target } => {
            client(&target)?
                .put_device_credentials(
                    &device,
                    &CredentialsBody::Issued {
                        certificates: Vec::new(),
                    },
                )
                .await?;
            let id = crate::shell::quote(&device);
            let text = format!(
                "the credentials of {device} are revoked; to let it enroll again, set new ones with `holdfast device \
                 keys {id} --generate`, or accept its factory credentials with `holdfast device keys {id} --none`"
            );
            report(&text, json!({ "revoked": device }));
            return Ok(());
        }
        DeviceCaCommand::Delete(target) => {
            client(&target)?.delete_device_ca().await?;
            report("the CA is deleted", json!({ "deleted": true }));
            return Ok(());
        }
    };
    let (ca, time) = (response.body, |secs| duration::show(Duration::from_secs(secs)));
    let expiring = ca.devices_expiring.map_or("unknown".to_owned(), |count| {
        format!("{count} devices, within {}", time(ca.warning_secs))
    });
    let periods = ca.recovery.iter().map(|it| {
        format!(
            "open until {} for certificates issued after {} ({})",
            it.ends_at, it.lost_from, it.cause
        )
    });
    let recovery = periods.reduce(|all, next| format!("{all}; {next}"));
    let fields = [
        ("subject", ca.subject),
        ("sha256", ca.sha256),
        ("valid until", ca.expires_at),
        ("lifetime", time(ca.lifetime_secs)),
        ("grace period", time(ca.grace_secs)),
        ("EST path", ca.est_path),
        ("expiring", expiring),
        ("recovery", recovery.unwrap_or_else(|| "closed".to_owned())),
    ];
    report(
        &fields.map(|(name, value)| format!("{name:14}{value}")).join("\n"),
        response.raw,
    );
    Ok(())
}

impl DeviceCaArgs {
    fn body(&self) -> DeviceCaBody {
        DeviceCaBody {
            lifetime_secs: self.lifetime.map(|it| it.as_secs()),
            grace_secs: self.grace.map(|it| it.as_secs()),
            ..Default::default()
        }
    }
}

impl DeviceCaFileArgs {
    fn body(&self) -> Result<DeviceCaBody, CliError> {
        let read = |file: &PathBuf| {
            let failed = |reason: String| {
                CliError::new(Exit::BadInput, format!("failed to read {} as PEM", file.display())).because(reason)
            };
            if file.metadata().is_ok_and(|it| it.len() > FILE_BYTES_MAX) {
                return Err(failed(format!("it has more than {FILE_BYTES_MAX} bytes")));
            }
            let bytes = std::fs::read(file).map_err(|error| failed(error.to_string()))?;
            actors::wire::text::decode(&bytes).map_err(|error| failed(error.to_string()))
        };
        Ok(DeviceCaBody {
            certificate: self.cert.as_ref().map(read).transpose()?,
            private_key: self.key.as_ref().map(read).transpose()?,
            ..self.ca.body()
        })
    }
}
