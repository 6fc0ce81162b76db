//! Hides the metrics of temporary tenants that have been removed. The recorder never drops a series, so every run would
//! add some to each scrape, and the last value of a gauge could keep an alert firing.

use cluster::catalog::Tenants;
use node_api::test_runs::temporary_tenant_name;

/// `text` is in the Prometheus text format.
pub fn without_removed_tenants(text: &str, tenants: &Tenants) -> String {
    let prefix = temporary_tenant_name("");
    let is_removed = |name: &str| name.starts_with(&prefix) && tenants.by_name(name).is_none();
    let lines = text.split_inclusive('\n');
    lines.filter(|line| !tenant_of(line).is_some_and(is_removed)).collect()
}

/// The tenant is always the first label.
fn tenant_of(line: &str) -> Option<&str> {
    line.split_once("{tenant=\"")?.1.split('"').next()
}

#[cfg(test)]
mod tests {
    use actors::time::Timestamp;
    use cluster::catalog::{TenantChange, TenantSettings};

    use super::*;

    #[test]
    fn only_series_of_removed_temporary_tenants_are_hidden() {
        let creation = TenantChange::Create {
            name: "test-live".to_owned(),
            settings: TenantSettings::default(),
            at: Timestamp(0),
        };
        let tenants = Tenants::default().with_change(&creation).unwrap();
        let kept = "# TYPE a gauge\nb 1\na{tenant=\"test-live\"} 1\na{tenant=\"default\",route=\"test-gone\"} 1\n\n";
        let text = format!("a{{tenant=\"test-gone\",route=\"r\"}} 1\n{kept}");
        assert_eq!(without_removed_tenants(&text, &tenants), kept);
    }
}
