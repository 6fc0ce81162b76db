//! What the running command has selected: its cluster, tenant, subject and run directory.

use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use node_command::shell::quote;
use node_local::dev_nodes;
use node_local::directory::ClusterDirectory;
use simulator::scenario::secrets::TOKEN_ENV;
use simulator::scenario::ScenarioTarget;

use crate::default_target::DEFAULT_DIR;
use crate::remote_cluster::{is_production_dir, node_urls};

/// Represents a token that was typed, because a token is never printed.
pub const TOKEN_PLACEHOLDER: &str = "TOKEN";
/// Besides the test tools, only these accept the directory of `cluster init --production`.
const PRODUCTION_DIR_COMMANDS: [&str; 3] = ["cluster install", "cluster invite", "cluster replace"];

/// For the commands with this prefix, the suggestions whose last word represents the command's first argument.
const SAME_SUBJECT: [(&str, &[&str]); 6] = [
    (
        "device ",
        &[
            "configuration explain DEVICE",
            "device create ID",
            "device enable ID",
            "edge create NAME",
            "edge delete NAME",
            "edge revoke NAME",
        ],
    ),
    ("enrollment ", &["enrollment show ID"]),
    ("job ", &["job show JOB"]),
    ("route ", &["route dead-letters list ROUTE"]),
    ("sim ", &RUN_SUGGESTIONS),
    ("tenant ", &["tenant failover NAME", "tenant replicate NAME"]),
];
const RUN_SUGGESTIONS: [&str; 3] = ["sim audit DIR", "sim clean DIR", "sim run DIR"];
const AGENT_SUGGESTIONS: [&str; 2] = ["agent status --agents FILE", "chaos heal --agents FILE"];
const TENANT_SUGGESTIONS: [&str; 2] = ["tenant show NAME", "tenant update NAME"];

/// What an option selects. Options with the same name select different things in different commands.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OptionSubject {
    Cluster,
    CertificateAuthority,
    BackupStore,
}

#[derive(Clone)]
pub struct SelectingOption {
    pub long: &'static str,
    pub subject: OptionSubject,
    /// As one shell word.
    pub value: String,
}

#[derive(Clone, Default)]
pub struct Selection {
    options: Vec<SelectingOption>,
    /// Replaces `--dir` for the commands that do not accept the directory of a production cluster.
    by_url: Option<Vec<SelectingOption>>,
    /// Suggestions without the program's name, each with the value of its last word.
    pub placeholders: Vec<(&'static str, String)>,
    /// The command line has a token that a later command cannot find by itself.
    pub has_typed_token: bool,
}

impl Selection {
    /// `environment_token` is the value of `HOLDFAST_TOKEN` when the process started.
    pub fn of_command(name: &str, command: &Command, arguments: &ArgMatches, environment_token: &str) -> Self {
        let raw = |option: &Arg| {
            let value = arguments.get_raw(option.get_id().as_str())?.next()?.to_string_lossy();
            Some(value.trim_end_matches(['\r', '\n']).to_owned())
        };
        let mut selection = Self::default();
        let (mut dir, mut token) = (None, None);
        for option in command.get_arguments() {
            let Some(((long, subject), value)) = subject_of(name, option).zip(raw(option)) else {
                continue;
            };
            match long {
                "tenant" if !value.is_empty() => selection.fill(&TENANT_SUGGESTIONS, &value),
                "agents" => selection.fill(&AGENT_SUGGESTIONS, &value),
                _ => {}
            }
            let is_typed = arguments.value_source(option.get_id().as_str()) == Some(ValueSource::CommandLine);
            if !is_typed || name.starts_with("edge init") {
                continue;
            }
            if long == "token" {
                token = Some(value);
                continue;
            }
            if long == "dir" && subject == OptionSubject::Cluster {
                dir = Some(PathBuf::from(&value));
            }
            // It may contain a password.
            let is_secret = matches!(long, "url" | "from") && value.contains('@');
            let value = if is_secret { "URL".to_owned() } else { quote(value) };
            selection.options.push(SelectingOption { long, subject, value });
        }
        let token = token.filter(|token| token.trim() != environment_token.trim());
        selection.has_typed_token = token.is_some();
        match (dir, token) {
            (Some(dir), _) if is_production_dir(&dir) => selection.by_url = Some(production_options(&dir)),
            // A directory has its own token.
            (Some(_), _) | (None, None) => {}
            (None, Some(token)) => match local_cluster_with(token.trim()) {
                Some(dir) => selection.select_cluster(vec![cluster_option("dir", quote(dir.display()))]),
                None => selection.options.push(cluster_option("token", TOKEN_PLACEHOLDER)),
            },
        }
        // The subject of `job run FILE` or `sim run SCENARIO` is not its argument.
        let is_subject = |option: &&Arg| {
            let value_name = option.get_value_names().and_then(<[_]>::first);
            value_name.is_some_and(|it| ["DIR", "ID", "JOB", "NAME", "ROUTE"].contains(&it.as_str()))
        };
        let suggestions = SAME_SUBJECT.iter().find(|(prefix, _)| name.starts_with(*prefix));
        let subject = command.get_positionals().next().filter(is_subject).and_then(raw);
        if let Some(((_, suggestions), subject)) = suggestions.zip(subject) {
            selection.fill(suggestions, &subject);
        }
        selection
    }

    /// Adds what a load test has taken from its scenario. `out` is the directory of its results.
    pub fn add_load_test(&mut self, target: &ScenarioTarget, out: &Path) {
        self.fill(&RUN_SUGGESTIONS, &out.to_string_lossy());
        if let Some(tenant) = &target.tenant {
            self.fill(&TENANT_SUGGESTIONS, tenant);
        }
        if self.options.iter().any(|it| matches!(it.long, "dir" | "url")) {
            return;
        }
        if let Some(cluster) = target.cluster.as_deref().map(Path::new) {
            let cluster = std::path::absolute(cluster).unwrap_or_else(|_| cluster.to_owned());
            let dir = cluster.parent().filter(|_| cluster.is_file()).unwrap_or(&cluster);
            return self.select_cluster(vec![cluster_option("dir", quote(dir.display()))]);
        }
        let Some(address) = target.http.first().filter(|address| !address.contains('@')) else {
            return;
        };
        let roots = target.tls.as_ref().and_then(|tls| tls.roots_file.as_deref());
        let url = match (address.contains("://"), target.uses_tls()) {
            (true, _) => address.clone(),
            (false, true) => format!("https://{address}"),
            (false, false) => format!("http://{address}"),
        };
        let roots = roots.filter(|_| url.starts_with("https://"));
        let token = match (target.token_env.as_deref(), &target.token_file) {
            _ if self.has_typed_token || target.token.is_some() => Some(TOKEN_PLACEHOLDER.to_owned()),
            (Some(TOKEN_ENV), _) | (None, None) => None,
            (Some(variable), _) => Some(format!("\"${variable}\"")),
            (None, Some(file)) => Some(file_content(Path::new(file))),
        };
        let mut options = vec![cluster_option("url", quote(url))];
        options.extend(roots.map(|file| cluster_option("ca", quote(file))));
        options.extend(token.map(|token| cluster_option("token", token)));
        self.select_cluster(options);
    }

    /// The options that select the same for the command `name`.
    pub fn options_for(&self, name: &str) -> Vec<SelectingOption> {
        let takes_dir = is_test_tool(name) || PRODUCTION_DIR_COMMANDS.contains(&name);
        match self.by_url.as_ref().filter(|_| !takes_dir) {
            Some(by_url) => {
                let others = self.options.iter().filter(|it| !selects_cluster(it));
                by_url.iter().chain(others).cloned().collect()
            }
            None => self.options.clone(),
        }
    }

    fn select_cluster(&mut self, mut options: Vec<SelectingOption>) {
        options.extend(self.options.drain(..).filter(|it| !selects_cluster(it)));
        self.options = options;
    }

    fn fill(&mut self, suggestions: &[&'static str], value: &str) {
        self.placeholders.retain(|(known, _)| !suggestions.contains(known));
        self.placeholders
            .extend(suggestions.iter().map(|it| (*it, quote(value))));
    }
}

/// The name of an option that selects something for `command`, and what it selects.
pub fn subject_of(command: &str, option: &Arg) -> Option<(&'static str, OptionSubject)> {
    const NAMES: [&str; 9] = [
        "agents",
        "ca",
        "config",
        "dir",
        "from",
        "kubernetes",
        "tenant",
        "token",
        "url",
    ];
    let long = NAMES.into_iter().find(|name| option.get_long() == Some(*name))?;
    let subject = match long {
        "dir" if command.starts_with("cert ") => OptionSubject::CertificateAuthority,
        "from" | "config" if command.starts_with("backup ") => OptionSubject::BackupStore,
        "dir" if PRODUCTION_DIR_COMMANDS.contains(&command) => OptionSubject::Cluster,
        "dir" | "url" | "ca" | "token" | "tenant" if is_test_tool(command) || option.get_env().is_some() => {
            OptionSubject::Cluster
        }
        "agents" | "kubernetes" => OptionSubject::Cluster,
        _ => return None,
    };
    Some((long, subject))
}

fn is_test_tool(command: &str) -> bool {
    command.starts_with("chaos ") || command.starts_with("sim ")
}

fn selects_cluster(option: &SelectingOption) -> bool {
    option.subject == OptionSubject::Cluster && matches!(option.long, "dir" | "url" | "ca" | "token")
}

fn cluster_option(long: &'static str, value: impl Into<String>) -> SelectingOption {
    SelectingOption {
        long,
        subject: OptionSubject::Cluster,
        value: value.into(),
    }
}

fn production_options(dir: &Path) -> Vec<SelectingOption> {
    vec![
        cluster_option("url", quote(node_urls(dir).join(","))),
        cluster_option("ca", quote(dir.join("ca/ca.pem").display())),
        cluster_option("token", file_content(&dir.join("token"))),
    ]
}

fn file_content(file: &Path) -> String {
    format!("\"$(cat {})\"", quote(file.display()))
}

/// The development node or the cluster in the default directory, if this is its token.
fn local_cluster_with(token: &str) -> Option<PathBuf> {
    let mut dirs = dev_nodes::running().into_iter().chain([PathBuf::from(DEFAULT_DIR)]);
    dirs.find(|dir| matches!(ClusterDirectory::find(dir), Ok(Some(found)) if found.file.token == token))
}
