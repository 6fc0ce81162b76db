#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // tests run in real time
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // tests panic on failure
//! Checks the scrape configuration, alerts and dashboard with a real Prometheus that scrapes a real cluster.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Duration;

use chaos::process::ChildGuard;
use holdfast_tests::clients::{deploy, tools};
use holdfast_tests::harness::{eventually, TestCluster};
use nix::sys::signal::Signal;
use serde_json::Value;
use simulator::clients::http::BlockingHttpClient;

const TOOLS: &str = "prometheus/usr/bin";
const TIMEOUT: Duration = Duration::from_secs(90);

/// Panels that show only errors, and are empty on a healthy cluster.
const ERROR_PANELS: [&str; 3] = ["Rejected publishes", "Contained faults", "Archive failures"];

#[test]
fn promtool_accepts_configuration_and_rules() {
    let promtool = deploy::tool(TOOLS, "promtool");
    let (accepted, output) = deploy::run(
        Command::new(&promtool)
            .args(["check", "rules"])
            .arg(deploy::file("deploy/prometheus/alerts.yml")),
    );
    assert!(accepted && output.contains("SUCCESS"), "{output}");
    let dir = write_test_config(&["127.0.0.1:1".to_owned()], "a-token");
    let (accepted, output) = deploy::run(
        Command::new(&promtool)
            .args(["check", "config"])
            .arg(dir.path().join("prometheus.yml")),
    );
    assert!(accepted, "{output}");
}

/// Alerts fire when they should, and not earlier.
#[test]
fn promtool_alert_tests_pass() {
    let promtool = deploy::tool(TOOLS, "promtool");
    let files =
        ["alerts_test.yml", "slow_alerts_test.yml"].map(|name| deploy::file(&format!("tests/prometheus/{name}")));
    let mut command = Command::new(promtool);
    command.env("GOGC", "400"); // fewer garbage collections
    let (passed, output) = deploy::run(command.args(["test", "rules"]).args(files));
    assert!(passed, "{output}");
}

/// Each alert has a severity, a `for` duration, a summary and a runbook link.
#[test]
fn every_alert_links_to_the_runbook() {
    let rules = deploy::text("deploy/prometheus/alerts.yml");
    let operations = deploy::text("docs/operations.md");
    let alerts: Vec<&str> = rules.split("\n      - alert: ").skip(1).collect();
    assert!(alerts.len() >= 20, "{} alerts", alerts.len());
    for alert in alerts {
        let name = alert.lines().next().expect("a name");
        assert!(
            operations.contains(&format!("\n### {name}\n")),
            "{name} has no section in docs/operations.md"
        );
        let anchor = format!("runbook: docs/operations.md#{}", name.to_lowercase());
        for part in ["for: ", "severity: ", "summary: ", anchor.as_str()] {
            assert!(alert.contains(part), "{name} has no {part:?}");
        }
    }
}

/// Alerts and panels use only documented metrics.
#[test]
fn rules_and_panels_use_only_documented_metrics() {
    let documented: BTreeSet<String> = deploy::text("docs/reference/metrics.md")
        .lines()
        .filter_map(|line| Some(line.strip_prefix("| `")?.split('`').next()?.to_owned()))
        .collect();
    let mut expressions: Vec<(String, String)> = expressions_of_rules(&deploy::text("deploy/prometheus/alerts.yml"));
    expressions.extend(panels().into_iter().map(|panel| (panel.title, panel.query)));
    for (source, expression) in expressions {
        for metric in metric_names(&expression) {
            let base = ["_bucket", "_sum", "_count"]
                .iter()
                .find_map(|end| metric.strip_suffix(end));
            let known = documented.contains(&metric) || base.is_some_and(|base| documented.contains(base));
            assert!(
                known,
                "{source} uses {metric}, which is not in docs/reference/metrics.md"
            );
        }
    }
}

#[test]
fn prometheus_scrapes_the_cluster_and_fires_alerts() {
    let mut cluster = TestCluster::up(3);
    let targets: Vec<String> = cluster.http().iter().map(ToString::to_string).collect();
    let _load = BackgroundPublishers::start(&cluster);
    cluster.command(&["sql", "SELECT count(*) FROM telemetry"]);
    let prometheus = Prometheus::start(write_test_config(&targets, &cluster.file.token));

    eventually("all targets are scraped", TIMEOUT, || {
        let up = prometheus.query("up{job=\"holdfast\"} == 1")?;
        (up.len() == 3).then_some(()).ok_or_else(|| format!("{up:?}"))
    });
    eventually("all rules are evaluated", TIMEOUT, || prometheus.check_rule_health());
    for (name, expression) in expressions_of_rules(&deploy::text("deploy/prometheus/alerts.yml")) {
        prometheus
            .query(&expression)
            .unwrap_or_else(|error| panic!("{name}: {error}"));
    }
    for panel in panels() {
        eventually(&format!("the panel {:?} has data", panel.title), TIMEOUT, || {
            let found = prometheus.query(&panel.query)?;
            let may_be_empty = ERROR_PANELS.contains(&panel.title.as_str());
            (may_be_empty || !found.is_empty())
                .then_some(())
                .ok_or_else(|| panel.query.clone())
        });
    }

    // A rejected configuration and a stopped node each fire an alert for the right instance.
    assert_eq!(prometheus.firing("HoldfastNodeDown"), Ok(vec![]));
    assert_eq!(prometheus.firing("HoldfastConfigRefused"), Ok(vec![]));
    let file = cluster.node(1).dir.join("node.toml");
    let text = fs::read_to_string(&file).expect("a configuration");
    fs::write(&file, format!("{text}no_such_key = 1\n")).expect("written");
    cluster
        .process(1)
        .signal(Signal::SIGHUP)
        .expect("failed to signal the node");
    cluster.stop(3);
    for (alert, target) in [
        ("HoldfastNodeDown", &targets[2]),
        ("HoldfastConfigRefused", &targets[0]),
    ] {
        eventually(alert, TIMEOUT, || {
            let firing = prometheus.firing(alert)?;
            (firing == [target.clone()])
                .then_some(())
                .ok_or_else(|| format!("{firing:?}"))
        });
    }
    assert_eq!(
        prometheus.firing("HoldfastShardWithoutLeader"),
        Ok(vec![]),
        "the two remaining nodes should lead every shard"
    );
}

/// Background load from a few devices; stops on drop.
struct BackgroundPublishers {
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl BackgroundPublishers {
    fn start(cluster: &TestCluster) -> Self {
        let program = tools::require("mosquitto_pub", "mosquitto-clients");
        let stop = Arc::new(AtomicBool::new(false));
        let (nodes, stopped) = (cluster.mqtt(), stop.clone());
        let thread = std::thread::spawn(move || {
            for number in 0.. {
                if stopped.load(Ordering::Relaxed) {
                    return;
                }
                let (at, id) = (nodes[number % nodes.len()], format!("lamp-{}", number % 9));
                // Publishing to a stopped node fails, which is expected.
                let _ = Command::new(&program)
                    .args([
                        "-h",
                        &at.ip().to_string(),
                        "-p",
                        &at.port().to_string(),
                        "-V",
                        "5",
                        "-q",
                        "1",
                    ])
                    .args([
                        "-i",
                        &id,
                        "-t",
                        &format!("devices/{id}/telemetry"),
                        "-m",
                        "{\"lit\":true}",
                    ])
                    .stdout(Stdio::null())
                    .stderr(Stdio::null())
                    .status();
                std::thread::sleep(Duration::from_millis(50));
            }
        });
        Self {
            stop,
            thread: Some(thread),
        }
    }
}

impl Drop for BackgroundPublishers {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Copies `deploy/prometheus` with the given targets and shorter intervals.
fn write_test_config(targets: &[String], token: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut config = deploy::text("deploy/prometheus/prometheus.yml");
    for (from, to) in [
        ("scrape_interval: 5s", "scrape_interval: 1s"),
        ("scrape_timeout: 4s", "scrape_timeout: 1s"),
        ("evaluation_interval: 5s", "evaluation_interval: 1s"),
    ] {
        assert!(config.contains(from), "{from}");
        config = config.replace(from, to);
    }
    let (before, _) = config.split_once("      - targets:\n").expect("targets");
    let list: String = targets.iter().map(|target| format!("          - {target}\n")).collect();
    let config = format!("{before}      - targets:\n{list}");
    // Shorten the 15 s wait for this test; the promtool test verifies the real durations.
    let alerts = deploy::text("deploy/prometheus/alerts.yml").replace("for: 15s", "for: 1s");
    fs::write(dir.path().join("prometheus.yml"), config).expect("written");
    fs::write(dir.path().join("alerts.yml"), alerts).expect("written");
    fs::write(dir.path().join("token"), token).expect("written");
    dir
}

/// Name and expression of each alert.
fn expressions_of_rules(rules: &str) -> Vec<(String, String)> {
    let expression = |alert: &str| {
        let (_, after) = alert.split_once("        expr: ").expect("an expression");
        let (text, _) = after.split_once("\n        for: ").expect("followed by `for`");
        text.trim_start_matches("|\n").to_owned()
    };
    rules
        .split("\n      - alert: ")
        .skip(1)
        .map(|alert| (alert.lines().next().expect("a name").to_owned(), expression(alert)))
        .collect()
}

struct Panel {
    title: String,
    query: String,
}

/// Every query of the dashboard, with its variables filled in as Grafana does.
fn panels() -> Vec<Panel> {
    let dashboard: Value = serde_json::from_str(&deploy::text("deploy/grafana/holdfast.json")).expect("JSON");
    let mut found = Vec::new();
    for panel in dashboard["panels"].as_array().expect("panels") {
        let title = panel["title"].as_str().expect("a title").to_owned();
        for target in panel["targets"].as_array().into_iter().flatten() {
            let query = target["expr"].as_str().expect("an expression");
            let query = query
                .replace("$__rate_interval", "1m")
                .replace("$job", "holdfast")
                .replace("$instance", ".*");
            assert!(!query.contains('$'), "{title}: an unknown variable in {query}");
            found.push(Panel {
                title: title.clone(),
                query,
            });
        }
    }
    assert!(found.len() >= 30, "{} queries", found.len());
    found
}

/// Extracts the metric names from an expression.
fn metric_names(expression: &str) -> BTreeSet<String> {
    expression
        .split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'))
        .filter(|word| word.starts_with("holdfast_") || word.starts_with("process_"))
        .map(str::to_owned)
        .collect()
}

struct Prometheus {
    _child: ChildGuard,
    url: String,
    http: BlockingHttpClient,
    log: PathBuf,
    _dir: tempfile::TempDir,
}

impl Prometheus {
    fn start(dir: tempfile::TempDir) -> Self {
        // Pick a free port; another process is unlikely to take it before Prometheus starts.
        let port = std::net::TcpListener::bind("127.0.0.1:0")
            .and_then(|l| l.local_addr())
            .expect("a port")
            .port();
        let log = dir.path().join("log");
        let output = fs::File::create(&log).expect("written");
        let child = Command::new(deploy::tool(TOOLS, "prometheus"))
            .arg(format!("--config.file={}", dir.path().join("prometheus.yml").display()))
            .arg(format!("--storage.tsdb.path={}", dir.path().join("data").display()))
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .args(["--log.level=warn", "--storage.tsdb.retention.time=1h"])
            .stdin(Stdio::null())
            .stdout(output.try_clone().expect("failed to duplicate the log file descriptor"))
            .stderr(output)
            .spawn()
            .expect("failed to start prometheus");
        let started = Self {
            _child: ChildGuard(child),
            url: format!("http://127.0.0.1:{port}"),
            http: BlockingHttpClient::new(reqwest::Client::builder().timeout(Duration::from_secs(10)), None).unwrap(),
            log,
            _dir: dir,
        };
        eventually("prometheus responds", TIMEOUT, || {
            started.get("/api/v1/status/buildinfo", &[]).map(drop)
        });
        started
    }

    fn get(&self, path: &str, query: &[(&str, &str)]) -> Result<Value, String> {
        let url = format!("{}{path}", self.url);
        let request = self.http.request(reqwest::Method::GET, &url, None);
        let response = self.http.send(request.query(query)).map(|reply| reply.json());
        let response = response.map_err(|error| format!("{error}; {}", log_of(&self.log)))?;
        match response["status"].as_str() {
            Some("success") => Ok(response["data"].clone()),
            _ => Err(response.to_string()),
        }
    }

    /// Runs an instant query and returns the labels of each series.
    fn query(&self, expression: &str) -> Result<Vec<Value>, String> {
        let data = self.get("/api/v1/query", &[("query", expression)])?;
        let found = data["result"].as_array().cloned().unwrap_or_default();
        Ok(found.into_iter().map(|series| series["metric"].clone()).collect())
    }

    fn check_rule_health(&self) -> Result<(), String> {
        let data = self.get("/api/v1/rules", &[])?;
        let groups = data["groups"].as_array().cloned().unwrap_or_default();
        let rules: Vec<&Value> = groups
            .iter()
            .flat_map(|group| group["rules"].as_array())
            .flatten()
            .collect();
        let wrong: Vec<&&Value> = rules.iter().filter(|rule| rule["health"] != "ok").collect();
        match (rules.len(), wrong.is_empty()) {
            (20.., true) => Ok(()),
            (count, _) => Err(format!("{count} rules, not evaluated: {wrong:?}")),
        }
    }

    /// Returns the instances for which an alert is firing.
    fn firing(&self, alert: &str) -> Result<Vec<String>, String> {
        let found = self.query(&format!("ALERTS{{alertname=\"{alert}\",alertstate=\"firing\"}}"))?;
        let instance = |labels: Value| labels["instance"].as_str().unwrap_or_default().to_owned();
        Ok(found.into_iter().map(instance).collect())
    }
}

fn log_of(log: &Path) -> String {
    fs::read_to_string(log).unwrap_or_default()
}
