//! `holdfast agent init`: creates the agents' CA, the controller's files, and one directory for each agent.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::str::FromStr;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};

use super::config::{self, AGENTS_MAX};
use super::protocol::DEFAULT_PORT;
use super::tls::read_pem;

pub const CONTROLLER_FILE: &str = "controller.toml";
const CA_FILE: &str = "ca.pem";
const CA_KEY_FILE: &str = "ca-key.pem";
const CA_DAYS: u16 = 7_300;

/// `NAME`, `NAME=HOST` or `NAME=HOST:PORT`.
#[derive(Clone, Debug)]
pub struct NewAgent {
    pub name: String,
    pub address: String,
    listen: SocketAddr,
}

impl FromStr for NewAgent {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, address) = text.split_once('=').unwrap_or((text, text));
        config::validate_name(name).map_err(|reason| format!("{reason}; use NAME or NAME=HOST:PORT"))?;
        let address = match address.parse::<IpAddr>() {
            Ok(ip) => SocketAddr::new(ip, DEFAULT_PORT).to_string(),
            Err(_) if address.contains(':') => address.to_owned(),
            Err(_) => format!("{address}:{DEFAULT_PORT}"),
        };
        let any = SocketAddr::from(([0, 0, 0, 0], config::port_of(&address)?));
        Ok(Self {
            name: name.to_owned(),
            listen: address.parse().unwrap_or(any),
            address,
        })
    }
}

#[derive(Debug, thiserror::Error)]
pub enum AgentInitError {
    /// Nothing was written.
    #[error("{0}")]
    Rejected(String),
    #[error(transparent)]
    Disk(#[from] io::Error),
    #[error("failed to issue a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
}

/// Creates `dir`, or adds agents to it. The certificates are valid for `days`.
///
/// # Errors
/// Fails if an agent already exists or a file cannot be written. Never replaces a key.
pub fn init(dir: &Path, agents: &[NewAgent], days: u16) -> Result<(), AgentInitError> {
    let controller = dir.join(CONTROLLER_FILE);
    check_names(dir, agents)?;
    let is_new = !controller.exists();
    if is_new {
        create_ca(dir)?;
    }
    let ca = read_pem(&dir.join(CA_FILE))?;
    let issuer = Issuer::from_ca_cert_pem(&ca, KeyPair::from_pem(&read_pem(&dir.join(CA_KEY_FILE))?)?)?;
    let issue = |dir: &Path, role: &str, name: &str, usage| -> Result<String, AgentInitError> {
        let mut params = params(name, vec![name.to_owned()], days)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![usage];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        create(
            &dir.join(format!("{role}.pem")),
            &params.signed_by(&key, &issuer)?.pem(),
        )?;
        create(&dir.join(format!("{role}-key.pem")), &key.serialize_pem())?;
        Ok(format!(
            "tls = {{ ca_file = \"{CA_FILE}\", cert_file = \"{role}.pem\", key_file = \"{role}-key.pem\" }}"
        ))
    };
    let mut list = if is_new {
        let tls = issue(dir, "controller", "controller", ExtendedKeyUsagePurpose::ClientAuth)?;
        format!("# The agents that `--agents` uses. Paths are relative to this file.\n{tls}\n")
    } else {
        simulator::scenario::text::read(&controller, config::FILE_BYTES_MAX)?
    };
    for agent in agents {
        let own = dir.join(&agent.name);
        DirBuilder::new().mode(0o700).create(&own)?;
        create(&own.join(CA_FILE), &ca)?;
        let tls = issue(&own, "agent", &agent.name, ExtendedKeyUsagePurpose::ServerAuth)?;
        create(
            &own.join("agent.toml"),
            &format!(include_str!("agent.toml.in"), listen = agent.listen, tls = tls),
        )?;
        list += &format!(
            "\n[[agent]]\nname = \"{}\"\naddress = \"{}\"\n",
            agent.name, agent.address
        );
    }
    let next = controller.with_extension("toml.new");
    fs::write(&next, list)?;
    Ok(fs::rename(next, controller)?)
}

fn check_names(dir: &Path, agents: &[NewAgent]) -> Result<(), AgentInitError> {
    let reject = |reason: String| Err(AgentInitError::Rejected(reason));
    let controller = dir.join(CONTROLLER_FILE);
    let mut names: Vec<String> = match config::load_agents(&controller) {
        Ok(known) => known.into_iter().map(|agent| agent.name).collect(),
        Err(error) if controller.exists() => return reject(error.to_string()),
        Err(_) if dir.join(CA_FILE).exists() => return reject(format!("{} contains another CA", dir.display())),
        Err(_) => Vec::new(),
    };
    for NewAgent { name, .. } in agents {
        if names.contains(name) || dir.join(name).exists() {
            return reject(format!("agent {name} already exists"));
        }
        names.push(name.clone());
    }
    if names.len() > AGENTS_MAX {
        reject(format!("a controller supports at most {AGENTS_MAX} agents"))
    } else {
        Ok(())
    }
}

fn create_ca(dir: &Path) -> Result<(), AgentInitError> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let mut params = params("Holdfast agent CA", Vec::new(), CA_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let key = KeyPair::generate()?;
    create(&dir.join(CA_KEY_FILE), &key.serialize_pem())?;
    Ok(create(&dir.join(CA_FILE), &params.self_signed(&key)?.pem())?)
}

fn params(name: &str, alternative_names: Vec<String>, days: u16) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(alternative_names)?;
    params.distinguished_name.push(DnType::CommonName, name);
    // Backdated, because the clocks of the hosts may differ.
    params.not_before = OffsetDateTime::now_utc() - Duration::DAY;
    params.not_after = OffsetDateTime::now_utc() + Duration::days(days.into());
    Ok(params)
}

fn create(path: &Path, text: &str) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(text.as_bytes())
}
