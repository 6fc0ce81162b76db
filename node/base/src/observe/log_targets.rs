//! Keeps log filters working after a module has moved. The target of a log line is its module path.

use tracing::level_filters::LevelFilter;

/// Former names of targets, and their current names.
const LEGACY_TARGETS: [(&str, &str); 15] = [
    ("node::gateway", "node_mqtt"),
    ("node::http", "node_http"),
    ("node::live", "node_live"),
    ("node::cli", "node_cli"),
    ("node::audit", "node_base::audit"),
    ("node::clock", "node_base::clock"),
    ("node::config", "node_config"),
    ("node::identity", "node_auth::identity"),
    ("node::keys", "node_auth::keys"),
    ("node::observe", "node_base::observe"),
    ("node::provisioning", "node_auth::provisioning"),
    ("node::tls", "node_auth::tls"),
    ("node_base::control", "node_config::control"),
    ("node_base::provisioning", "node_auth::provisioning"),
    ("node_base::tls", "node_auth::tls"),
];

/// The former and the current path of each module that has left its parent. A filter for the parent still covers it.
const MOVED_MODULES: &[(&str, &str)] = &[
    ("cluster::faults", "cluster_base::faults"),
    (
        "cluster::node::definition_cache",
        "cluster::catalog::definitions::typed",
    ),
    ("cluster::services::edge", "node_edge"),
    ("cluster::services::slo", "node_slo"),
    ("cluster::services::stamps", "node_regions"),
    ("cluster::services::usage", "node_usage"),
    ("cluster::storage", "cluster_storage"),
    ("cluster::transport", "cluster_transport"),
    ("node_bench::local_cluster", "chaos::launcher"),
    ("node_cli::cluster::repair", "node_local::repair"),
    ("node_http::uploads::store", "node_uploads"),
];

struct Directive<'a> {
    /// Empty for the default level.
    target: &'a str,
    /// The span selector, with its brackets.
    span: &'a str,
    level: &'a str,
}

impl<'a> Directive<'a> {
    fn parse(text: &'a str) -> Self {
        let (selector, level) = match text.rsplit_once('=') {
            Some(parts) if !text.ends_with(']') => parts,
            _ if text.parse::<LevelFilter>().is_ok() => ("", text),
            _ => (text, "trace"),
        };
        let (target, span) = selector.split_at(selector.find('[').unwrap_or(selector.len()));
        Self { target, span, level }
    }
}

/// Returns a filter that selects the same lines as `filter` did before modules were renamed or moved.
pub fn translate(filter: &str) -> String {
    let rename = |text: String, (former, current): &(&str, &str)| text.replace(former, current);
    let filter = LEGACY_TARGETS.iter().fold(filter.to_owned(), rename);
    let directives: Vec<_> = filter
        .split(',')
        .map(str::trim)
        .filter(|text| !text.is_empty())
        .map(Directive::parse)
        .collect();
    let most_specific = |path: &str| {
        let matching = directives
            .iter()
            .filter(|it| it.span.is_empty() && path.starts_with(it.target));
        matching.max_by_key(|it| it.target.len())
    };
    let mut added = Vec::new();
    for (former, current) in MOVED_MODULES {
        let crate_name = current.split("::").next().unwrap_or(current);
        let uses_current_name = most_specific(current)
            .is_some_and(|it| it.target.starts_with(crate_name) && !former.starts_with(it.target));
        if !uses_current_name {
            added.push(format!(
                "{current}={}",
                most_specific(former).map_or("off", |it| it.level)
            ));
        }
        for Directive { target, span, level } in &directives {
            if let Some(child) = target.strip_prefix(former) {
                added.push(format!("{current}{child}{span}={level}"));
            } else if !span.is_empty() && former.starts_with(target) {
                added.push(format!("{current}{span}={level}"));
            }
        }
    }
    // Of two directives for one target, the later one applies.
    format!("{},{filter}", added.join(","))
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    fn shows_debug(filter: &str, target: &str) -> bool {
        filter.parse::<Targets>().unwrap().would_enable(target, &Level::DEBUG)
    }

    #[test]
    fn filters_select_the_same_lines_after_a_move() {
        for (former, current) in MOVED_MODULES {
            let (parent, _) = former.rsplit_once("::").unwrap();
            for filter in [
                "debug".to_owned(),
                "info,node=debug".to_owned(),
                "debug,node=off".to_owned(),
                "cluster".to_owned(),
                format!("info,{parent}=debug"),
                format!("{former}=warn,{parent}=debug"),
                format!("info,{former}::child=debug"),
                format!("{former}=debug,{former}::child=off"),
            ] {
                for child in ["", "::child", "::other"] {
                    let expected = shows_debug(&filter, &format!("{former}{child}"));
                    assert_eq!(
                        shows_debug(&translate(&filter), &format!("{current}{child}")),
                        expected,
                        "{filter}: {current}{child}"
                    );
                }
            }
        }
    }

    #[test]
    fn former_and_current_names_work() {
        for (filter, target) in [
            ("info,node::gateway=debug", "node_mqtt"),
            ("node::gateway::connection=trace", "node_mqtt::connection"),
            ("node_base::tls=debug", "node_auth::tls"),
            ("cluster=warn,cluster_base=debug", "cluster_base::faults"),
            ("cluster=warn,node_regions::leases=debug", "node_regions::leases"),
        ] {
            assert!(shows_debug(&translate(filter), target), "{filter}");
        }
        assert!(translate("cluster[http{id=1}]=debug").contains("node_edge[http{id=1}]=debug"));
    }
}
