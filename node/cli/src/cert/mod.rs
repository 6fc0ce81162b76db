//! `holdfast cert …`: a small CA for clusters without one, and certificate inspection.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use actors::id::DeviceId;
use clap::{Args, Subcommand};
use cluster::catalog::tenants;
use node_auth::tls::ca::CertificateSubject;
use node_auth::tls::{certificates, CertificateInfo};
use node_local::ca::{CaDirectory, DAY, NODE_DAYS, ROOT_DAYS};
use serde_json::{json, Value};

use super::failure::{CliError, Exit};
use super::output::{self, OutputMode};

/// X.509 limit on the length of a common name.
const COMMON_NAME_MAX: usize = 64;

#[derive(Subcommand, Clone, Debug)]
pub enum CertCommand {
    /// Create a CA: a root key and its certificate
    #[command(after_help = "Example:\n  holdfast cert init --dir ca --cluster plant-7\n\n\
             ca/ca.pem is public; ca/root-key.pem is the signing key and must stay private.")]
    Init(CertInitArgs),
    /// Issue a certificate and its key for a node or a device
    #[command(
        after_help = "Examples:\n  holdfast cert issue --dir ca --node 1 --name node1.example.com --ip 10.0.0.1\n  \
             holdfast cert issue --dir ca --device lamp-1\n  holdfast cert issue --dir ca --device lamp-1 --tenant \
             acme"
    )]
    Issue(CertIssueArgs),
    /// Show the certificates in a file: subject, names, thumbprints, days left
    #[command(
        after_help = "Example:\n  holdfast cert show ca/node-1.pem\n  holdfast cert show --dir ca --output json | jq \
             '.certificates[].sha256'"
    )]
    Show(CertShowArgs),
    /// Rotate the root: trust the old and the new root, then drop the old one with --finish
    #[command(
        after_help = "Example:\n  holdfast cert rotate --dir ca                 a new root signs, both are trusted\n  \
             (distribute ca/ca.pem, reissue every certificate, `holdfast cluster reload`)\n  holdfast cert rotate \
             --dir ca --finish        the old root is no longer trusted"
    )]
    Rotate(CertRotateArgs),
}

#[derive(Args, Clone, Debug)]
pub struct CaArg {
    /// Directory of the CA
    #[arg(long, default_value = "./ca", value_name = "DIR")]
    dir: PathBuf,
}

#[derive(Args, Clone, Debug)]
pub struct CertInitArgs {
    /// Cluster name, as in cluster.id: 1 to 64 letters, digits, - _ .
    #[arg(long, value_name = "NAME")]
    cluster: String,
    /// Validity of the root in days
    #[arg(long, value_name = "N", default_value_t = ROOT_DAYS, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    #[command(flatten)]
    ca: CaArg,
}

#[derive(Args, Clone, Debug)]
#[group(id = "whom", required = true, multiple = false, args = ["node", "device"])]
pub struct CertIssueArgs {
    /// Issue for the node with this id; requires --name or --ip
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..=u64::from(u32::MAX)))]
    node: Option<u64>,
    /// Issue for the device with this id, at most 64 characters
    #[arg(long, value_name = "ID")]
    device: Option<String>,
    /// Tenant of the device [default: the default tenant]
    #[arg(long, value_name = "NAME", requires = "device", conflicts_with = "node")]
    tenant: Option<String>,
    /// DNS name that clients use for the node; may be repeated
    #[arg(long, value_name = "DNS", conflicts_with = "device")]
    name: Vec<String>,
    /// IP address that clients use for the node; may be repeated
    #[arg(long, value_name = "IP", conflicts_with = "device")]
    ip: Vec<IpAddr>,
    /// Validity in days
    #[arg(long, value_name = "N", default_value_t = NODE_DAYS, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    /// Output directory for the certificate and key [default: the CA's directory]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    #[command(flatten)]
    ca: CaArg,
}

#[derive(Args, Clone, Debug)]
pub struct CertShowArgs {
    /// A PEM file with certificates [default: the roots that the CA trusts]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    ca: CaArg,
}

#[derive(Args, Clone, Debug)]
pub struct CertRotateArgs {
    /// Stop trusting all roots except the signing root
    #[arg(long)]
    finish: bool,
    /// Validity of the new root in days
    #[arg(long, value_name = "N", default_value_t = ROOT_DAYS, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    #[command(flatten)]
    ca: CaArg,
}

/// Runs a cert subcommand.
pub fn run(command: CertCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        CertCommand::Init(args) => init(&args, output),
        CertCommand::Issue(args) => issue(&args, output),
        CertCommand::Show(args) => show(&args, output),
        CertCommand::Rotate(args) => rotate(&args, output),
    }
}

fn init(args: &CertInitArgs, output: OutputMode) -> Result<(), CliError> {
    let name = &args.cluster;
    let is_name = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if name.is_empty() || name.len() > 64 || !name.chars().all(is_name) {
        return Err(
            CliError::new(Exit::Usage, format!("{name:?} is not a valid cluster name"))
                .advise("use the value of cluster.id: 1 to 64 letters, digits, - _ ."),
        );
    }
    let authority = CaDirectory::init(&args.ca.dir, name, DAY * args.days)?;
    let text = format!(
        "created a CA for cluster {name}\n\x20 trust      {}   distribute to clients and nodes\n\
         \x20 root       {}   signing key; keep it private\nnext\n\
         \x20 holdfast cert issue --dir {} --node 1 --name DNS --ip IP",
        authority.bundle().display(),
        authority.root_file().display(),
        crate::shell::quote(args.ca.dir.display()),
    );
    print_result(output, &text, authority.root().facts(), |document| {
        document["ca"] = json!(authority.bundle());
        document["root"] = json!(authority.root_file());
    });
    Ok(())
}

fn issue(args: &CertIssueArgs, output: OutputMode) -> Result<(), CliError> {
    let (subject, stem) = match (args.node, &args.device) {
        (Some(id), _) => {
            if args.name.is_empty() && args.ip.is_empty() {
                return Err(
                    CliError::new(Exit::Usage, "a node's certificate needs a --name or an --ip").because(
                        "clients verify that the certificate contains the name or address that they connect to",
                    ),
                );
            }
            let subject = CertificateSubject::Node {
                id,
                names: &args.name,
                addresses: &args.ip,
            };
            (subject, format!("node-{id}"))
        }
        (None, Some(id)) => {
            check_device_id(id)?;
            match args.tenant.as_deref() {
                None | Some(tenants::DEFAULT) => (CertificateSubject::Device(id), format!("device-{id}")),
                Some(tenant) => {
                    check_tenant_name(tenant)?;
                    let subject = CertificateSubject::TenantDevice { tenant, device: id };
                    (subject, format!("device-{tenant}@{id}"))
                }
            }
        }
        (None, None) => return Err(CliError::new(Exit::Usage, "specify --node or --device")),
    };
    let authority = CaDirectory::open(&args.ca.dir)?;
    if let Some(out) = &args.out {
        node_local::directory::create_private_dir(out)?;
    }
    let out = args.out.as_ref().unwrap_or(&args.ca.dir);
    let written = authority.issue(subject, DAY * args.days, out, &stem)?;
    let text = format!(
        "valid until {}\n\x20 certificate  {}\n\x20 key          {}\n\x20 sha256       {}",
        written.facts.not_after_text(),
        written.certificate.display(),
        written.key.display(),
        written.facts.sha256,
    );
    print_result(output, &text, &written.facts, |document| {
        document["cert_file"] = json!(written.certificate);
        document["key_file"] = json!(written.key);
        document["ca"] = json!(authority.bundle());
    });
    Ok(())
}

fn check_device_id(id: &str) -> Result<(), CliError> {
    let invalid = |reason: String| {
        Err(CliError::new(Exit::Usage, format!("cannot issue a certificate for device {id:?}")).because(reason))
    };
    match DeviceId::parse(id) {
        Err(error) => invalid(format!("invalid device id: {error}")),
        Ok(_) if id.len() > COMMON_NAME_MAX => invalid(format!(
            "the id becomes the common name, which is limited to {COMMON_NAME_MAX} characters"
        )),
        Ok(_) => Ok(()),
    }
}

fn check_tenant_name(name: &str) -> Result<(), CliError> {
    if tenants::is_valid_name(name) {
        return Ok(());
    }
    Err(
        CliError::new(Exit::Usage, format!("{name:?} is not a valid tenant name"))
            .because("it must have 1 to 32 of the characters a-z, 0-9 and -, and start with a letter"),
    )
}

fn show(args: &CertShowArgs, output: OutputMode) -> Result<(), CliError> {
    let file = match &args.file {
        Some(file) => file.clone(),
        None => CaDirectory::open(&args.ca.dir)?.bundle(),
    };
    let facts = read(&file)?;
    let now = SystemTime::now();
    match output {
        OutputMode::Json => {
            let all: Vec<Value> = facts.iter().map(|facts| facts.json(now)).collect();
            output::json(&json!({ "file": file, "certificates": all }));
        }
        OutputMode::Table => {
            for facts in &facts {
                output::line(&describe(facts, now));
            }
        }
    }
    Ok(())
}

fn read(file: &Path) -> Result<Vec<CertificateInfo>, CliError> {
    let invalid = |reason: String| {
        CliError::new(
            Exit::BadInput,
            format!("failed to read certificates from {}", file.display()),
        )
        .because(reason)
        .advise("pass a file with PEM certificates (-----BEGIN CERTIFICATE-----)")
    };
    let found = certificates(file).map_err(invalid)?;
    found
        .iter()
        .map(|one| CertificateInfo::read(one).map_err(invalid))
        .collect()
}

fn describe(facts: &CertificateInfo, now: SystemTime) -> String {
    let days = facts.days_left(now);
    let left = if days <= 0.0 {
        format!("EXPIRED {:.0} days ago", -days.floor())
    } else {
        format!("{:.0} days left", days.floor())
    };
    let names = if facts.names.is_empty() {
        "-".to_owned()
    } else {
        facts.names.join(", ")
    };
    format!(
        "subject    {}{}\n\x20 issuer   {}\n\x20 names    {names}\n\x20 serial   {}\n\x20 until    {} ({left})\n\
         \x20 sha1     {}\n\x20 sha256   {}",
        facts.subject,
        if facts.is_ca { "   (a CA)" } else { "" },
        facts.issuer,
        facts.serial,
        facts.not_after_text(),
        facts.sha1,
        facts.sha256,
    )
}

fn rotate(args: &CertRotateArgs, output: OutputMode) -> Result<(), CliError> {
    let mut authority = CaDirectory::open(&args.ca.dir)?;
    let text = if args.finish {
        let dropped = authority.finish_rotation()?;
        format!("{dropped} old roots are no longer trusted; distribute the bundle, then run `holdfast cluster reload`")
    } else {
        authority.rotate(DAY * args.days)?;
        "a new root signs, both are trusted\nnext\n\
         \x20 distribute the bundle, reissue every certificate, run `holdfast cluster reload`,\n\
         \x20 then `holdfast cert rotate --finish`"
            .to_owned()
    };
    let trusted = authority.trusted()?.len();
    let text = format!("{text}\n\x20 trust      {}", authority.bundle().display());
    print_result(output, &text, authority.root().facts(), |document| {
        document["ca"] = json!(authority.bundle());
        document["trusted"] = json!(trusted);
    });
    Ok(())
}

/// Prints `text`, or for JSON output the certificate's details extended by `extend`.
fn print_result(output: OutputMode, text: &str, facts: &CertificateInfo, extend: impl FnOnce(&mut Value)) {
    match output {
        OutputMode::Table => output::advice(text),
        OutputMode::Json => {
            let mut document = facts.json(SystemTime::now());
            extend(&mut document);
            output::json(&document);
        }
    }
}
