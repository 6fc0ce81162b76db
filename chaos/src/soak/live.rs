//! Samples resource usage during a soak test, rewrites its result files, and serves the report and the metrics.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use simulator::report::metrics::SimMetricsExporter;
use simulator::run::directory::RunDir;

use super::resources::ResourceUsage;
use super::{metrics, SoakResult, SoakRound};
use crate::run::LoadProgressCallback;
use crate::target_cluster::{NodeHttpClient, TargetCluster};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);

pub struct SoakMonitor {
    state: Arc<SoakState>,
    /// The sampler stops when this is dropped.
    stop: mpsc::Sender<()>,
    sampler: JoinHandle<()>,
}

struct SoakState {
    out: RunDir,
    started: Instant,
    result: Mutex<SoakResult>,
    /// The status lines and the simulator's metrics of the current round.
    status: Mutex<Vec<String>>,
    load_metrics: Mutex<SimMetricsExporter>,
}

impl SoakMonitor {
    /// The server, if any, runs until the process exits.
    pub fn start(
        result: SoakResult,
        site: &TargetCluster,
        out: &Path,
        listener: Option<TcpListener>,
    ) -> io::Result<Self> {
        let state = Arc::new(SoakState {
            out: RunDir(out.to_owned()),
            started: Instant::now(),
            result: Mutex::new(result),
            status: Mutex::default(),
            load_metrics: Mutex::default(),
        });
        state.write()?;
        if let Some(listener) = listener {
            let state = state.clone();
            thread::Builder::new().name("soak-http".into()).spawn(move || {
                for stream in listener.incoming().flatten() {
                    let _ = state.respond(stream);
                }
            })?;
        }
        let http = NodeHttpClient::new(site).map_err(io::Error::other)?;
        let ((stop, stopped), shared, site) = (mpsc::channel(), state.clone(), site.clone());
        let sampler = thread::Builder::new().name("soak-sampler".into()).spawn(move || loop {
            shared.sample(&site, &http);
            // `finish` reports a failure that lasts.
            let _ = shared.write();
            if stopped.recv_timeout(SAMPLE_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        })?;
        Ok(Self { state, stop, sampler })
    }

    /// Returns the callback for the load of a new round.
    pub fn start_round(&self) -> LoadProgressCallback {
        let (state, exporter) = (self.state.clone(), SimMetricsExporter::default());
        Arc::new(move |view| {
            exporter.set(view);
            *lock(&state.load_metrics) = exporter.clone();
            let mut status = vec![simulator::report::live::line(view)];
            status.extend(view.consumers.iter().map(|it| format!("consumer {}: {it}", it.name)));
            *lock(&state.status) = status;
        })
    }

    /// Records a round. Returns whether its directory must be retained.
    pub fn end_round(&self, round: SoakRound) -> bool {
        lock(&self.state.status).clear();
        lock(&self.state.result).add(round)
    }

    /// Writes the final result; see [`SoakResult::finish`].
    pub fn finish(self, early_end: Option<String>) -> io::Result<SoakResult> {
        drop(self.stop);
        let _ = self.sampler.join();
        self.state.result().finish(early_end);
        self.state.write()?;
        let result = self.state.result().clone();
        Ok(result)
    }
}

impl SoakState {
    /// The result, with the current elapsed time.
    fn result(&self) -> MutexGuard<'_, SoakResult> {
        let mut result = lock(&self.result);
        result.elapsed_us = self.started.elapsed().as_micros() as u64;
        result
    }

    fn sample(&self, site: &TargetCluster, http: &NodeHttpClient) {
        let record = |process: String, usage| {
            let result = &mut *self.result();
            result
                .resources
                .entry(process)
                .or_default()
                .record(result.elapsed_us, usage);
        };
        record("tool".into(), ResourceUsage::of_tool(&self.out.0));
        for node in site.current_nodes() {
            let page = http.text(&node.http, "/metrics").unwrap_or_default();
            record(format!("node-{}", node.id), ResourceUsage::of_node(&page));
        }
    }

    fn write(&self) -> io::Result<()> {
        let result = self.result().clone();
        let status = lock(&self.status).clone();
        self.out.write("result.json", &serde_json::to_vec(&result)?)?;
        result.write_reports(&self.out.0, &status)
    }

    fn respond(&self, mut stream: TcpStream) -> io::Result<()> {
        stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
        stream.set_write_timeout(Some(CLIENT_TIMEOUT))?;
        let mut request = [0; 8_192];
        let length = stream.read(&mut request)?;
        let request = String::from_utf8_lossy(&request[..length]);
        let path = request.split([' ', '?']).nth(1).unwrap_or_default();
        let page = report_file(path).and_then(|file| std::fs::read_to_string(self.out.file(&file)).ok());
        let (status, kind, body) = match (path, page) {
            ("/metrics", _) => {
                let load = lock(&self.load_metrics).page();
                (
                    "200 OK",
                    "text/plain; version=0.0.4",
                    metrics::text(&self.result()) + &load,
                )
            }
            (_, Some(page)) => ("200 OK", "text/html; charset=utf-8", page),
            (_, None) => ("404 Not Found", "text/plain", "not found\n".into()),
        };
        let headers = format!(
            "Content-Type: {kind}\r\nContent-Length: {}\r\nConnection: close",
            body.len()
        );
        stream.write_all(format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}").as_bytes())
    }
}

/// Maps a URL path to an HTML report. No other file of the output directory is served.
fn report_file(path: &str) -> Option<String> {
    if matches!(path, "/" | "/report.html") {
        return Some("report.html".into());
    }
    let (number, file) = path.strip_prefix("/rounds/")?.split_once('/')?;
    let directory = SoakRound::directory(number.parse().ok()?);
    matches!(file, "report.html" | "run/report.html").then(|| format!("{directory}/{file}"))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reports_are_served() {
        assert_eq!(
            report_file("/rounds/000007/report.html").unwrap(),
            "rounds/000007/report.html"
        );
        for path in [
            "",
            "/warden.log",
            "/rounds/../report.html",
            "/rounds/1/../../report.html",
            "/rounds/1/drill.toml",
        ] {
            assert_eq!(report_file(path), None, "{path}");
        }
    }
}
