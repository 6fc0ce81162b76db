//! Tests of twins: merging, versions and the model id.

use super::*;

#[test]
fn twin_sections_merge_within_limits() {
    check("desire {} -> error NotRegistered");
    check("put; desire {\"b\":1,\"a\":{\"x\":null,\"y\":2}}; twin -> {\"a\":{\"y\":2},\"b\":1} {}");
    check("put; desire {\"a\":{\"x\":1,\"y\":2}}; desire {\"a\":{\"x\":null}}; twin -> {\"a\":{\"y\":2}} {}");
    check("put; desire {\"a\":1}; desire {\"a\":{\"b\":1}}; twin -> {\"a\":{\"b\":1}} {}");
    check("put; desire {\"a\":1}; desire {\"b\":[null]} replace; twin -> {\"b\":[null]} {}");
    check("put; desire {\"a\":1,\"a\":2}; twin -> {\"a\":2} {}");
    check("put; desire {\"a\":1}; desire {\"a\":1} -> versions=[0, 2, 0]");
    check("put; desire {\"a\":1} match=0 -> versions=[0, 1, 0]");
    check("put; desire {\"a\":1} match=1 -> error StaleVersion");
    check("put; desire {\"sim\":89490200001234567890,\"x\":1.50}; twin -> {\"sim\":89490200001234567890,\"x\":1.5} {}");
    check("put; desire {\"a\":1e999} -> error SectionInvalid");
    check("put; disable; desire {\"a\":1} -> versions=[0, 1, 0]");
    check("put; desire {\"a\" -> error SectionInvalid");
    check("put; desire \"a\" -> error SectionInvalid");
    check("put; desire {\"\":1} -> error SectionInvalid");
    check("put; desire {\"$version\":1} -> error SectionInvalid");
    check("put; desire {\"a\":{\"$x\":1}} -> versions=[0, 1, 0]");
    check("put; desire {\"a\\u0000\":1} -> error SectionInvalid");
    check("put; desire {\"a\":[[[[[[[[[]]]]]]]]]} -> versions=[0, 1, 0]");
    check("put; desire {\"a\":[[[[[[[[[[]]]]]]]]]]} -> error SectionTooDeep");
    let text = |len: usize| "x".repeat(len - 8);
    check(&format!("put; desire {{\"a\":\"{}\"}} -> versions=[0, 1, 0]", text(64)));
    check(&format!(
        "put; desire {{\"a\":\"{}\"}} -> error SectionTooLarge",
        text(65)
    ));
    check(&format!(
        "put; desire {{\"b\":1}}; desire {{\"a\":\"{}\"}} -> error SectionTooLarge",
        text(64)
    ));
    check(&format!("put; desire {} -> error SectionTooDeep", "[".repeat(200)));
}

/// A precondition on the twin of a deleted device never matches a new device with the same id.
#[test]
fn twin_versions_survive_device_deletion() {
    check("put; desire {\"a\":1}; delete; put; twin -> {} {}");
    check("put; desire {\"a\":1}; delete; put; desire {\"b\":1} match=1 -> error StaleVersion");
    check("put; desire {\"a\":1}; delete; put; desire {\"b\":1} match=2 -> versions=[0, 3, 0]");
    check("put; desire {\"a\":1}; delete; put; desire {\"b\":1}; twin -> {\"b\":1} {}");
    check("put; delete; put; desire {\"a\":1} -> versions=[0, 1, 0]");
    let mut fixture = DeviceFixture::new();
    for step in ["put", "desire {\"a\":1}", "delete", "put"] {
        fixture.step(step);
    }
    assert_eq!(fixture.state.twin.version, 2, "the ETag of the entire twin");
}

#[test]
fn a_desired_patch_carries_its_version() {
    let write = |json: &str| SectionWrite {
        section: TwinSection::Desired,
        mode: WriteMode::Merge,
        json: json.to_owned(),
    };
    assert_eq!(
        desired_patch_json(&write("{\"b\":null,\"a\":1}"), 7),
        r#"{"$version":7,"a":1,"b":null}"#
    );
    assert_eq!(desired_patch_json(&write("?"), 7), r#"{"$version":7}"#);
}

/// The model id is stored as a hidden member of the reported section and survives every report.
#[test]
fn model_is_retained_until_the_device_changes_it() {
    let mut fixture = DeviceFixture::new();
    fixture.step("put");
    let open = |model: Option<&str>| {
        Command::OpenSession(Box::new(OpenSession {
            gateway: GatewayId { node: 1, boot: 1 },
            clean_start: true,
            expiry_secs: 0,
            keep_alive_secs: 60,
            protocol: 4,
            will: None,
            via: None,
            proof: AuthProof::Nothing,
            connect_id: 0,
            model: model.map(str::to_owned),
        }))
    };
    let report = |fixture: &mut DeviceFixture, ordinal, json: &str| {
        let generation = fixture.state.last_generation;
        let command = Command::UpdateTwin {
            origin: WriteOrigin::Session {
                fence: Fence { generation, ordinal },
                delivery: None,
            },
            writes: vec![SectionWrite {
                section: TwinSection::Reported,
                mode: WriteMode::Merge,
                json: json.to_owned(),
            }],
            condition: None,
        };
        fixture.run_command(&command).expect("the report is valid");
    };
    let read_twin = |fixture: &DeviceFixture| {
        let answer = answer(
            &fixture.key.device,
            &fixture.state,
            &fixture.state,
            &Command::ReadTwin,
            &[],
        );
        let CommandResponse::Twin(twin) = answer else {
            panic!("{answer:?}")
        };
        let reported = &twin.sections[TwinSection::Reported as usize];
        (twin.model.clone(), reported.json.clone(), reported.version)
    };
    let lamp_1 = Some("dtmi:a:Lamp;1".to_owned());
    fixture.run_command(&open(None)).expect("the session opens");
    assert_eq!(read_twin(&fixture), (None, "{}".into(), 0));
    fixture
        .run_command(&open(lamp_1.as_deref()))
        .expect("the session opens");
    report(&mut fixture, 1, r#"{"fw":1}"#);
    assert_eq!(read_twin(&fixture), (lamp_1.clone(), r#"{"fw":1}"#.into(), 2));
    // The same model, or none, changes nothing.
    for model in [lamp_1.as_deref(), None] {
        fixture.run_command(&open(model)).expect("the session opens");
        assert_eq!(read_twin(&fixture), (lamp_1.clone(), r#"{"fw":1}"#.into(), 2));
    }
    fixture
        .run_command(&open(Some("dtmi:a:Lamp;2")))
        .expect("the session opens");
    report(&mut fixture, 1, r#"{"fw":null}"#);
    assert_eq!(read_twin(&fixture), (Some("dtmi:a:Lamp;2".into()), "{}".into(), 4));
}
