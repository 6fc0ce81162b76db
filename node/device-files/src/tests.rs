//! Tests of the file formats. `tests/tests/operator_imports.rs` tests the commands against a cluster.

use std::io::Cursor;

use serde_json::{json, Value};

use crate::{csv_output, CsvSource, DeviceFile, DeviceFileOptions};

fn open(content: impl AsRef<[u8]>, options: &DeviceFileOptions) -> Result<DeviceFile, String> {
    crate::open(CsvSource::Memory(content.as_ref().into()), options).map_err(|error| error.to_string())
}

/// Each device as JSON, or the error of its line as a string.
fn read(content: impl AsRef<[u8]>) -> Result<Vec<Value>, String> {
    read_with(content, &DeviceFileOptions::default())
}

fn read_with(content: impl AsRef<[u8]>, options: &DeviceFileOptions) -> Result<Vec<Value>, String> {
    let opened = open(content, options)?;
    let lines = opened.lines.map(Result::unwrap).map(|line| match line.record {
        Ok(record) => json!(record),
        Err(reason) => json!(format!("{}: {reason}", line.number)),
    });
    let lines: Vec<_> = lines.collect();
    assert_eq!((options.skipped_lines + lines.len()) as u64, opened.count);
    Ok(lines)
}

#[test]
fn all_formats_give_the_same_devices() {
    let expected = vec![
        json!({"id": "007", "status": "disabled", "tags": {"site": "Zürich"}, "desired": {"fan": {"max": 80.5}}}),
        json!({"id": "b", "desired": {"on": true}}),
    ];
    let plain = "id,status,tags.site,desired.fan.max,desired.on\n007,disabled,Zürich,80.5,\nb,,,,true\n";
    let utf16 = format!("\u{feff}{}", plain.replace(',', "\t").replace('\n', "\r\n"));
    for content in [
        plain.as_bytes().to_vec(),
        format!("Fleet of plant 7\n\n{}", plain.replace("true", "WAHR")).into(),
        plain.replace("\nb,", &format!("\n{}\nb,", plain.lines().next().unwrap())).into(),
        utf16.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        "\u{feff}Device ID;Status;Tags.site;desired.fan.max;desired.on;\r\n007;Disabled;Zürich;80,5;;\r\n;;;;;\r\nb;;;;TRUE;"
            .into(),
        format!("\u{feff}{}\r\n\r\n{}", expected[0], expected[1]).into(),
    ] {
        assert_eq!(read(&content), Ok(expected.clone()), "{content:?}");
    }
    assert!(read("id,tags.a,tags.b\nk,id,tags.site\n").is_ok());
    assert_eq!(read("id\na\n"), Ok(vec![json!({"id": "a"})]));
}

#[test]
fn codes_in_tags_keep_their_digits() {
    let devices = read("id,tags.fw,tags.zip,tags.floor\na,1.1,10115,3\nb,1.10,01067,4\n").unwrap();
    assert_eq!(devices[0]["tags"], json!({"fw": "1.1", "zip": "10115", "floor": 3}));
    assert_eq!(devices[1]["tags"], json!({"fw": "1.10", "zip": "01067", "floor": 4}));
}

#[test]
fn an_invalid_line_fails_alone() {
    for (line, cause) in [
        ("a,1,", "line 2 has the same id"),
        (",1,", "missing field `id`"),
        ("b/c,1,", "id: "),
        ("Total,n/a,", "row of totals"),
        ("b,#N/A,", "spreadsheet formula"),
        ("b,#DIV/0!,", "spreadsheet formula"),
        ("8.9445E+18,1,", "rounded"),
        ("b,8.9445E+18,", "rounded"),
        ("b,\"1,200\",", "more than one number"),
        ("b,1,2", "overlaps"),
        ("b,1,,x", "cell 4 has no column name"),
    ] {
        let devices = read(format!("id,tags.n,tags.n.x\na,1,\n{line}\nz,2,\n")).unwrap();
        let error = devices[1].as_str().unwrap_or_default();
        assert!(
            error.starts_with("3: ") && error.contains(cause),
            "{line}: {}",
            devices[1]
        );
        assert_eq!(devices[2], json!({"id": "z", "tags": {"n": 2}}));
    }
    for line in ["[\"b\"]", "{\"id\":\"b\",\"tag\":{}}", "{\"id\""] {
        let devices = read(format!("{{\"id\":\"a\"}}\n{line}\n")).unwrap();
        assert!(devices[0].is_object() && devices[1].is_string(), "{line}");
    }
}

#[test]
fn a_malformed_file_is_rejected_as_a_whole() {
    for (content, cause) in [
        ("id,site\na,north\n", "column \"site\" is unknown"),
        ("a,1\nid,tags.a\nz,2\n", "line 1: looks like a device"),
        ("id,tags.a\na,1\nid,tags.b\nz,2\n", "line 3: is a second header"),
        ("id,tags.a,Tags.a\na,1,2\n", "repeats"),
        ("name,tags.a\na,1\n", "has no column id"),
        ("id,tags.a\na,1\nb,\"open\n", "line 3"),
        ("[{\"id\":\"a\"}]", "JSON array"),
        ("{\n  \"id\": \"a\"\n}", "indented"),
    ] {
        let error = read(content).unwrap_err();
        assert!(error.contains(cause), "{content}: {error}");
    }
}

#[test]
fn a_guess_is_reported() {
    for (content, report) in [
        (&b"id,tags.a\na,K\xf6ln\n"[..], "if \"Köln\" is wrong"),
        (
            b"id,tags.a\na,\xcc\xee\xf1\xea\xe2\xe0\n",
            "neither UTF-8 nor Windows-1252",
        ),
        (b"id,tags.a\na,Halle\xa0\x96\xa0Nord\n", "read as Windows-1252"),
        (b"id,tags.a\na,VERO\n", "the boolean true"),
        (b"id;desired.a\na;1 200\n", "stored as text"),
        (b"id,desired.a,status\na,300,disabled\nb,30", "truncated"),
        (b"Plant 7\nid,tags.a\na,1\n", "above the header"),
    ] {
        let text =
            open(content, &DeviceFileOptions::default()).map_or_else(|error| error, |file| file.warnings.concat());
        assert!(text.contains(report), "{report}: {text}");
    }
    let devices = read("id,desired.n\na,8.9445E+18\nb,1E+06\n").unwrap();
    assert!(devices[0].is_string() && devices[1].is_object(), "{devices:?}");
}

#[test]
fn a_csv_export_imports_unchanged() {
    let values = json!([
        "text", "7", "1.10", "TRUE", "", " padded ", "two\nlines", "=1+1", "'-7", "[1]", "\"q\"", "a,b;c", "1,200",
        "8.9445E+18", "#N/A", "WAHR", "-5", "80%", 7, -1.5, 1.0, 1.234, 1e-7, true, [1, "a"], {}, {"nested key": 1}
    ]);
    let values = values.as_array().unwrap();
    for first in values {
        let device = |id: &str, value: &Value| json!({"id": id, "tags": {"v": value}, "desired": {"v": value}});
        for second in values {
            let devices = vec![device("-a", first), device("007", second)];
            let (lines, mut csv) = (format!("{}\n{}\n", devices[0], devices[1]), Vec::new());
            csv_output::write(Cursor::new(lines), &mut csv).unwrap();
            let csv = String::from_utf8(csv).unwrap();
            assert_eq!(read(&csv), Ok(devices), "{csv}");
            let warnings = open(&csv, &DeviceFileOptions::default()).unwrap().warnings;
            // This number could also be a version.
            assert!(warnings.iter().all(|it| it.contains("\"1.0\"")), "{csv}: {warnings:?}");
        }
    }
}

#[test]
fn modules_and_certificates_survive_csv() {
    let certificates = json!([{"thumbprint": "ab".repeat(32), "expires_at": "2030-01-01T00:00:00.000Z"}]);
    let devices = vec![
        json!({"id": "a", "primary_key": "+key", "certificates": certificates}),
        json!({"id": "a/modules/$m", "desired": {"log": "debug"}}),
        json!({"id": "revoked", "certificates": []}),
    ];
    let (lines, mut csv) = (Vec::from_iter(devices.iter().map(Value::to_string)), Vec::new());
    csv_output::write(Cursor::new(lines.join("\n")), &mut csv).unwrap();
    assert_eq!(read(&csv), Ok(devices));
}

#[test]
fn a_version_stays_text_or_its_conversion_is_reported() {
    for (title, cells, expected, warning) in [
        (
            "desired.v",
            "1.9.2 1.10 2",
            json!(["1.9.2", "1.10", "2"]),
            "stored as text",
        ),
        (
            "desired.v",
            "1.10 2.0 beta",
            json!(["1.10", "2.0", "beta"]),
            "stored as text",
        ),
        ("desired.v", "1.9 v2.1", json!(["1.9", "v2.1"]), "stored as text"),
        ("desired.v", "01067 10115", json!(["01067", "10115"]), "stored as text"),
        ("desired.v", "60 21.5 off", json!([60, 21.5, "off"]), "mixes text"),
        (
            "desired.v",
            "1.9 1.10 1.20",
            json!([1.9, 1.1, 1.2]),
            "\"1.10\" in line 3 is converted to the number 1.1, and 1 more",
        ),
        (
            "desired.v",
            "1.9 2.0",
            json!([1.9, 2.0]),
            "\"2.0\" in line 3 is converted",
        ),
        (
            "tags.v",
            "1,10 2,5",
            json!([1.1, 2.5]),
            "\"1,10\" in line 2 is converted",
        ),
        ("tags.v", "1.9 1.10", json!(["1.9", "1.10"]), "stored as text"),
        ("desired.v", "1.5 60", json!([1.5, 60]), ""),
        (
            "desired.v:text",
            "1.10 1.100 true [1]",
            json!(["1.10", "1.100", "true", "[1]"]),
            "",
        ),
        ("tags.v:number", "48.10 3", json!([48.1, 3]), ""),
        ("tags.v:boolean", "1 FALSE", json!([true, false]), ""),
        ("tags.v:number", "3 n/a", json!([3, null]), ""),
    ] {
        let rows = cells.split(' ').enumerate().map(|(n, cell)| format!("d{n};{cell}\n"));
        let content = format!("id;{title}\n{}", rows.collect::<String>());
        let section = title.split('.').next().unwrap();
        let values = read(&content)
            .unwrap()
            .into_iter()
            .map(|device| device[section]["v"].clone());
        assert_eq!(Value::from_iter(values), expected, "{content}");
        let warnings = open(&content, &DeviceFileOptions::default()).unwrap().warnings.concat();
        assert!(
            warnings.contains(warning) && warnings.is_empty() == warning.is_empty(),
            "{content}: {warnings}"
        );
    }
}

#[test]
fn options_declare_and_ignore_columns() {
    let content = "id,Remarks,gateway,desired.v:number\na,\"old, dented\",hub,1.10\nb,,,2\na,,,3\n";
    let mut options = DeviceFileOptions {
        column_types: vec!["Desired.v=text".parse().unwrap()],
        ignored_columns: vec!["gateway".to_owned()],
        ignores_unknown_columns: true,
        skipped_lines: 0,
    };
    assert_eq!(
        read_with(content, &options).unwrap()[0],
        json!({"id": "a", "desired": {"v": "1.10"}})
    );
    assert!(open(content, &options).unwrap().warnings[0].contains("Remarks"));
    options.skipped_lines = 2;
    assert_eq!(
        read_with(content, &options),
        Ok(vec![json!("4: line 2 has the same id")])
    );
    assert!(read_with("id,desired.w\na,1\n", &options)
        .unwrap_err()
        .contains("no column"));
    (options.skipped_lines, options.column_types) = (0, Vec::new());
    let line = r#"{"id":"a","remarks":"dented","gateway":"hub"}"#;
    assert_eq!(read_with(line, &options), Ok(vec![json!({"id": "a"})]));
}

#[test]
fn azure_lines_become_devices_and_modules() {
    let authentication = |kind: &str| {
        json!({"type": kind, "symmetricKey": {"primaryKey": "k1", "secondaryKey": null},
            "x509Thumbprint": {"primaryThumbprint": "AB", "secondaryThumbprint": ""}})
    };
    let twin = json!({"desired": {"fw": "1.10", "$metadata": {"fw": {}}, "$version": 2}, "reported": {"$version": 1}});
    for (mut line, expected, warning) in [
        (
            json!({"eTag": "MA==", "status": "Disabled", "authentication": authentication("sas"), "twinETag": "AA==",
                "tags": {"site": "north"}, "properties": twin, "capabilities": {"iotEdge": false}, "parentScopes": []}),
            json!({"id": "a", "status": "disabled", "primary_key": "k1", "tags": {"site": "north"}, "desired": {"fw": "1.10"}}),
            "",
        ),
        (
            json!({"moduleId": "$edgeAgent", "authentication": authentication("selfSigned")}),
            json!({"id": "a/modules/$edgeAgent", "primary_thumbprint": "AB"}),
            "",
        ),
        (
            json!({"authentication": authentication("certificateAuthority"), "properties": {"reported": {"t": 1}}}),
            json!({"id": "a", "credentials": "authority"}),
            "reported properties are not imported",
        ),
        (
            json!({"authentication": {"SymmetricKey": {"PrimaryKey": "k1"}}, "deviceScope": "ms-azure-iot-edge://e"}),
            json!({"id": "a", "primary_key": "k1"}),
            "\"deviceScope\" is not imported",
        ),
        (
            json!({"authentication": null, "importMode": "Create"}),
            json!({"id": "a", "if_exists": "fail"}),
            "has no keys",
        ),
        (
            json!({"importMode": "updateTwin", "status": "disabled", "tags": {"n": 1}}),
            json!({"id": "a", "tags": {"n": 1}, "if_exists": "update", "must_exist": true}),
            "",
        ),
        (
            json!({"importMode": "delete"}),
            json!("1: importMode: an import deletes nothing; use `holdfast device delete ID`"),
            "",
        ),
    ] {
        line["id"] = json!("a");
        assert_eq!(read(line.to_string()), Ok(vec![expected]), "{line}");
        let warnings = open(line.to_string(), &DeviceFileOptions::default())
            .unwrap()
            .warnings
            .concat();
        assert!(
            warnings.contains(warning) && warnings.is_empty() == warning.is_empty(),
            "{line}: {warnings}"
        );
    }
}

#[test]
fn selected_fields_import_unchanged() {
    use actors::expr::{ExprDialect, FieldPath};
    use serde_json::value::RawValue;

    let fields = FieldPath::parse_list("tags.a, reported.n", ExprDialect::Device).unwrap();
    let write = |column: &[String]| {
        let mut csv = crate::csv_selection::SelectionCsv::new(&fields);
        for (number, json) in column.iter().enumerate() {
            let id = format!("\"-{number}\"");
            let row = [id.as_str(), "null", json.as_str(), "89490200001234567890"];
            csv.add(&row.map(|json| RawValue::from_string(json.to_owned()).ok()));
        }
        csv.finish()
    };
    let texts = json!(["1.10", "10115", "007", "north", "TRUE", "", " a ", "a;=1+1", "=1+1", "x\ny", "{}", "8.9E+18"]);
    let mixed = json!([1.5, -7, "north", "10115", true, {"b": "1.10"}, [1, "=2"]]);
    for column in [texts, mixed, json!(["10115"]), json!([10_115])] {
        let values = column.as_array().unwrap();
        let csv = write(&values.iter().map(Value::to_string).collect::<Vec<_>>()).unwrap();
        assert!(csv.starts_with("id,last_seen,tags.a,reported.n\n'-0,,"), "{csv}");
        assert!(csv.ends_with(",89490200001234567890\n") && !csv.contains(",="), "{csv}");
        let device = |(number, value): (usize, &Value)| json!({"id": format!("-{number}"), "tags": {"a": value}});
        let expected: Vec<Value> = values.iter().enumerate().map(device).collect();
        assert_eq!(read(&csv), Ok(expected), "{csv}");
    }
    let refusal = write(&["89490200001234567890".to_owned()]).unwrap_err();
    assert!(refusal.starts_with("tags.a of device \"-0\": the number"), "{refusal}");
}
