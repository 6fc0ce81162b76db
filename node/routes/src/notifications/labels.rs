//! Looks up the units and display names of an alarm's values in its device's model.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::device::{Command, CommandResponse};
use actors::payload::telemetry_field;
use node_backend::Backend;
use node_live::alarm::ValueLabels;

use super::delivery::DueNotification;

/// A notification is sent without labels rather than late.
const LOOKUP_DEADLINE: Duration = Duration::from_millis(500);

/// `None` without a model.
pub async fn value_labels(backend: &dyn Backend, due: &DueNotification) -> Option<ValueLabels> {
    let rule_set = backend.rules();
    let rules = rule_set
        .for_tenant(due.device.tenant)
        .filter(|rules| !rules.schemas.models.is_empty())?;
    let rule = rules.get(&due.notification.rule)?;
    let CommandResponse::Twin(twin) = backend
        .call(&due.device, Command::ReadTwin, LOOKUP_DEADLINE)
        .await
        .ok()?
        .answer
    else {
        return None;
    };
    let model = rules.schemas.models.get(&twin.model?)?;
    let (mut units, mut display_names) = (BTreeMap::new(), BTreeMap::new());
    for (name, field) in rule
        .reported_fields()
        .filter_map(|(name, path)| Some((name, telemetry_field(&model, path)?)))
    {
        units.extend(field.unit_symbol.clone().map(|unit| (name.to_owned(), unit)));
        display_names.extend(field.display_name.clone().map(|text| (name.to_owned(), text)));
    }
    Some(ValueLabels { units, display_names })
}
