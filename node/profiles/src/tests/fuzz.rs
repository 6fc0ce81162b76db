//! Properties for arbitrary topics, payloads and files. `make fuzz` runs many more cases.

use actors::device::{check_telemetry, TelemetryMessage};
use proptest::prelude::*;
use serde_json::{json, Value as Json};

use super::{twin, TestSession};
use crate::pattern::TopicPattern;
use crate::{built_in, child_id, child_name, Profile, TwinReply, UplinkAction, BUILT_IN_NAMES};

const TOPIC: &str = "((tele|stat|bridge|state|availability|online|up|holdfast/rpc|v1/devices/me/attributes/request|\
                     \\$aws/things/a/shadow/update|[a %é]{0,2}|\\PC{0,90})/){0,4}(STATE|state|[ab]?)";

const PAYLOAD: &str = r#"(?s).{0,9}|\{"(id|ts|state|version|sharedKeys)":(1e99|-1|"\PC{0,3}"|\{"reported":\{\}\})\}"#;

/// Matches by trying every division of the topic.
fn reference_match(pattern: &[&str], topic: &[&str]) -> bool {
    match (pattern, topic) {
        (["#"], _) | ([], []) => true,
        ([], _) | (_, []) => false,
        (["many", rest @ ..], _) => (1..=topic.len())
            .any(|count| !topic[..count].join("/").is_empty() && reference_match(rest, &topic[count..])),
        ([level, rest @ ..], [first, others @ ..]) => {
            (level == first || *level == "+" || (*level == "one" && !first.is_empty())) && reference_match(rest, others)
        }
    }
}

proptest! {
    #[test]
    fn fuzzed_topics_match_as_the_reference_does(
        levels in prop::collection::vec(prop::sample::select(vec!["a", "é", "", "+", "one", "many", "#"]), 1..6),
        topic in "((a|é|aa|)/){0,5}(a|é|aa|)",
    ) {
        let level_text = |(at, level): (usize, &&str)| match *level {
            "one" => format!("{{v{at}}}"),
            "many" => format!("{{v{at}...}}"),
            other => other.to_owned(),
        };
        let text = Vec::from_iter(levels.iter().enumerate().map(level_text)).join("/");
        if let Ok(pattern) = TopicPattern::filter(&text) {
            let captures = pattern.captures(&topic, None);
            prop_assert_eq!(captures.is_some(), reference_match(&levels, &Vec::from_iter(topic.split('/'))));
            prop_assert!(captures.is_none() || pattern.may_match(&topic));
            if let Some(captures) = captures.filter(|_| !text.contains(['+', '#'])) {
                prop_assert_eq!(pattern.fill(|name| pattern.value(&captures, name)), Ok(topic.clone()));
            }
        }
    }

    #[test]
    fn fuzzed_publishes_become_valid_commands(
        name in prop::sample::select(BUILT_IN_NAMES.to_vec()),
        topics in prop::collection::vec(TOPIC, 1..4),
        payload in PAYLOAD,
    ) {
        let mut session = TestSession::new(built_in(name).unwrap());
        for topic in &topics {
            let uplink = session.profile.interpret(topic, payload.as_bytes(), &mut session.bindings);
            if let Some(to) = &uplink.reply {
                let reply = session.profile.render_reply(session.context(), to, &TwinReply::Twin(&twin("{}", "{}")));
                prop_assert!(reply.ok().is_none_or(|reply| serde_json::from_slice::<Json>(&reply.payload).is_ok()));
            }
            match uplink.action {
                UplinkAction::Telemetry(fields) => {
                    let mut message = TelemetryMessage::default();
                    fields.apply(topic, &mut message);
                    prop_assert!(check_telemetry(&message).is_ok(), "{:?}", message);
                }
                UplinkAction::Reported { patch, .. } => prop_assert!(patch.starts_with('{'), "{}", patch),
                _ => prop_assert!(uplink.problem.is_none()),
            }
        }
    }

    #[test]
    fn fuzzed_files_compile_or_name_a_line(
        name in prop::sample::select(BUILT_IN_NAMES.to_vec()),
        at in any::<usize>(),
        removed in 0usize..12,
        inserted in "[\\[\\]{}\"'=.#+/%\\n a-eé]{0,4}",
    ) {
        let mut file = built_in(name).unwrap().source().as_bytes().to_vec();
        let at = at % file.len();
        let end = file.len().min(at + removed);
        drop(file.splice(at..end, inserted.bytes()));
        match Profile::parse(&String::from_utf8_lossy(&file)) {
            Ok(profile) => drop(profile.explain("tele/a/STATE", b"{}")),
            Err(error) => prop_assert!((1..=file.split(|byte| *byte == b'\n').count()).contains(&error.line)),
        }
    }

    #[test]
    fn fuzzed_child_names_survive_the_round_trip(name in "[%20a/ é\\x00]{1,12}|\\PC{1,8}") {
        let id = child_id(&name).unwrap();
        prop_assert_eq!(child_name(&id), name.as_str());
    }

    #[test]
    fn fuzzed_text_cannot_change_a_payload(name in "[\"\\\\{}:, a%]{1,9}", text in "x[\"\\\\{}:,\\x00 a%]{0,9}x") {
        let sent = TestSession::new(built_in("thingsboard").unwrap()).send(&name, &text);
        let payload: Json = serde_json::from_str(sent.split_once(' ').unwrap().1).unwrap();
        prop_assert_eq!(payload, json!({ "method": name, "params": text }));
    }
}
