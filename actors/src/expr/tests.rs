//! Tests of expression evaluation and of parse errors.

use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::device::{ConnectionView, CredentialsKind, DeviceView, EnrollmentRecord, RegistrationStatus, TwinSection};
use crate::id::{DeviceId, GatewayId};
use crate::time::Timestamp;

fn pump() -> DeviceView {
    DeviceView {
        id: DeviceId::parse("pump-7").unwrap(),
        status: RegistrationStatus::Enabled,
        etag: 1,
        version: 1,
        created_at: Timestamp(0),
        updated_at: Timestamp(0),
        automatic: false,
        connection: Some(ConnectionView {
            connected: true,
            gateway: GatewayId { node: 1, boot: 1 },
            generation: 1,
            since: Timestamp(0),
            protocol: 5,
            keep_alive_secs: 60,
            via: None,
            connect_id: 0,
            is_new: true,
        }),
        last_seq: 0,
        first_seq: 1,
        last_telemetry_at: None,
        twin_version: 0,
        gateway: None,
        credentials: CredentialsKind::None,
        enrolled: Some(EnrollmentRecord {
            group: "meters".into(),
            first_at: Timestamp(0),
            last_at: Timestamp(0),
            times: 1,
        }),
        assignment: None,
        messages: 0,
    }
}

fn document(section: TwinSection) -> serde_json::Value {
    match section {
        TwinSection::Tags => json!({
            "site": "north", "floor": 3, "floor-2": "x", "Größe": "groß", "in": 1, "quote": "it's \"so\"", "50%": "a%b_c",
            "roles": ["pump", "spare", 4], "place": {"room": {"name": "Halle 7"}}, "spare": false, "4": "four",
        }),
        TwinSection::Desired => {
            json!({"interval": 2.5, "big": 9_007_199_254_740_993_u64, "huge": u64::MAX, "low": i64::MIN})
        }
        TwinSection::Reported => json!({"fw": "2.10.0", "rc": "v2.10-rc.2", "level": 0.1, "$model": "dtmi:x:pump;1"}),
    }
}

fn evaluate(expr: &Expr) -> (Option<bool>, usize) {
    let view = pump();
    let mut read = 0;
    let mut selects = |expr: &Expr| {
        let found: Result<bool, ()> = expr.selects(&view, |section| {
            read += 1;
            Ok(document(section))
        });
        found.unwrap()
    };
    let negated = Expr(ExprNode::Not(Box::new(expr.0.clone())));
    let value = match (selects(expr), selects(&negated)) {
        (true, false) => Some(true),
        (false, true) => Some(false),
        (false, false) => None,
        both => panic!("{expr} is {both:?}"),
    };
    assert_optimizations_agree(expr, value == TRUE);
    (value, read / 2)
}

/// Checks that the query optimizations (prefilter, fingerprints, reading only referenced members) agree with full
/// evaluation.
fn assert_optimizations_agree(expr: &Expr, is_true: bool) {
    let documents = TwinSection::ALL.map(|section| document(section).to_string());
    let texts = documents.each_ref().map(|text| Some(text.as_str()));
    let fits = expr.prefilter().is_none_or(|prefilter| prefilter.may_match(&texts));
    assert!(fits || !is_true, "{expr}: {:?}", expr.prefilter());
    let mut prints = Fingerprint::of_view(&pump()).to_vec();
    for (section, text) in TwinSection::ALL.into_iter().zip(&documents) {
        Fingerprint::of_document(section, text, &mut prints).unwrap();
    }
    let may_fit = |prefilter: &Prefilter| prefilter.may_match_fingerprints(&|print| prints.contains(&print));
    assert!(
        expr.prefilter().is_none_or(|prefilter| may_fit(&prefilter)) || !is_true,
        "{expr}: {:?}",
        expr.prefilter()
    );
    let members = TwinProjection::from_names(Some(expr), &[]);
    let picked = |section| {
        assert!(members.has(section), "{expr}");
        members.read(section, documents[section as usize].as_bytes())
    };
    assert_eq!(expr.selects(&pump(), picked).unwrap(), is_true, "{expr}");
}

/// Checks each expected result (`None` is NULL), and that the canonical text parses back to the same expression.
fn check(dialect: ExprDialect, table: &[(&str, Option<bool>)]) {
    for (text, expected) in table {
        let expr = Expr::parse(text, dialect).unwrap_or_else(|error| panic!("{text}: {error}"));
        assert_eq!(evaluate(&expr).0, *expected, "{text}");
        let reparsed = Expr::parse_from_peer(&expr.to_string(), ExprDialect::Device);
        assert_eq!(reparsed.as_ref(), Ok(&expr), "{text} is formatted as {expr}");
    }
}

const TRUE: Option<bool> = Some(true);
const FALSE: Option<bool> = Some(false);

#[test]
fn evaluation_follows_sql_semantics() {
    check(
        ExprDialect::Device,
        &[
            ("id = 'pump-7'", TRUE),
            ("'pump-7' = id", TRUE),
            ("id <> 'pump-7'", FALSE),
            ("id != 'Pump-7'", TRUE),
            ("status = 'enabled' AND connected", TRUE),
            ("status='disabled' or NOT connected", FALSE),
            ("connected = true and connected is true", TRUE),
            ("enrolled = 'meters'", TRUE),
            ("gateway = 'hub'", None),
            ("gateway is null", TRUE),
            ("gateway is not null", FALSE),
            ("model like 'dtmi:%pump;_'", TRUE),
            ("true", TRUE),
            // AND binds tighter than OR, NOT tighter than both.
            ("true or false and false", TRUE),
            ("(true or false) and false", FALSE),
            ("not false or true", TRUE),
            ("not (false or true)", FALSE),
            ("not not connected", TRUE),
            // Missing fields and type mismatches evaluate to NULL.
            ("tags.nothing = 'north'", None),
            ("not tags.nothing = 'north'", None),
            ("tags.site.deeper = 1", None),
            ("tags.nothing = 'a' or connected", TRUE),
            ("tags.nothing = 'a' and connected", None),
            ("tags.nothing = 'a' and not connected", FALSE),
            ("tags.floor = '3'", None),
            ("tags.floor <> '3'", None),
            ("tags.site", None),
            ("tags.spare", FALSE),
            ("tags.spare is false", TRUE),
            ("tags.nothing is true", FALSE),
            ("(tags.nothing = 1) is null", TRUE),
            ("tags.place = tags.place", None),
            ("coalesce(tags.nothing, tags.site, 'x') = 'north'", TRUE),
            ("coalesce(tags.nothing, false)", FALSE),
            ("is_defined(tags.place) and not is_defined(tags.nothing)", TRUE),
            // Lists.
            ("tags.floor in (1, 2, 3)", TRUE),
            ("tags.floor in (1, 2)", FALSE),
            ("tags.floor in (1, tags.nothing)", None),
            ("tags.floor not in (1, 2)", TRUE),
            ("tags.floor in ('3')", None),
            ("tags.floor between 1 and 3 and connected", TRUE),
            ("tags.floor not between 1 and 3", FALSE),
            // Names and quoting.
            ("tags.\"floor-2\" = 'x' and tags['floor-2'] = 'x'", TRUE),
            ("tags.Größe = 'groß' and tags.\"Größe\" like 'gro_'", TRUE),
            ("upper(tags.Größe) = 'GROSS'", TRUE),
            ("tags.in = 1 and tags.\"in\" = 1", TRUE),
            ("tags.4 = 'four'", TRUE),
            ("tags.quote = 'it''s \"so\"'", TRUE),
            ("tags.place.room.name = 'Halle 7'", TRUE),
            ("tags.SITE = 'north'", None),
            ("tags.\"50%\" like 'a\\%b\\_c'", TRUE),
            ("tags.\"50%\" like 'a\\%'", FALSE),
            ("id like '%p%-%7%' and id not like 'pump' and id like '%'", TRUE),
            // Numbers are exact as far as JSON preserves them, and integers compare with floats.
            (
                "desired.interval = 2.5 and desired.interval > 2 and desired.interval < 3",
                TRUE,
            ),
            ("desired.interval = 25e-1", TRUE),
            ("desired.big = 9007199254740993", TRUE),
            ("desired.big = 9007199254740992", FALSE),
            ("desired.big > 9007199254740992.0", TRUE),
            ("desired.huge = 18446744073709551615", TRUE),
            ("desired.huge < 18446744073709551616", TRUE),
            ("desired.low = -9223372036854775808", TRUE),
            ("desired.low > -1e300", TRUE),
            ("reported.level = .1 and tags.floor = 3.0", TRUE),
            ("tags.floor > -5", TRUE),
            // Versions.
            ("version(reported.fw) > version('2.9')", TRUE),
            ("version(reported.fw) = 'v2.10'", TRUE),
            ("version(reported.rc) < version(reported.fw)", TRUE),
            ("version(reported.rc) > '2.10-rc.1'", TRUE),
            ("version(tags.site) > '1'", None),
            ("reported.fw < '2.9'", TRUE),
            // Functions.
            (
                "starts_with(id, 'pump') and ends_with(id, '7') and contains(id, 'mp-')",
                TRUE,
            ),
            ("contains(tags.roles, 'spare') and contains(tags.roles, 4)", TRUE),
            ("contains(tags.roles, 'x')", FALSE),
            ("contains(tags.floor, '3')", None),
            ("length(tags.roles) = 3 and length(tags.Größe) = 4", TRUE),
            ("lower(tags.site) = 'north' and lower(tags.floor) is null", TRUE),
            (
                "is_text(id) and is_number(tags.floor) and is_bool(tags.spare) and is_array(tags.roles)",
                TRUE,
            ),
            ("is_object(tags.nothing)", FALSE),
        ],
    );
}

#[test]
fn casts_abs_and_array_indexes_are_evaluated() {
    check(
        ExprDialect::Device,
        &[
            ("tags.roles[0] = 'pump' AND tags.roles[-1] = 4", TRUE),
            ("tags.roles.1 = 'spare' AND tags.4 = 'four'", TRUE),
            ("tags.roles[3] = 4 OR tags.roles[-4] = 4 OR tags.site[0] = 'n'", None),
            ("CAST(' 95.5' AS number) > 80 AND cast('1e3' as FLOAT) = 1000", TRUE),
            ("CAST(tags.site AS number) = 0 OR CAST('NaN' AS number) = 0", None),
            (
                "CAST(tags.floor AS text) = '3' AND CAST(tags.spare AS number) = 0",
                TRUE,
            ),
            ("CAST('ON' AS boolean) AND NOT CAST(0 AS boolean)", TRUE),
            ("CAST(tags.roles AS text) = ''", None),
            (
                "abs(-2.5) = desired.interval AND abs(desired.low) = 9223372036854775808",
                TRUE,
            ),
            ("abs(tags.site) > 0", None),
        ],
    );
    for (text, part) in [
        ("CAST(tags.a) = 1", "expected AS"),
        ("CAST(tags.a AS integer) = 1", "number, text or boolean"),
        ("CAST(tags.a AS text) = 1", "never true"),
        ("tags.a[1.5] = 1", "an array index"),
        ("tags.a[99999999999] = 1", "an array index"),
    ] {
        let error = Expr::parse(text, ExprDialect::Device).expect_err(text);
        assert!(error.reason.contains(part), "{text}: {error}");
    }
}

#[test]
fn only_syntax_that_older_nodes_cannot_parse_needs_level_two() {
    for (text, level) in [
        ("tags.a.0 = 1 AND tags['b'] = 2", 0),
        ("NOT tags.a[0] = 1", 2),
        ("connected OR abs(tags.a) > 1", 2),
        ("lower(CAST(tags.a AS text)) = 'x'", 2),
    ] {
        assert_eq!(
            Expr::parse(text, ExprDialect::Device).unwrap().level().0,
            level,
            "{text}"
        );
    }
}

#[test]
fn azure_dialect_is_equivalent() {
    check(
        ExprDialect::Azure,
        &[
            ("deviceId = 'pump-7' AND status = \"enabled\"", TRUE),
            ("STARTSWITH(devices.deviceId, 'pump')", TRUE),
            ("connectionState = 'Connected'", TRUE),
            ("connectionState != 'Disconnected'", TRUE),
            ("connectionState IN ['Disconnected']", FALSE),
            ("(capabilities.iotEdge=true)", FALSE),
            ("tags.site IN ['north', 'south'] AND tags.site NIN ['east']", TRUE),
            ("properties.desired.interval > 2", TRUE),
            ("is_defined(properties.reported.fw) AND NOT IS_STRING(tags.floor)", TRUE),
            ("modelId = 'dtmi:x:pump;1'", TRUE),
        ],
    );
}

#[test]
fn event_filters_read_event_members() {
    let event = json!({"kind": "telemetry", "device": "pump-7", "stream": "", "body": {"t": 31.5, "in": {"a": 1}}});
    for (text, expected) in [
        ("kind = 'telemetry' and body.t > 30", true),
        ("body.\"in\".a = 1 and device like 'pump-%'", true),
        ("body.t > 40 or section = 'tags'", false),
        ("is_defined(body.x)", false),
    ] {
        let expr = Expr::parse(text, ExprDialect::Event).unwrap();
        assert_eq!(expr.selects_event(&event), expected, "{text}");
        assert_eq!(Expr::parse(&expr.to_string(), ExprDialect::Event), Ok(expr));
    }
    let error = Expr::parse("bdoy.t > 1", ExprDialect::Event).unwrap_err();
    assert!(error.reason.contains("did you mean `body`?"), "{error}");
}

#[test]
fn parse_errors_report_reason_and_position() {
    let deep = format!("{}true{}", "(".repeat(33), ")".repeat(33));
    let wide = vec!["true"; 256].join(" or ");
    let long = "x".repeat(2049);
    for (text, position, part) in [
        ("", 1, "expected a name, a value or a function, found the end"),
        ("tags.site = ", 13, "found the end"),
        ("tags.site == 'x'", 11, "use = to test for equality"),
        ("tags.site = ‘x’", 13, "not a valid quote"),
        ("tags.site = 'x", 13, "unterminated"),
        ("tags.floor-2 = 'x'", 11, "tags.\"floor-2\""),
        ("ä = 1", 1, "unknown device field `ä`"),
        (
            "tags.ä = 'ö' nad 1",
            14,
            "expected AND, OR or the end of the expression, found `nad`",
        ),
        ("sttaus = 'enabled'", 1, "did you mean `status`?"),
        ("deviceId = 'x'", 1, "did you mean `id`?"),
        ("properties.reported.fw = 'x'", 1, "did you mean `reported.fw`?"),
        ("enrollment = 'x'", 1, "did you mean `enrolled`?"),
        ("start_with(id, 'x')", 1, "did you mean `starts_with`?"),
        ("starts_with(id)", 1, "takes 2, found 1"),
        ("status = 'on'", 10, "'enabled' or 'disabled'"),
        ("connected = 'yes'", 11, "with text is never true"),
        ("connected and id", 15, "expected a condition, found `id`"),
        ("tags.x = null", 10, "IS NULL"),
        ("tags = 'x'", 1, "name one"),
        ("tags.$version = 1", 1, "is reserved and not available"),
        ("id.x = 1", 1, "has no fields"),
        ("tags.x in 'a'", 11, "expected a list"),
        ("tags.x in ('a' 'b')", 16, "expected `,` or `)`"),
        ("tags.x > 1 + 1", 12, "arithmetic is not supported"),
        ("tags.x = 1 = 2", 12, "found `=`"),
        ("tags.x = 12ab", 10, "not a valid number"),
        ("tags.x = 1e999", 10, "not a valid number"),
        ("tags. = 1", 7, "next part of the name"),
        ("(connected", 11, "expected `)`, found the end"),
        ("connected; drop", 10, "one condition"),
        ("version('x') > '1'", 1, "invalid version"),
        (&deep, 34, "32 levels"),
        (&wide, 1, "256"),
        (&long, 1, "2049 bytes"),
    ] {
        let error = Expr::parse(text, ExprDialect::Device).expect_err(text);
        assert!(
            error.position == position && error.reason.contains(part),
            "{text}: {error}"
        );
    }
    for (text, part) in [
        ("lastActivityTime > '2026-01-01'", "`lastActivityTime` is not supported"),
        ("properties.reported.$version > 1", "$version"),
        ("connectionState = 'on'", "'Connected' or 'Disconnected'"),
    ] {
        let error = Expr::parse(text, ExprDialect::Azure).expect_err(text);
        assert!(error.reason.contains(part), "{text}: {error}");
    }
}

#[test]
fn documents_are_read_only_when_needed() {
    for (text, read) in [
        ("connected", 0),
        ("tags.site = 'north' and not connected", 0),
        ("tags.site = 'north' or connected", 0),
        ("tags.site = 'north'", 1),
        ("tags.site = 'north' and reported.fw = '1' and tags.floor = 3", 2),
    ] {
        assert_eq!(
            evaluate(&Expr::parse(text, ExprDialect::Device).unwrap()).1,
            read,
            "{text}"
        );
    }
}

/// Each row states whether the prefilter lets the plain tags and the escaped tags pass.
#[test]
fn prefilter_excludes_most_devices() {
    let plain = r#"{"floor":3,"site":"north"}"#;
    let escaped = r#"{"site":"nor\u0074h"}"#;
    for (text, fits, fits_escaped) in [
        ("tags.site = 'north'", true, true),
        ("'south' = tags.site", false, true),
        ("tags.site in ('south', 'north')", true, true),
        ("tags.site in ('south', 'west')", false, true),
        ("tags.site = 'south' or tags.site = 'west'", false, true),
        ("tags.site = 'south' or connected", true, true),
        ("connected and tags.site = 'south'", false, true),
        ("tags.level > 3", false, true),
        ("tags.place.room = 3", false, true),
        ("lower(tags.room) = 'south'", false, true),
        ("tags.spare", false, true),
        ("is_defined(tags.spare)", false, true),
        ("is_defined(tags.spare) = false", true, true),
        ("coalesce(tags.spare, true)", true, true),
        ("tags.spare is null", true, true),
        ("tags.spare is true", false, true),
        ("not tags.site = 'south'", true, true),
        ("desired.interval = 3", false, false),
        ("id = 'south'", true, true),
    ] {
        let prefilter = Expr::parse(text, ExprDialect::Device).unwrap().prefilter();
        let may_be = |tags| {
            prefilter
                .as_ref()
                .is_none_or(|prefilter| prefilter.may_match(&[Some(tags), None, None]))
        };
        assert_eq!((may_be(plain), may_be(escaped)), (fits, fits_escaped), "{text}");
    }
}

#[test]
fn name_lists_parse_and_equal_values_share_a_label() {
    let names = FieldPath::parse_list(
        r#"id, tags, tags."floor-2",reported.battery.level"#,
        ExprDialect::Device,
    )
    .unwrap();
    let formatted: Vec<String> = names.iter().map(ToString::to_string).collect();
    assert_eq!(formatted, ["id", "tags", r#"tags."floor-2""#, "reported.battery.level"]);
    assert_eq!(names.iter().filter(|name| name.is_document()).count(), 1);
    for (text, position) in [
        ("", 1),
        ("id,", 4),
        ("id site", 4),
        ("id, tgas.site", 5),
        ("id.x", 1),
        ("'id'", 1),
    ] {
        let error = FieldPath::parse_list(text, ExprDialect::Device).unwrap_err();
        assert_eq!(error.position, position, "{text}: {error}");
    }
    let view = pump();
    let mut facts = DeviceFacts::new(&view);
    let tags = json!({"a": 3, "b": 3.0, "c": -0.0, "d": 2.5, "e": "x\"", "f": [1], "g": 1e300});
    let mut read = |_| Ok::<_, ()>(tags.clone());
    for (name, label) in [
        ("tags.a", "3"),
        ("tags.b", "3"),
        ("tags.c", "0"),
        ("tags.d", "2.5"),
        ("tags.e", r#""x\"""#),
        ("tags.f", "[1]"),
        ("tags.g", "1e300"),
        ("tags.none", "null"),
        ("connected", "true"),
        ("status", r#""enabled""#),
    ] {
        let names = FieldPath::parse_list(name, ExprDialect::Device).unwrap();
        assert_eq!(
            facts.evaluate_lazily(&mut read, |facts| names[0].label(facts)).unwrap(),
            label,
            "{name}"
        );
    }
}

#[test]
fn simple_filters_are_extracted() {
    let terms = DeviceFilters {
        id_prefix: Some("it's".into()),
        status: Some(RegistrationStatus::Disabled),
        connected: Some(false),
        gateway: Some(DeviceId::parse("hub=1").unwrap()),
        enrolled: Some("meters".into()),
    };
    let expr = terms.expr().unwrap();
    assert_eq!(expr.terms(), Some(terms));
    assert_eq!(Expr::parse(&expr.to_string(), ExprDialect::Device), Ok(expr));
    assert_eq!(DeviceFilters::default().expr(), None);
    for (text, prefix, is_simple) in [
        ("id like 'pump-%'", "pump-", false),
        ("starts_with(id, 'p') and tags.a = 1 and id = 'pump-1'", "pump-1", false),
        ("id in ('pump-1', 'pump-20')", "pump-", false),
        ("starts_with(id, 'p') or connected", "", false),
        ("not starts_with(id, 'p')", "", false),
        ("status = 'enabled' and connected = false", "", true),
        ("connected and not connected", "", false),
    ] {
        let expr = Expr::parse(text, ExprDialect::Device).unwrap();
        assert_eq!(
            (expr.id_prefix().as_str(), expr.terms().is_some()),
            (prefix, is_simple),
            "{text}"
        );
    }
}

/// Fragments that combine into unusual but often valid expressions.
const FRAGMENTS: [&str; 46] = [
    "id",
    "status",
    "connected",
    "tags",
    ".",
    "site",
    "floor",
    "'a'",
    "'%_\\'",
    "\"q\"",
    "1",
    "-",
    "2.5",
    "1e9",
    "(",
    ")",
    "[",
    "]",
    ",",
    "=",
    "<>",
    "<",
    ">=",
    "and",
    "or",
    "not",
    "in",
    "nin",
    "is",
    "null",
    "true",
    "between",
    "like",
    "lower(",
    "version(",
    "coalesce(",
    "contains(",
    "is_defined(",
    "tags.site",
    "reported.fw",
    "'",
    "\"",
    "ß",
    "\u{0}",
    "$x",
    "tags.a.b",
];

proptest! {
    #![proptest_config(ProptestConfig { cases: 4000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_tokens_stay_within_limits(
        pieces in proptest::collection::vec(0..FRAGMENTS.len(), 0..60),
        between in "[ \n]{0,1}",
        is_azure: bool,
    ) {
        let text = pieces.iter().map(|at| FRAGMENTS[*at]).collect::<Vec<_>>().join(&between);
        assert_within_limits(&text, if is_azure { ExprDialect::Azure } else { ExprDialect::Device });
    }

    #[test]
    fn arbitrary_characters_stay_within_limits(text in "\\PC{0,80}") {
        assert_within_limits(&text, ExprDialect::Device);
    }

    #[test]
    fn patterns_agree_with_exhaustive_matching(pattern in "[ab%_]{0,7}", text in "[ab]{0,7}") {
        fn matches_exhaustively(pattern: &[u8], text: &[u8]) -> bool {
            match (pattern, text) {
                ([], text) => text.is_empty(),
                ([b'%', rest @ ..], text) => (0..=text.len()).any(|from| matches_exhaustively(rest, &text[from..])),
                ([one, rest @ ..], [first, text @ ..]) => (*one == b'_' || one == first) && matches_exhaustively(rest, text),
                _ => false,
            }
        }
        prop_assert_eq!(Pattern::parse(&pattern).matches(&text), matches_exhaustively(pattern.as_bytes(), text.as_bytes()));
    }
}

fn assert_within_limits(text: &str, dialect: ExprDialect) {
    match Expr::parse(text, dialect) {
        Ok(expr) => {
            let (_, read) = evaluate(&expr);
            assert!(read <= 3, "{text}");
            assert!(expr.weight() <= NODES_MAX + 2 * text.len(), "{text}");
            assert_eq!(
                Expr::parse_from_peer(&expr.to_string(), ExprDialect::Device),
                Ok(expr),
                "{text}"
            );
        }
        Err(error) => assert!(
            (1..=text.chars().count() + 1).contains(&error.position),
            "{text}: {error}"
        ),
    }
}
