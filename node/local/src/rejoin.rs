//! `cluster rejoin`: prepares a host to rejoin under a new node id after its data was lost or corrupted. Only changes
//! local files; it starts no process and sends no request.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{chown, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use cluster::storage::identity::JOIN_REQUESTED;
use node_base::lock;
use node_command::failure::{CliError, Exit};
use node_config::SeedNode;

use crate::directory::write_private;
use crate::environment::bad_config;
use crate::node_settings::{to_join_config, TOKEN_FILE};
use crate::systemd;

/// Maximum number of numbered copies of a file or directory.
const COPIES_MAX: u32 = 1_000;

#[derive(Debug)]
pub struct PreparedRejoin {
    /// Where the previous data is now, if there was any.
    pub previous_data: Option<PathBuf>,
    pub previous_config: PathBuf,
    /// The node's certificate contains its previous id.
    pub needs_certificate: bool,
}

/// If `seeds` is empty, the node joins through the other nodes in its configuration.
pub fn prepare_rejoin(config: &Path, seeds: &[SeedNode], token: Option<&str>) -> Result<PreparedRejoin, CliError> {
    let before = systemd::load_config(config).map_err(bad_config)?;
    let data_dir = before.node.data_dir.clone();
    if let Some(pid) = lock::holder(&data_dir) {
        let message = format!("process {pid} is using {}; nothing was changed", data_dir.display());
        return Err(CliError::new(Exit::Unavailable, message).advise("stop the node first: `systemctl stop holdfast`"));
    }
    let join = addresses(seeds, &before)?;
    let ownership = FileOwnership::read(config)?;
    let text = node_config::read_text(config).map_err(bad_config)?;
    let text = to_join_config(&text, &join, token.is_some())?.to_string();
    if let Some(token) = token {
        let file = config.with_file_name(TOKEN_FILE);
        write_private(&file, token.trim().as_bytes())?;
        ownership.apply_to_secret(&file, &data_dir)?;
    }
    let copy = save_copy(config)?;
    write_private(config, text.as_bytes())?;
    ownership.apply_ownership(config)?;
    if let Err(error) = systemd::load_config(config) {
        // Restore the original: the file has a setting that is invalid for a joining node.
        let _ = fs::copy(&copy, config);
        return Err(bad_config(error));
    }
    let owner = nearest_metadata(&data_dir).unwrap_or(ownership.0);
    let previous_data = move_aside(&data_dir)?;
    request_join(&data_dir, &owner)?;
    Ok(PreparedRejoin {
        previous_data,
        previous_config: copy,
        needs_certificate: before.tls.peers.is_some(),
    })
}

/// Makes the next start ask for a new id. Otherwise the host would keep its number and need no new certificate, which
/// a script that installs one does not expect.
fn request_join(data_dir: &Path, owner: &fs::Metadata) -> Result<(), CliError> {
    if !data_dir.exists() {
        fs::create_dir_all(data_dir)
            .map_err(|e| CliError::disk(format!("failed to create {}", data_dir.display()), &e))?;
        apply_ownership(data_dir, owner, fs::Permissions::from_mode(0o700))?;
    }
    write_private(&data_dir.join(JOIN_REQUESTED), b"")
}

/// The metadata of the path, or of its nearest existing ancestor.
fn nearest_metadata(path: &Path) -> Option<fs::Metadata> {
    path.ancestors().find_map(|dir| fs::metadata(dir).ok())
}

fn addresses(seeds: &[SeedNode], config: &node_config::NodeConfig) -> Result<Vec<SeedNode>, CliError> {
    let mut join = seeds.to_vec();
    if join.is_empty() {
        join.clone_from(&config.cluster.join);
    }
    if join.is_empty() {
        let others = config
            .cluster
            .members
            .iter()
            .filter(|member| Some(member.id) != config.node.id);
        join = others.map(|member| member.http.clone().into()).collect();
    }
    let own_address = config.advertised_address(config.listen.http, |member| &member.http);
    join.retain(|seed| seed.address != own_address);
    if join.is_empty() {
        return Err(CliError::new(Exit::Usage, "no address of another node is known")
            .because("the configuration lists no other node")
            .advise("pass --join with the HTTP addresses of some cluster nodes"));
    }
    Ok(join)
}

/// Owner and permissions of the configuration file. This command may run as root, while the node does not.
struct FileOwnership(fs::Metadata);

impl FileOwnership {
    fn read(file: &Path) -> Result<Self, CliError> {
        let metadata = fs::metadata(file);
        metadata
            .map(Self)
            .map_err(|e| CliError::disk(format!("cannot read {}", file.display()), &e))
    }

    fn apply_ownership(&self, file: &Path) -> Result<(), CliError> {
        apply_ownership(file, &self.0, self.0.permissions())
    }

    /// Gives a secret the ownership and mode of the configuration, unless those are too permissive. In that case only
    /// the owner of the data directory, or of its nearest existing ancestor, may read it.
    fn apply_to_secret(&self, secret: &Path, data_dir: &Path) -> Result<(), CliError> {
        if self.0.mode() & 0o037 == 0 {
            return self.apply_ownership(secret);
        }
        let data = nearest_metadata(data_dir);
        let owner = data.as_ref().unwrap_or(&self.0);
        apply_ownership(secret, owner, fs::Permissions::from_mode(0o600))
    }
}

fn apply_ownership(file: &Path, to: &fs::Metadata, permissions: fs::Permissions) -> Result<(), CliError> {
    let result = chown(file, Some(to.uid()), Some(to.gid())).and_then(|()| fs::set_permissions(file, permissions));
    result.map_err(|e| {
        CliError::disk(
            format!("cannot change the owner of {} to the node's user", file.display()),
            &e,
        )
    })
}

/// Saves a copy of the file without overwriting earlier copies.
fn save_copy(file: &Path) -> Result<PathBuf, CliError> {
    let copy = unused_path(file, "before-rejoin")?;
    fs::copy(file, &copy)
        .map_err(|e| CliError::disk(format!("cannot copy {} to {}", file.display(), copy.display()), &e))?;
    Ok(copy)
}

/// Moves the data directory aside. Returns `None` if it is missing or empty.
fn move_aside(data_dir: &Path) -> Result<Option<PathBuf>, CliError> {
    let has_entries = match fs::read_dir(data_dir) {
        Ok(entries) => entries.flatten().any(|entry| entry.file_name() != JOIN_REQUESTED),
        Err(error) if error.kind() == ErrorKind::NotFound => false,
        Err(error) => return Err(CliError::disk(format!("cannot list {}", data_dir.display()), &error)),
    };
    if !has_entries {
        return Ok(None);
    }
    let aside = unused_path(data_dir, "damaged")?;
    fs::rename(data_dir, &aside).map_err(|error| {
        CliError::disk(
            format!("cannot move {} to {}", data_dir.display(), aside.display()),
            &error,
        )
        .advise("if it is a mount point, move its contents elsewhere so that it is empty, then run this command again")
    })?;
    Ok(Some(aside))
}

/// Returns `path.suffix-N` with the lowest unused N.
fn unused_path(path: &Path, suffix: &str) -> Result<PathBuf, CliError> {
    let named = |n: u32| {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".{suffix}-{n}"));
        PathBuf::from(name)
    };
    (1..=COPIES_MAX).map(named).find(|free| !free.exists()).ok_or_else(|| {
        CliError::new(
            Exit::Disk,
            format!("there are {COPIES_MAX} copies of {} already", path.display()),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use node_auth::tls::check_private;

    const INITIAL_MEMBER_CONFIG: &str = r#"# our node
[node]
id = 2 # the second
data_dir = "data"
zone = "zone-2"

[cluster]
id = "test"
secret_file = "secret"
shards = 4
replication = 1
members = [
  { id = 1, peer = "127.0.0.1:7400", mqtt = "127.0.0.1:1883", http = "127.0.0.1:8080", zone = "zone-1" },
  { id = 2, peer = "127.0.0.2:7400", mqtt = "127.0.0.2:1883", http = "127.0.0.2:8080", zone = "zone-2" },
]

[listen]
mqtt = "127.0.0.2:1883"
http = "127.0.0.2:8080"
peer = "127.0.0.2:7400"

[security]
mode = "development"
operator_token = "a-token-of-some-length"
"#;

    #[test]
    fn rejoin_rewrites_config_and_preserves_data() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("node.toml");
        fs::write(&file, INITIAL_MEMBER_CONFIG).expect("written");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).expect("set");
        fs::write(dir.path().join("secret"), "a secret that is long enough").expect("written");
        fs::create_dir(dir.path().join("data")).expect("made");
        fs::write(dir.path().join("data/identity"), "who").expect("written");
        let rejoin = || prepare_rejoin(&file, &[], Some("hfj-1-2-0123456789abcdef"));
        rejoin().expect("prepared");
        // The configuration is world-readable, but production mode rejects a world-readable token.
        let is_secret = || check_private(&dir.path().join(TOKEN_FILE), 0o037);
        is_secret().expect("readable only by its owner");
        let config = node_config::load(&file).expect("a valid configuration");
        assert_eq!(config.node.id, None);
        assert_eq!(config.cluster.join, ["127.0.0.1:8080".parse().expect("an address")]);
        assert_eq!(
            config.cluster.join_token.expect("a token").0,
            b"hfj-1-2-0123456789abcdef"
        );
        assert_eq!(config.node.zone, "zone-2");
        assert!(fs::read_to_string(&file).expect("read").starts_with("# our node"));
        assert_eq!(
            fs::read_to_string(dir.path().join("node.toml.before-rejoin-1")).expect("kept"),
            INITIAL_MEMBER_CONFIG
        );
        assert!(dir.path().join("data.damaged-1/identity").exists());
        assert!(dir.path().join("data").join(JOIN_REQUESTED).exists());
        // A second run before the node starts loses nothing.
        rejoin().expect("prepared");
        assert!(!dir.path().join("data.damaged-2").exists());
        is_secret().expect("also without data");
    }

    #[test]
    fn rejoin_rejects_running_node_and_missing_peers() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("node.toml");
        fs::write(dir.path().join("secret"), "a secret that is long enough").expect("written");
        let alone = INITIAL_MEMBER_CONFIG.replace("  { id = 1,", "# { id = 1,");
        fs::write(&file, &alone).expect("written");
        let rejoin = || prepare_rejoin(&file, &[], None);
        assert_eq!(rejoin().expect_err("no other node").exit, Exit::Usage);
        fs::create_dir(dir.path().join("data")).expect("made");
        let lock = lock::acquire(&dir.path().join("data")).expect("free");
        assert_eq!(rejoin().expect_err("the node is running").exit, Exit::Unavailable);
        drop(lock);
        assert_eq!(fs::read_to_string(&file).expect("read"), alone);
    }
}
