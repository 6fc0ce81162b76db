//! Reads a node's configuration as the installed systemd unit does.
//!
//! The unit sets the data directory, and may set more, in its environment. An administrator's shell has none of those
//! variables, so a command such as `backup restore` would otherwise work on another directory than the service.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use cluster::storage::identity::DirIdentity;
use node_config::{ConfigError, NodeConfig};

use crate::environment::is_holdfast_variable;

const UNIT: &str = "holdfast.service";
/// In systemd's order of precedence.
const UNIT_DIRS: [&str; 5] = [
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];

/// Reads `file` with the variables of the unit that starts a node with it. This process's variables take precedence.
pub fn load_config(file: &Path) -> Result<NodeConfig, ConfigError> {
    let mut variables = unit_variables(&UNIT_DIRS.map(PathBuf::from), file);
    variables.retain(|name, _| std::env::var_os(name).is_none());
    let variables: Vec<(&str, &str)> = variables.iter().map(|(name, value)| (&**name, &**value)).collect();
    let service_config = node_config::load_with(file, &variables)?;
    let has_data = |config: &NodeConfig| !matches!(DirIdentity::read(&config.node.data_dir), Ok(None));
    if variables.is_empty() || has_data(&service_config) {
        return Ok(service_config);
    }
    // The package is installed, but the node is started without systemd.
    Ok(node_config::load(file).ok().filter(has_data).unwrap_or(service_config))
}

/// Empty unless the unit is installed and refers to `config`.
fn unit_variables(unit_dirs: &[PathBuf], config: &Path) -> BTreeMap<String, String> {
    let text = unit_text(unit_dirs);
    let values = |key: &str| -> Vec<&str> {
        let all = text.lines().filter_map(|line| line.split_once('='));
        let all: Vec<&str> = all
            .filter(|(name, _)| name.trim() == key)
            .map(|(_, value)| value.trim())
            .collect();
        // An empty assignment resets the list.
        all.rsplit(|value| value.is_empty()).next().unwrap_or_default().to_vec()
    };
    let Ok(config) = config.canonicalize() else {
        return BTreeMap::new();
    };
    let mut arguments = values("ExecStart").into_iter().flat_map(words);
    let is_config =
        |word: String| fs::canonicalize(word.trim_start_matches("--config=")).is_ok_and(|path| path == config);
    if !arguments.any(is_config) {
        return BTreeMap::new();
    }
    let mut assignments: Vec<String> = values("Environment").into_iter().flat_map(words).collect();
    for file in values("EnvironmentFile") {
        let content = fs::read_to_string(file.trim_start_matches('-')).unwrap_or_default();
        assignments.extend(content.lines().map(str::to_owned));
    }
    let pairs = assignments.iter().filter_map(|assignment| assignment.split_once('='));
    pairs
        .filter(|(name, _)| is_holdfast_variable(name.trim()))
        .map(|(name, value)| (name.trim().to_owned(), unquoted(value.trim()).to_owned()))
        .collect()
}

/// The unit, followed by its drop-in files.
fn unit_text(unit_dirs: &[PathBuf]) -> String {
    let Some(mut text) = unit_dirs.iter().find_map(|dir| fs::read_to_string(dir.join(UNIT)).ok()) else {
        return String::new();
    };
    let mut drop_ins = BTreeMap::new();
    for dir in unit_dirs {
        for entry in fs::read_dir(dir.join(format!("{UNIT}.d")))
            .into_iter()
            .flatten()
            .flatten()
        {
            if entry.path().extension().is_some_and(|extension| extension == "conf") {
                drop_ins.entry(entry.file_name()).or_insert_with(|| entry.path());
            }
        }
    }
    for file in drop_ins.values() {
        text.push('\n');
        text.push_str(&fs::read_to_string(file).unwrap_or_default());
    }
    text.replace("\\\n", " ")
}

/// Splits at white space outside quotation marks.
fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), String::new(), None);
    for c in line.chars() {
        match quote {
            Some(open) if c == open => quote = None,
            None if c == '"' || c == '\'' => quote = Some(c),
            None if c.is_whitespace() => words.push(std::mem::take(&mut word)),
            _ => word.push(c),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

fn unquoted(value: &str) -> &str {
    let inside = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::environment::DATA_DIR;

    #[test]
    fn the_shipped_unit_its_drop_ins_and_its_environment_file_apply_in_this_order() {
        let root = tempfile::tempdir().expect("a directory");
        let (config, defaults) = (root.path().join("node.toml"), root.path().join("default"));
        let unit = include_str!("../../../deploy/systemd/holdfast.service")
            .replace("/etc/holdfast/node.toml", &config.to_string_lossy())
            .replace("/etc/default/holdfast", &defaults.to_string_lossy());
        let write = |file: &Path, text: &str| fs::write(file, text).expect("written");
        let dirs = [root.path().to_owned()];
        let data_dir = |config: &Path| unit_variables(&dirs, config).get(DATA_DIR).cloned();
        write(&config, "");
        assert_eq!(data_dir(&config), None, "no unit is installed");

        write(&root.path().join(UNIT), &unit);
        assert_eq!(data_dir(&config).as_deref(), Some("/var/lib/holdfast/data"));
        assert_eq!(data_dir(&root.path().join(UNIT)), None, "another configuration");

        fs::create_dir(root.path().join("holdfast.service.d")).expect("created");
        let drop_in = format!("[Service]\nEnvironment=A=b \"{DATA_DIR}=/mnt/fast disk\"\n");
        write(&root.path().join("holdfast.service.d/disk.conf"), &drop_in);
        assert_eq!(data_dir(&config).as_deref(), Some("/mnt/fast disk"));

        write(&defaults, &format!("{DATA_DIR}='/srv/data'\n# {DATA_DIR}=/old\n"));
        assert_eq!(data_dir(&config).as_deref(), Some("/srv/data"));
    }
}
