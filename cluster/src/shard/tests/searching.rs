//! Tests that the skip index never excludes a matching device, regardless of later changes and of the age of the
//! reader's view.

use actors::device::{device_view, Command, DeviceState, SectionWrite, TwinSection, WriteMode, WriteOrigin};
use actors::expr::{Expr, ExprDialect};
use actors::id::DeviceKey;
use proptest::prelude::*;

use super::generators;
use super::reads::{apply, replica};
use crate::api::DeviceQuery;
use crate::shard::reads::{find, search_context};
use crate::testing::fleet::{device, payload, TestFleet};
use crate::testing::run;

const DEVICES: usize = 40;
const QUERIES: [&str; 12] = [
    "tags.a = 1",
    "tags.a = '1'",
    "tags.b = 2 or desired.b = 2",
    "reported.a = 3 and connected",
    "desired.c",
    "not desired.c",
    "tags.b > 1",
    "connected",
    "not connected",
    "connected = false and tags.a in (0, 3)",
    "status = 'disabled'",
    "gateway = 'hub'",
];

#[derive(Clone, Debug)]
enum SearchTestStep {
    /// Pins a view, as a long-running scan does.
    Pin,
    /// Runs a query on one of the most recent views.
    Query(&'static str, usize),
    Execute(usize, Command),
}

fn step() -> impl Strategy<Value = SearchTestStep> {
    let section = prop_oneof![
        Just(TwinSection::Tags),
        Just(TwinSection::Desired),
        Just(TwinSection::Reported)
    ];
    let value = prop_oneof![4 => "[0-3]", 1 => "\"[0-3]\"", 1 => "true|false|null", 1 => r#"\{"a":[0-3]\}"#];
    let write = (section, "[a-c]", value).prop_map(|(section, name, value)| Command::UpdateTwin {
        origin: WriteOrigin::Operator,
        writes: vec![SectionWrite {
            section,
            mode: WriteMode::Merge,
            json: format!(r#"{{"{name}":{value}}}"#),
        }],
        condition: None,
    });
    let command = prop_oneof![3 => write, 1 => generators::command()];
    prop_oneof![
        1 => Just(SearchTestStep::Pin),
        2 => (proptest::sample::select(QUERIES.to_vec()), 0..3usize).prop_map(|(text, view)| SearchTestStep::Query(text, view)),
        4 => (0..DEVICES, command).prop_map(|(device_index, command)| SearchTestStep::Execute(device_index, command)),
    ]
}

/// Evaluates the filter on each device separately.
fn expected(states: &[(DeviceKey, DeviceState)], filter: &Expr) -> Vec<String> {
    let is_match = |(key, state): &&(DeviceKey, DeviceState)| {
        let Some(view) = device_view(&key.device, state) else {
            return false;
        };
        let read = |section| serde_json::from_str(state.twin.section(section).json.as_deref().unwrap_or("{}"));
        filter.selects(&view, read).unwrap()
    };
    states
        .iter()
        .filter(is_match)
        .map(|(key, _)| key.device.to_string())
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn every_matching_device_is_found(steps in proptest::collection::vec(step(), 1..120)) {
        run(async {
            let (shared, mut machine) = replica();
            let mut fleet = TestFleet { policy: generators::tight_policy(), ..TestFleet::default() };
            let keys: Vec<_> = (0..DEVICES).map(|number| device(&format!("lamp-{number:02}"))).collect();
            let all: Vec<_> = keys.iter().filter_map(|key| fleet.decide(key, &Command::register())).collect();
            apply(&mut machine, vec![((1, 1), payload(&all))]).await;
            let (mut index, mut views) = (1, Vec::new());
            for step in [SearchTestStep::Pin].into_iter().chain(steps) {
                match step {
                    SearchTestStep::Pin => {
                        let states: Vec<_> = fleet.states.iter().map(|(key, state)| (key.clone(), state.clone())).collect();
                        views.push((shared.pinned().unwrap(), states));
                    }
                    SearchTestStep::Execute(device_index, mut command) => {
                        fleet.now = fleet.now.plus_millis(10);
                        generators::target_live_session(&mut command, fleet.states.entry(keys[device_index].clone()).or_default());
                        if let Some(item) = fleet.decide(&keys[device_index], &command) {
                            index += 1;
                            apply(&mut machine, vec![((1, index), payload(&[item]))]).await;
                        }
                    }
                    SearchTestStep::Query(text, back) => {
                        let ((space, view), states) = &views[views.len().saturating_sub(1 + back)];
                        let filter = Expr::parse(text, ExprDialect::Device).unwrap();
                        let query = DeviceQuery {
                            tenant: keys[0].tenant,
                            after: None,
                            limit: 1000,
                            filter: Some(filter.clone()),
                        };
                        let page = find(search_context(&shared, *space, &**view).unwrap(), &query, None, usize::MAX).unwrap();
                        let found: Vec<_> = page.devices.iter().map(|device| device.view.id.to_string()).collect();
                        prop_assert_eq!(found, expected(states, &filter), "{}", text);
                    }
                }
            }
            Ok(())
        })?;
    }
}
