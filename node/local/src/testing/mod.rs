//! A fixture for the tests of this crate and of the CLI.

use node_api::cluster::ClusterView;

/// Builds a view from JSON that contains only the fields relevant to a test. By default, node 1 leads the catalog.
pub fn fixture(partial: &str) -> ClusterView {
    use node_api::cluster::{ClusterNodeView, ClusterShardView};
    use serde_json::{json, Value};

    fn complete(partial: &mut Value, defaults: Value) {
        let Value::Object(defaults) = defaults else { return };
        let members = partial.as_object_mut().expect("an object");
        for (name, value) in defaults {
            members.entry(name).or_insert(value);
        }
    }

    let mut view: Value = serde_json::from_str(partial).expect("valid JSON");
    let shard = json!(ClusterShardView::default());
    complete(&mut view, json!({ "catalog": { "id": 65535, "leader": 1 } }));
    complete(&mut view, json!(ClusterView::default()));
    complete(&mut view["catalog"], shard.clone());
    for (list, defaults) in [("nodes", json!(ClusterNodeView::default())), ("shards", shard)] {
        for item in view[list].as_array_mut().expect("an array") {
            complete(item, defaults.clone());
        }
    }
    serde_json::from_value(view).expect("a view")
}
