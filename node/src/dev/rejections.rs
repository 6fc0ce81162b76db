//! Prints what the development node rejects, with the reason and the fix, on standard error.
//!
//! The threads that serve clients only add to a bounded list. A separate thread prints it, so a terminal that does not
//! read delays no client.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::mpsc::{channel, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use actors::id::DeviceId;
use cluster::catalog::tenants::DEFAULT;
use node_cli::output;
use node_cli::shell::quote;
use node_local::directory::{amqps, ClusterDirectory};
use node_trace::rejections::{observe, ClientRejection, RejectedOperation};

use super::fixes;

/// The limits below apply to each period of this length.
const PERIOD: Duration = Duration::from_secs(10);
/// Limited by reason, so that a flood does not hide another mistake.
const PER_REASON_MAX: usize = 200;
/// So that one client does not hide another with the same mistake.
const PER_CLIENT_AND_REASON_MAX: usize = 50;
/// For one client, reason and topic.
const REPETITIONS_MAX: usize = 10;
const PRINT_INTERVAL: Duration = Duration::from_millis(50);
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer text from a client is truncated.
const TEXT_CHARS_MAX: usize = 256;

/// Prints the rejections of this process until it is dropped.
pub struct RejectionPrinter {
    stop: Sender<()>,
    stopped: Receiver<()>,
}

impl RejectionPrinter {
    pub fn start(directory: &ClusterDirectory) -> Self {
        let formatter = RejectionFormatter::new(directory);
        let shared = Arc::new(Mutex::new(RejectionLimiter::default()));
        let limiter = shared.clone();
        observe(move |rejection| shared.lock().unwrap_or_else(PoisonError::into_inner).add(rejection));
        let ((stop, stopping), (finished, stopped)) = (channel(), channel());
        std::thread::spawn(move || {
            print_until(&stopping, &limiter, &formatter);
            let _ = finished.send(());
        });
        Self { stop, stopped }
    }
}

impl Drop for RejectionPrinter {
    /// Prints the rest, unless the terminal does not read.
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.stopped.recv_timeout(STOP_TIMEOUT);
    }
}

fn print_until(stopping: &Receiver<()>, limiter: &Mutex<RejectionLimiter>, formatter: &RejectionFormatter) {
    let (mut period_start, mut is_last) = (Instant::now(), false);
    while !is_last {
        is_last = stopping.recv_timeout(PRINT_INTERVAL) != Err(RecvTimeoutError::Timeout);
        let mut limiter = limiter.lock().unwrap_or_else(PoisonError::into_inner);
        let unprinted = std::mem::take(&mut limiter.unprinted);
        let mut omitted = Vec::new();
        if is_last || limiter.reasons.is_empty() || period_start.elapsed() >= PERIOD {
            (omitted, period_start) = (limiter.end_period(), Instant::now());
        }
        drop(limiter);
        for rejection in unprinted {
            output::warn(&formatter.format(&rejection));
        }
        for (reason, count) in omitted {
            output::warn(&format!("{count} more rejections ({reason}) were not printed"));
        }
    }
}

#[derive(Default)]
struct RejectionLimiter {
    unprinted: Vec<ClientRejection>,
    reasons: BTreeMap<&'static str, ReasonUsage>,
}

#[derive(Default)]
struct ReasonUsage {
    /// The client and the subject of each rejection that is printed in this period.
    printed: Vec<(String, String)>,
    omitted: u64,
}

impl RejectionLimiter {
    fn add(&mut self, rejection: ClientRejection) {
        let usage = self.reasons.entry(rejection.reason).or_default();
        let of_client = || usage.printed.iter().filter(|(client, _)| *client == rejection.client);
        let is_omitted = usage.printed.len() >= PER_REASON_MAX
            || of_client().count() >= PER_CLIENT_AND_REASON_MAX
            || of_client().filter(|(_, subject)| *subject == rejection.subject).count() >= REPETITIONS_MAX;
        if is_omitted {
            usage.omitted += 1;
        } else {
            usage
                .printed
                .push((rejection.client.clone(), rejection.subject.clone()));
            self.unprinted.push(rejection);
        }
    }

    /// Returns the number of omitted rejections by reason.
    fn end_period(&mut self) -> Vec<(&'static str, u64)> {
        let reasons = std::mem::take(&mut self.reasons).into_iter();
        let omitted = reasons.map(|(reason, usage)| (reason, usage.omitted));
        omitted.filter(|(_, count)| *count > 0).collect()
    }
}

struct RejectionFormatter {
    dir_option: String,
    /// Placeholders of [`fixes`] with their values.
    addresses: Vec<(&'static str, String)>,
}

impl RejectionFormatter {
    fn new(directory: &ClusterDirectory) -> Self {
        let node = &directory.file.nodes[0];
        let url = |scheme: &str, address: Option<SocketAddr>, path: &str| {
            address.map(|address| format!("{scheme}{address}{path}"))
        };
        let plain = [
            ("{mqtt}", url("mqtt://", Some(node.mqtt), "")),
            ("{ws}", url("ws://", Some(node.ws), "/mqtt")),
            ("{http}", url("http://", Some(node.http), "")),
            ("{amqp}", url("amqp://", node.amqp, "")),
            ("{kafka}", url("Kafka at ", node.kafka, "")),
            ("{postgres}", url("postgresql://", node.postgres, "/default")),
        ];
        let secure = [
            ("{mqtts}", url("mqtts://", node.tls.map(|tls| tls.mqtts), "")),
            ("{wss}", url("wss://", node.tls.map(|tls| tls.wss), "/mqtt")),
            ("{https}", url("https://", node.tls.map(|tls| tls.https), "")),
            ("{amqps}", url("amqps://", amqps(node), "")),
        ];
        let list = |urls: &[(&str, Option<String>)]| {
            let urls: Vec<&str> = urls.iter().filter_map(|(_, url)| url.as_deref()).collect();
            Some(urls.join(", ")).filter(|list| !list.is_empty())
        };
        let others = [
            ("{ports}", list(&plain)),
            (
                "{read_token}",
                Some(format!("$(cat {})", quote(directory.path.join("token").display()))),
            ),
            ("{tls_ports}", list(&secure)),
            ("{ca}", directory.file.ca.as_ref().map(|file| quote(file.display()))),
        ];
        let addresses = plain.into_iter().chain(secure).chain(others);
        Self {
            dir_option: format!("--dir {}", quote(directory.path.display())),
            addresses: addresses
                .map(|(name, value)| (name, value.unwrap_or_else(|| "(not enabled)".to_owned())))
                .collect(),
        }
    }

    fn format(&self, rejection: &ClientRejection) -> String {
        let mut text = match rejection.operation {
            RejectedOperation::Connection => "rejected a connection",
            RejectedOperation::Session => "closed a connection",
            RejectedOperation::Subscription if fixes::GRANTED_FILTERS.contains(&rejection.reason) => {
                "nothing will arrive for a subscription"
            }
            RejectedOperation::Subscription => "rejected a subscription",
            RejectedOperation::Message => "rejected a message",
            RejectedOperation::Request => "rejected a request",
        }
        .to_owned();
        for (word, value) in [("from", &rejection.client), ("on", &rejection.subject)] {
            if !value.is_empty() {
                text += &format!(" {word} \"{}\"", escape(value));
            }
        }
        let peer = rejection.peer.map(|peer| format!(", {peer}")).unwrap_or_default();
        let fix = fixes::find(rejection.reason);
        format!(
            "{text} ({}{peer})\n  why: {} ({})\n  what to do: {}",
            rejection.protocol,
            self.fill(fix.cause, rejection),
            rejection.reason,
            self.fill(fix.advice, rejection)
        )
    }

    fn fill(&self, template: &str, rejection: &ClientRejection) -> String {
        let id = id_or_placeholder(&rejection.client);
        let topic_id = id_or_placeholder(rejection.subject.split('/').nth(1).unwrap_or_default());
        let target = match rejection.tenant.as_str() {
            "" | DEFAULT => self.dir_option.clone(),
            tenant => format!("{} --tenant {}", self.dir_option, quote(tenant)),
        };
        let device = if id.starts_with('-') {
            format!("{target} -- {}", quote(id))
        } else {
            format!("{} {target}", quote(id))
        };
        let detail = match rejection.detail.as_str() {
            "" => String::new(),
            detail => format!(": {}", escape(detail)),
        };
        // The detail is last, because it may contain braces.
        let values = [
            ("{id}", id.to_owned()),
            ("{topic_id}", quote(topic_id)),
            ("{device}", device),
            ("{target}", target),
            ("{dir}", self.dir_option.clone()),
            ("{detail}", detail),
        ];
        let values = self.addresses.iter().chain(&values);
        values.fold(template.to_owned(), |text, (name, value)| text.replace(name, value))
    }
}

fn id_or_placeholder(text: &str) -> &str {
    DeviceId::parse_with_module(text).map_or("ID", |_| text)
}

/// Text from a client must neither control the terminal nor start a line.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for (index, character) in text.chars().enumerate() {
        match character {
            _ if index == TEXT_CHARS_MAX => return escaped + "…",
            '"' | '\'' => escaped.push(character),
            _ => escaped.extend(character.escape_debug()),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use node_local::directory::LocalClusterPlan;

    use super::*;

    fn format(rejection: &ClientRejection) -> String {
        let root = tempfile::tempdir().unwrap();
        let directory = ClusterDirectory::plan_new(&root.path().join("a b"), LocalClusterPlan::new(18_830)).unwrap();
        RejectionFormatter::new(&directory).format(rejection)
    }

    #[test]
    fn a_flood_is_counted_and_hides_neither_another_client_nor_another_reason() {
        let mut limiter = RejectionLimiter::default();
        let clients = std::iter::repeat_n(0, 1000).chain(1..=1000);
        clients.for_each(|id| limiter.add(ClientRejection::connection("qos2").client(&id.to_string())));
        limiter.add(ClientRejection::connection("no_client_id"));
        assert_eq!(limiter.unprinted.len(), PER_REASON_MAX + 1);
        assert_eq!(limiter.unprinted[REPETITIONS_MAX].client, "1");
        assert_eq!(limiter.end_period(), [("qos2", 1800)]);
        limiter.add(ClientRejection::connection("qos2").client("0"));
        assert_eq!(limiter.unprinted.len(), PER_REASON_MAX + 2);
    }

    #[test]
    fn each_wrong_topic_of_a_client_is_printed() {
        let mut limiter = RejectionLimiter::default();
        for topic in std::iter::repeat_n(0, 1000).chain(1..=20) {
            limiter.add(ClientRejection::connection("unknown_topic").subject(&topic.to_string()));
        }
        assert_eq!(limiter.unprinted.len(), REPETITIONS_MAX + 20);
    }

    #[test]
    fn text_from_a_client_is_escaped_and_truncated() {
        let text = format!("\x1b[2J\r\n\u{9b}\u{202e}größe{}", "x".repeat(60_000));
        let rejection = ClientRejection::connection("refused").client(&text).subject(&text);
        let printed = format(&rejection.detail(&text));
        assert!(printed.contains(r"\u{1b}[2J\r\n\u{9b}\u{202e}größe"), "{printed}");
        assert!(!printed.contains(['\x1b', '\r', '\u{9b}', '\u{202e}']), "{printed}");
        assert!(printed.lines().count() == 3 && printed.len() < 1500, "{printed}");
    }

    #[test]
    fn a_suggested_command_is_quoted_and_selects_the_tenant() {
        let mut rejection = ClientRejection::connection("disabled").client("a;b");
        rejection.tenant = "acme".to_owned();
        let printed = format(&rejection);
        assert!(printed.contains("`holdfast device enable 'a;b' --dir '/"), "{printed}");
        assert!(printed.ends_with("/a b' --tenant acme`"), "{printed}");
        let printed = format(&rejection.client("-a"));
        assert!(printed.ends_with("/a b' --tenant acme -- -a`"), "{printed}");
    }
}
