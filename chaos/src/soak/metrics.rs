//! The Prometheus metrics of a soak test. Unlike the simulator's metrics, they are not reset between rounds.

use simulator::consumer::output::write_metric;

use super::resources::RESOURCES;
use super::SoakResult;

pub fn text(result: &SoakResult) -> String {
    let (mut out, counts) = (String::new(), &result.counts);
    for (name, help, value) in [
        (
            "elapsed_seconds",
            "Time since the start of the test.",
            result.elapsed_us / 1_000_000,
        ),
        (
            "faults_total",
            "Faults that took effect in finished rounds.",
            counts.faults,
        ),
        (
            "faults_skipped_total",
            "Faults that were skipped, cancelled or never triggered in finished rounds.",
            counts.faults_skipped,
        ),
        (
            "acked_total",
            "Messages acknowledged in finished rounds.",
            counts.acknowledged,
        ),
        (
            "consumer_lost_total",
            "Messages that consumers missed in finished rounds.",
            counts.consumer_lost,
        ),
    ] {
        write_metric(
            &format!("holdfast_soak_{name}"),
            help,
            [(String::new(), value as f64)],
            &mut out,
        );
    }
    let rounds = [
        ("pass", result.rounds_passed),
        ("violation", result.rounds_violated),
        ("harness_failure", result.rounds_inconclusive),
    ];
    let rounds = rounds.map(|(verdict, count)| (format!("verdict=\"{verdict}\""), count as f64));
    write_metric(
        "holdfast_soak_rounds_total",
        "Finished rounds by verdict.",
        rounds,
        &mut out,
    );
    for resource in &RESOURCES {
        let responding = result.resources.iter().filter(|(_, history)| history.is_up);
        let series = responding.map(|(process, it)| (format!("process=\"{process}\""), (resource.value)(&it.last)));
        let help = "Resource usage of each responding node and of the test tool.";
        write_metric(&format!("holdfast_soak_{}", resource.metric), help, series, &mut out);
    }
    out
}
