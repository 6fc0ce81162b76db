//! Gives a node that joins a local cluster the settings of an existing node.
//!
//! With the defaults, it would store unencrypted data in an encrypted cluster, and not back up the shards that it leads.

use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use node_command::failure::{CliError, Exit};
use toml_edit::visit_mut::VisitMut;
use toml_edit::{DocumentMut, Formatted};

use crate::directory::{ClusterDirectory, NodeEntry};
use crate::environment::bad_config;

/// Sections with the identity and the addresses of one node. All others are copied.
const NODE_SECTIONS: [&str; 5] = ["node", "cluster", "listen", "tls", "kafka"];
/// Keys of those sections that are copied nevertheless.
const SHARED_KEYS: [(&str, &str); 2] = [("listen", "ws_origins"), ("tls", "device_roots_file")];

impl ClusterDirectory {
    /// Returns the `generated` configuration of `node` with the settings of the first other node. Files that these
    /// settings name in the directory of that node are copied.
    ///
    /// # Errors
    /// The other node's configuration is unreadable or invalid (65), or a file cannot be copied (74).
    pub fn with_shared_settings(&self, node: &NodeEntry, generated: String) -> Result<String, CliError> {
        let others = self.file.nodes.iter().filter(|other| other.config.exists());
        // The configuration of a replaced node may be damaged like its data.
        let Some(template) = others.min_by_key(|other| Some(other.id) == node.replaces) else {
            return Ok(generated);
        };
        let mut shared = read_document(&template.config)?;
        let mut document = parse_generated(&generated);
        let mut copier = FileCopier {
            from: &template.dir,
            to: &node.dir,
            result: Ok(()),
        };
        for (section, key) in SHARED_KEYS {
            if let Some(mut item) = shared.get(section).and_then(|section| section.get(key)).cloned() {
                copier.visit_item_mut(&mut item);
                document[section][key] = item;
            }
        }
        shared.retain(|name, _| !NODE_SECTIONS.contains(&name));
        copier.visit_document_mut(&mut shared);
        copier.result?;
        document.retain(|name, _| NODE_SECTIONS.contains(&name));
        document.extend(shared.iter().map(|(name, item)| (name, item.clone())));
        Ok(document.to_string())
    }
}

pub fn parse_generated(text: &str) -> DocumentMut {
    text.parse().expect("generated configurations are valid TOML")
}

pub fn read_document(file: &Path) -> Result<DocumentMut, CliError> {
    let text = node_config::read_text(file).map_err(bad_config)?;
    // The parser's full error quotes the line, which may contain a secret.
    text.parse().map_err(|error: toml_edit::TomlError| {
        CliError::new(Exit::BadInput, format!("{} is not valid TOML", file.display()))
            .because(error.message())
            .advise("fix the file, then try again")
    })
}

/// Copies the files in one node's directory that its settings name. That directory may be removed later.
struct FileCopier<'a> {
    from: &'a Path,
    to: &'a Path,
    /// The first failure.
    result: Result<(), CliError>,
}

impl FileCopier<'_> {
    /// The relative path of the file that `text` names, if it is within `from`.
    fn own_file(&self, text: &str) -> Option<PathBuf> {
        let path = self.from.join(text);
        let relative = path.strip_prefix(self.from).ok()?;
        let is_inside = relative.components().all(|part| matches!(part, Component::Normal(_)));
        (is_inside && path.is_file()).then(|| relative.to_owned())
    }

    fn copy(&self, relative: &Path) -> io::Result<()> {
        let target = self.to.join(relative);
        fs::create_dir_all(target.parent().unwrap_or(self.to))?;
        fs::copy(self.from.join(relative), target).map(drop)
    }
}

impl VisitMut for FileCopier<'_> {
    fn visit_string_mut(&mut self, text: &mut Formatted<String>) {
        let Some(relative) = self.own_file(text.value()).filter(|_| self.result.is_ok()) else {
            return;
        };
        let failed = |error| {
            CliError::disk(
                format!("failed to copy {}", self.from.join(&relative).display()),
                &error,
            )
        };
        self.result = self.copy(&relative).map_err(failed);
        if Path::new(text.value()).is_absolute() {
            *text = Formatted::new(self.to.join(relative).to_string_lossy().into_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::{write_private, LocalClusterPlan};

    fn cluster(path: &Path) -> ClusterDirectory {
        let plan = LocalClusterPlan {
            nodes: 3,
            base_port: 16_800,
            shards: 4,
            own_addresses: false,
            zones: None,
        };
        let directory = ClusterDirectory::plan_new(path, plan).unwrap();
        directory.write_node_files().unwrap();
        directory
    }

    fn edit(node: &NodeEntry, change: impl FnOnce(String) -> String) {
        fs::write(&node.config, change(fs::read_to_string(&node.config).unwrap())).unwrap();
    }

    fn add(directory: &mut ClusterDirectory, replaces: Option<u64>) -> Result<NodeEntry, CliError> {
        let mut node = directory.plan_joining_node(4, None).unwrap();
        node.replaces = replaces;
        directory.file.nodes.push(node.clone());
        directory.write_node_files().map(|()| node)
    }

    #[test]
    fn added_node_has_the_shared_settings_and_its_own_addresses() {
        let temp = tempfile::tempdir().unwrap();
        let mut directory = cluster(temp.path());
        let first = directory.file.nodes[0].clone();
        write_private(&first.dir.join("pager.token"), b"Bearer 1").unwrap();
        fs::rename(temp.path().join("root_key"), first.dir.join("root_key")).unwrap();
        edit(&first, |text| {
            let text = text.replace("[devices]\nauto_register = true\n", "");
            let text = text.replace("../root_key", first.dir.join("root_key").to_str().unwrap());
            let text = text.replace("[listen]\n", "[listen]\nws_origins = \"https://app.example\"\n");
            format!(
                "storage.encryption = true\n{text}[kafka]\nadvertised = \"one.example:9093\"\n\
                 [destinations.pager]\nurl = \"https://pager.example\"\n\
                 header_files = {{ Authorization = \"pager.token\" }}\n"
            )
        });
        let node = add(&mut directory, None).unwrap();
        fs::remove_dir_all(&first.dir).unwrap();
        let config = crate::environment::load_generated(&node.config).unwrap();
        assert_eq!((config.node.id, config.listen.mqtt), (Some(4), node.mqtt));
        let written = read_document(&node.config).unwrap();
        assert_eq!(written["storage"]["encryption"].as_bool(), Some(true));
        assert_eq!(written["listen"]["ws_origins"].as_str(), Some("https://app.example"));
        assert!(written["destinations"].get("pager").is_some() && config.security.keyring.is_some());
        assert!(
            !written.contains_key("devices") && !written.contains_key("kafka"),
            "{written}"
        );
    }

    #[test]
    fn changing_addresses_keeps_the_other_settings() {
        let temp = tempfile::tempdir().unwrap();
        let mut directory = cluster(temp.path());
        edit(&directory.file.nodes[0], |text| {
            let text = text.replace("data_dir = \"data\"", "data_dir = \"moved\"");
            text.replace("\nws = ", "\n# ws = ") + "[storage]\nencryption = true\n"
        });
        directory.file.nodes[0].peer.set_port(16_900);
        let node = &directory.file.nodes[0];
        directory.rewrite_node_file(node).unwrap();
        let config = crate::environment::load_generated(&node.config).unwrap();
        assert_eq!((config.listen.peer, config.listen.ws), (node.peer, None));
        assert!(config.node.data_dir.ends_with("moved"));
        let written = read_document(&node.config).unwrap();
        assert_eq!(written["storage"]["encryption"].as_bool(), Some(true));
        assert!(written["cluster"]["members"].to_string().contains(":16900"));
    }

    #[test]
    fn replacement_ignores_the_configuration_of_the_damaged_node() {
        let temp = tempfile::tempdir().unwrap();
        let mut directory = cluster(temp.path());
        edit(&directory.file.nodes[0], |_| String::new());
        edit(&directory.file.nodes[1], |text| text + "[storage]\nencryption = true\n");
        let written = read_document(&add(&mut directory, Some(1)).unwrap().config).unwrap();
        assert_eq!(written["storage"]["encryption"].as_bool(), Some(true));
    }

    #[test]
    fn invalid_template_does_not_fall_back_to_the_defaults() {
        let temp = tempfile::tempdir().unwrap();
        let mut directory = cluster(temp.path());
        edit(&directory.file.nodes[0], |text| text + "[storage\n");
        assert_eq!(add(&mut directory, None).unwrap_err().exit, Exit::BadInput);
        assert!(!directory.file.nodes[3].config.exists());
    }
}
