//! `cluster invite --node HOST`: writes the files of a new machine into a directory created by `cluster init
//! --production`.
//!
//! An existing node's files are the template. The running cluster supplies the node id and the join token.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use cluster::NodeAddress;
use node_api::client::ApiClient;
use node_auth::tls::{certificates, CertificateInfo};
use node_command::failure::{CliError, Exit};
use node_command::progress;
use node_config::{NodeConfig, SeedNode};
use toml_edit::{value, DocumentMut, Item};

use crate::access::{self, ClusterAccess};
use crate::ca::CaDirectory;
use crate::directory::{create_private_dir, is_production, write_private};
use crate::environment::{self, bad_config};
use crate::host_credentials::HostCredentials;
use crate::invite::{create_token, TOKEN_TTL};
use crate::{node_settings, production, rebalance};

/// The initial member whose files are copied.
pub(crate) struct NodeFilesTemplate {
    dir: PathBuf,
    config: NodeConfig,
    /// File stem of its certificate and key.
    stem: String,
}

pub struct InvitedHost {
    pub id: u64,
    pub node_dir: PathBuf,
    /// When the join token expires.
    pub until: String,
}

pub async fn invite(dir: &Path, host: &str, api_token: Option<&str>) -> Result<InvitedHost, CliError> {
    production::validate_hosts(&[host.to_owned()])?;
    let authority = CaDirectory::open(&dir.join("ca"))?;
    let template = NodeFilesTemplate::find(dir)?;
    let seeds = template.seeds()?;
    let client = api_client(dir, api_token)?;
    let id = rebalance::fetch_view(&client).await?.next_node;
    if id == 0 {
        return Err(CliError::new(Exit::Unavailable, "the cluster is still starting").advise("try again in a moment"));
    }
    let node_dir = dir.join(format!("node-{id}"));
    if node_dir.exists() {
        return Err(
            CliError::new(Exit::BadInput, format!("node {id} is invited and has not joined")).advise(format!(
                "start it first, or remove {} to invite it again",
                node_dir.display()
            )),
        );
    }
    let join_token = create_token(&client, TOKEN_TTL).await?.body;
    let secret = join_token.token.as_deref().unwrap_or_default();
    if let Err(failure) = template.write(&authority, (id, host), &node_dir, (&seeds, secret)) {
        // The first failure is the one to report.
        let _ = client.revoke_join_token(&join_token.id).await;
        let _ = fs::remove_dir_all(&node_dir);
        return Err(failure);
    }
    crate::cluster_policy::adopt(&client, &node_dir.join("node.toml")).await?;
    let credentials = HostCredentials::read(&node_dir)?;
    credentials.renew_certificates(&dir.join("ca"))?;
    let target = ClusterAccess {
        dir: dir.to_owned(),
        token: api_token.map(str::to_owned),
        ..ClusterAccess::default()
    };
    // The invitation exists, and the file can still be corrected.
    if let Err(stale) = credentials.check_secrets(&target).await {
        progress::warn(&format!(
            "warning: {}: {}; {}",
            stale.message, stale.cause, stale.advice
        ));
    }
    Ok(InvitedHost {
        id,
        node_dir,
        until: join_token.expires_at,
    })
}

/// A client for the URL of `target`, or else for the cluster in its directory.
pub(crate) fn client_of(target: &ClusterAccess) -> Result<ApiClient, CliError> {
    if target.url.is_none() && is_production(&target.dir) {
        api_client(&target.dir, target.token.as_deref())
    } else {
        access::client(target)
    }
}

/// A client for the initial members of the production cluster in `dir`.
pub(crate) fn api_client(dir: &Path, api_token: Option<&str>) -> Result<ApiClient, CliError> {
    let api_token = match api_token {
        Some(token) => token.to_owned(),
        None => production::read_text(&dir.join("token"))?,
    };
    let urls = NodeFilesTemplate::find(dir)?
        .seeds()?
        .iter()
        .map(SeedNode::url)
        .collect();
    crate::http_client::api_client(urls, &api_token, Some(&CaDirectory::open(&dir.join("ca"))?.bundle()))
}

impl NodeFilesTemplate {
    pub(crate) fn find(dir: &Path) -> Result<Self, CliError> {
        let entries = fs::read_dir(dir).map_err(|e| CliError::disk(format!("cannot read {}", dir.display()), &e))?;
        let mut dirs: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        dirs.sort();
        let mut failure = CliError::new(
            Exit::BadInput,
            format!("{} contains no files of an initial member", dir.display()),
        )
        .advise("copy /etc/holdfast of an initial member N into the subdirectory node-N");
        for dir in dirs.into_iter().filter(|dir| dir.join("node.toml").is_file()) {
            match environment::load_generated(&dir.join("node.toml")) {
                Ok(config) if config.cluster.members.is_empty() => {}
                Ok(config) => {
                    let stem = format!("node-{}", config.node.id.unwrap_or_default());
                    return Ok(Self { dir, config, stem });
                }
                Err(error) => failure = bad_config(error),
            }
        }
        Err(failure)
    }

    /// The HTTPS addresses of the initial members.
    fn seeds(&self) -> Result<Vec<SeedNode>, CliError> {
        let https = self.config.listen.https.ok_or_else(|| {
            CliError::new(
                Exit::BadInput,
                format!("{} has no listen.https", self.config.file.display()),
            )
            .advise("add the machine manually (docs/operate/scaling.md)")
        })?;
        let seed = |host: String| SeedNode {
            address: NodeAddress::new(&host, https.port()),
            tls: true,
        };
        Ok(self
            .config
            .cluster
            .members
            .iter()
            .map(|member| seed(member.http.host()))
            .collect())
    }

    fn write(
        &self,
        authority: &CaDirectory,
        (id, host): (u64, &str),
        dir: &Path,
        (seeds, join_token): (&[SeedNode], &str),
    ) -> Result<(), CliError> {
        let unreadable = |error| CliError::disk(format!("cannot read {}", self.dir.display()), &error);
        create_private_dir(dir)?;
        for entry in fs::read_dir(&self.dir).map_err(unreadable)? {
            let entry = entry.map_err(unreadable)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if entry.path().is_file() && !name.starts_with("node.") && !name.starts_with("node-") {
                write_private(&dir.join(name), &fs::read(entry.path()).map_err(unreadable)?)?;
            }
        }
        write_private(&dir.join(node_settings::TOKEN_FILE), join_token.as_bytes())?;
        production::issue_node_certificate(authority, (id, host), &self.shared_names(), dir)?;
        let text = node_config::read_text(&self.config.file).map_err(bad_config)?;
        let mut document = node_settings::to_join_config(&text, seeds, true)?;
        document["node"]["id"] = value(i64::try_from(id).unwrap_or(i64::MAX));
        document["node"]["zone"] = value(format!("zone-{id}"));
        // The former name of the key, so that the node can still be rolled back with the rest of the cluster.
        if let Some(cluster) = document["cluster"].as_table_like_mut() {
            cluster.remove("advertised_host");
        }
        document["cluster"]["announce"] = value(host);
        document["tls"]["cert_file"] = value(format!("node-{id}.pem"));
        document["tls"]["key_file"] = value(format!("node-{id}.key"));
        move_listeners(&mut document, host);
        let file = dir.join("node.toml");
        write_private(&file, document.to_string().as_bytes())?;
        environment::load_generated(&file).map(|_| ()).map_err(bad_config)
    }

    /// The DNS names in the template's certificate that belong to no node, such as a load balancer's.
    pub(crate) fn shared_names(&self) -> Vec<String> {
        let chain = certificates(&self.dir.join(format!("{}.pem", self.stem))).unwrap_or_default();
        let facts = chain
            .first()
            .and_then(|certificate| CertificateInfo::read(certificate).ok());
        let names = facts.map(|facts| facts.names).unwrap_or_default();
        let members = &self.config.cluster.members;
        let is_own =
            |name: &str| name == "localhost" || members.iter().any(|m| m.http.host().eq_ignore_ascii_case(name));
        let dns = names.iter().filter_map(|name| name.strip_prefix("DNS:"));
        dns.filter(|name| !is_own(name)).map(str::to_owned).collect()
    }
}

/// In a single-machine test setup, each node listens on its own loopback address.
pub(crate) fn move_listeners(document: &mut DocumentMut, host: &str) {
    let own = host.parse::<IpAddr>().ok().filter(IpAddr::is_loopback);
    let (Some(ip), Some(listen)) = (own, document.get_mut("listen").and_then(Item::as_table_like_mut)) else {
        return;
    };
    for (_, item) in listen.iter_mut() {
        if let Some(address) = item.as_str().and_then(|text| text.parse::<SocketAddr>().ok()) {
            *item = value(SocketAddr::new(ip, address.port()).to_string());
        }
    }
}
