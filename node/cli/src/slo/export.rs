//! Converts SLOs to OpenSLO v1 and to Prometheus rules. Both use the counters that the SLO evaluator exports.

use std::collections::BTreeSet;
use std::time::Duration;

use actors::wire::duration;
use cluster::slo::{BudgetingMethod, BurnLevel, BurnRule};
use node_api::slos::SloView;
use serde_json::{json, Value};
use sha2::{Digest, Sha256};

use crate::output::{self, OutputMode};

const TOTAL: &str = "holdfast_slo_events_total";
const BAD: &str = "holdfast_slo_bad_events_total";
const EVALUATED: &str = "holdfast_slo_evaluated_timestamp_seconds";
/// OpenSLO's limits.
const NAME_CHARS_MAX: usize = 63;
const DESCRIPTION_CHARS_MAX: usize = 1_050;

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum SloExportFormat {
    Openslo,
    Prometheus,
}

pub fn print(format: SloExportFormat, slos: &[SloView], output: OutputMode) {
    let (json, documents) = match format {
        SloExportFormat::Openslo => (slos.iter().map(openslo).collect(), slos.iter().map(openslo).collect()),
        SloExportFormat::Prometheus => {
            let file = json!({ "groups": slos.iter().map(rule_group).collect::<Value>() });
            (file.clone(), vec![file])
        }
    };
    let yaml = documents
        .iter()
        .map(|document| serde_saphyr::to_string(document).expect("JSON can be written as YAML"));
    output.print(&json, || output::text(&yaml.collect::<Vec<_>>().join("---\n")));
}

fn selector(slo: &SloView) -> String {
    format!("{{tenant={:?}, slo={:?}}}", slo.tenant, slo.name)
}

fn window(minutes: u64) -> String {
    duration::show(Duration::from_secs(minutes * 60))
}

fn rule_group(slo: &SloView) -> Value {
    let (selector, target) = (selector(slo), slo.spec.target);
    let sum = |function: &str, metric: &str, minutes| {
        format!(
            "sum by (tenant, slo) ({function}({metric}{selector}[{}]))",
            window(minutes)
        )
    };
    let ratio = |minutes| format!("slo:holdfast_errors:ratio_rate{}", window(minutes));
    let burn_rules = BurnRule::all(duration::parse(&slo.spec.window).unwrap_or_default());
    let windows: BTreeSet<u64> = burn_rules
        .iter()
        .flat_map(|rule| [rule.short_minutes, rule.long_minutes])
        .collect();
    let labels = json!({ "tenant": slo.tenant, "slo": slo.name });
    let record = |it| json!({ "record": ratio(it), "expr": format!("{} / {}", sum("rate", BAD, it), sum("rate", TOTAL, it)), "labels": labels });
    let mut rules: Vec<Value> = windows.into_iter().map(record).collect();

    let method = if slo.spec.timeslice_target.is_some() {
        BudgetingMethod::Timeslices
    } else {
        BudgetingMethod::Occurrences
    };
    let burns = |level| {
        let condition = |rule: &BurnRule| {
            let exceeds = |minutes| {
                format!(
                    "{}{selector} > {}",
                    ratio(minutes),
                    (rule.error_ratio(target) * 1e12).round() / 1e12
                )
            };
            let (long, short) = (rule.long_minutes, rule.short_minutes);
            format!(
                "({} and {} and {} >= {})",
                exceeds(long),
                exceeds(short),
                sum("increase", BAD, long),
                method.bad_min()
            )
        };
        burn_rules
            .iter()
            .filter(|rule| rule.level == level)
            .map(condition)
            .collect::<Vec<_>>()
            .join(" or ")
    };
    for (alert, expr, level, summary) in [
        (
            "HoldfastSloFastBurn",
            burns(BurnLevel::Fast),
            BurnLevel::Fast,
            "burns its error budget fast",
        ),
        (
            "HoldfastSloSlowBurn",
            format!("({}) unless ({})", burns(BurnLevel::Slow), burns(BurnLevel::Fast)),
            BurnLevel::Slow,
            "will spend its error budget before the window ends",
        ),
        (
            "HoldfastSloNotEvaluated",
            format!("absent(max_over_time({EVALUATED}{selector}[2m]) > time() - 90)"),
            BurnLevel::Fast,
            "is not evaluated, so the cluster is probably down",
        ),
    ] {
        let (mut labels, summary) = (
            labels.clone(),
            format!("The SLO {} of tenant {} {summary}", slo.name, slo.tenant),
        );
        labels["severity"] = level.severity().into();
        rules.push(json!({ "alert": alert, "expr": expr, "labels": labels, "annotations": { "summary": summary } }));
    }
    json!({ "name": format!("holdfast-slo/{}/{}", slo.tenant, slo.name), "rules": rules })
}

fn openslo(slo: &SloView) -> Value {
    let (spec, name) = (&slo.spec, dns_label(slo));
    let source = |metric: &str| json!({ "metricSource": { "type": "Prometheus", "spec": { "query": format!("sum({metric}{})", selector(slo)) } } });
    let (method, objective) = match spec.timeslice_target {
        Some(slice) => (
            "Timeslices",
            json!({ "target": spec.target, "timeSliceTarget": slice, "timeSliceWindow": "1m" }),
        ),
        None => ("Occurrences", json!({ "target": spec.target })),
    };
    let description = spec.about.clone().unwrap_or_else(|| super::objective(slo));
    json!({
        "apiVersion": "openslo/v1",
        "kind": "SLO",
        "metadata": { "name": name },
        "spec": {
            "description": description.chars().take(DESCRIPTION_CHARS_MAX).collect::<String>(),
            "service": "holdfast",
            "indicator": {
                "metadata": { "name": name },
                "spec": { "ratioMetric": { "counter": true, "bad": source(BAD), "total": source(TOTAL) } },
            },
            "timeWindow": [{ "duration": window(duration::parse(&spec.window).unwrap_or_default().as_secs() / 60), "isRolling": true }],
            "budgetingMethod": method,
            "objectives": [objective],
        },
    })
}

/// OpenSLO names are RFC 1123 labels. A name that has to change gets a hash, so that it stays unique.
fn dns_label(slo: &SloView) -> String {
    let name = if slo.tenant == "default" {
        slo.name.clone()
    } else {
        format!("{}/{}", slo.tenant, slo.name)
    };
    let label = name
        .to_ascii_lowercase()
        .replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    if label.trim_matches('-') == name && name.len() <= NAME_CHARS_MAX {
        return name;
    }
    let hash: String = Sha256::digest(&name)[..3]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    format!("{}-{hash}", &label[..label.len().min(NAME_CHARS_MAX - 7)])
        .trim_start_matches('-')
        .to_owned()
}
