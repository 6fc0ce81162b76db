//! Live display of a run (a dashboard on a terminal, periodic lines otherwise).

use std::io::IsTerminal;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use chaos::signals::Signals;
use indicatif::{ProgressBar, ProgressStyle};
use node_formats::numbers::grouped;
use simulator::report::live;
use simulator::report::metrics::SimMetricsExporter;
use simulator::run::{RunControl, RunObserver, RunProgress};

use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

const LINE_INTERVAL: Duration = Duration::from_secs(5);

pub struct SimulatorDisplay {
    signals: Signals,
    bar: Option<ProgressBar>,
    last_line: Option<Instant>,
    exposed: Option<SimMetricsExporter>,
}

impl SimulatorDisplay {
    pub fn new(signals: Signals, output: OutputMode) -> Self {
        let terminal = std::io::stderr().is_terminal() && output == OutputMode::Table;
        let bar = terminal.then(|| {
            let bar = ProgressBar::new_spinner();
            bar.set_style(ProgressStyle::with_template("{msg}").unwrap_or_else(|_| ProgressStyle::default_spinner()));
            bar
        });
        Self {
            signals,
            bar,
            last_line: None,
            exposed: None,
        }
    }

    /// Serves the run's metrics for Prometheus.
    pub fn expose(&mut self, address: &str) -> Result<(), CliError> {
        let parsed: SocketAddr = address.parse().map_err(|error| {
            CliError::new(Exit::BadInput, format!("{address:?} is not a valid ip:port")).because(error)
        })?;
        let exposed = SimMetricsExporter::default();
        let bound = exposed.serve(parsed).map_err(|error| {
            CliError::new(Exit::Unavailable, format!("cannot serve metrics at {address}"))
                .because(error)
                .advise("choose another address for --metrics")
        })?;
        self.print_line(&format!("metrics at http://{bound}/metrics"));
        self.exposed = Some(exposed);
        Ok(())
    }

    /// Runs `work` and periodically prints the number of messages read back. Returns `None` if the user interrupts;
    /// `work` then continues until the process exits.
    pub fn audit<T: Send + 'static>(&self, work: impl FnOnce(&AtomicU64) -> T + Send + 'static) -> Option<T> {
        let (read, received) = (Arc::new(AtomicU64::new(0)), self.signals.received());
        let counted = read.clone();
        let worker = std::thread::spawn(move || work(&counted));
        let mut last_report = Instant::now();
        while !worker.is_finished() {
            std::thread::sleep(Duration::from_millis(20));
            if self.signals.received() > received {
                return None;
            }
            if last_report.elapsed() >= LINE_INTERVAL {
                last_report = Instant::now();
                self.print_line(&format!(
                    "{} messages read back; Ctrl-C cancels the audit",
                    grouped(read.load(Ordering::Relaxed))
                ));
            }
        }
        Some(worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    }

    /// Prepares the display and the metrics for another run.
    pub fn restart(&self) {
        self.bar.iter().for_each(ProgressBar::reset);
        self.exposed.iter().for_each(SimMetricsExporter::reset);
    }

    pub fn clear(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }

    fn print_line(&self, text: &str) {
        match &self.bar {
            Some(bar) => bar.println(text),
            None => output::warn(text),
        }
    }
}

impl RunObserver for SimulatorDisplay {
    fn prepared(&mut self, status: &str) {
        match &self.bar {
            Some(bar) => bar.set_message(status.to_owned()),
            None => self.print_line(status),
        }
    }

    fn update(&mut self, view: &RunProgress<'_>) {
        if let Some(exposed) = &self.exposed {
            exposed.set(view);
        }
        if let Some(bar) = &self.bar {
            let width = console_width();
            bar.set_message(live::screen(view, width).join("\n"));
        } else if self.last_line.is_none_or(|at| at.elapsed() >= LINE_INTERVAL) {
            self.last_line = Some(Instant::now());
            self.print_line(&live::line(view));
        }
    }

    fn note(&mut self, text: &str) {
        self.print_line(text);
    }

    fn control(&self) -> RunControl {
        match self.signals.received() {
            0 => RunControl::Continue,
            1 => RunControl::Stop,
            _ => RunControl::Abort,
        }
    }
}

fn console_width() -> usize {
    let (_, columns) = console::Term::stderr().size();
    usize::from(columns).clamp(40, 200)
}
