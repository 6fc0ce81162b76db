//! Tests of the file formats. `tests/tests/operator_imports.rs` tests the commands against a cluster.

use std::io::Cursor;

use serde_json::{json, Value};

use super::{export, reader};

/// Each device as JSON, or the error of its line as a string.
fn read(content: impl AsRef<[u8]>) -> Result<Vec<Value>, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), content).unwrap();
    let opened = reader::open(file.path()).map_err(|error| error.to_string())?;
    let lines = opened.lines.map(Result::unwrap).map(|line| match line.record {
        Ok(record) => json!(record),
        Err(reason) => json!(format!("{}: {reason}", line.number)),
    });
    let lines: Vec<_> = lines.collect();
    assert_eq!(lines.len() as u64, opened.count);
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
        (b"id,tags.a\na,VERO\n", "true or false"),
        (b"id;desired.a\na;1 200\n", "stored as text"),
        (b"id,desired.a,status\na,300,disabled\nb,30", "truncated"),
        (b"Plant 7\nid,tags.a\na,1\n", "above the header"),
    ] {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), content).unwrap();
        let text = reader::open(file.path()).map_or_else(|error| error.to_string(), |file| file.warnings.concat());
        assert!(text.contains(report), "{report}: {text}");
    }
    let devices = read("id,desired.n\na,8.9445E+18\nb,1E+06\n").unwrap();
    assert!(devices[0].is_string() && devices[1].is_object(), "{devices:?}");
}

#[test]
fn a_csv_export_imports_unchanged() {
    let values = json!([
        "text", "7", "1.10", "TRUE", "", " padded ", "two\nlines", "=1+1", "'-7", "[1]", "\"q\"", "a,b;c", "1,200",
        "8.9445E+18", "#N/A", "WAHR", "-5", 7, -1.5, 1.0, 1.234, 1e-7, true, [1, "a"], {}, {"nested key": 1}
    ]);
    let values = values.as_array().unwrap();
    for first in values {
        let device = |id: &str, value: &Value| json!({"id": id, "tags": {"v": value}, "desired": {"v": value}});
        for second in values {
            let devices = vec![device("-a", first), device("007", second)];
            let (lines, mut csv) = (format!("{}\n{}\n", devices[0], devices[1]), Vec::new());
            export::write_csv(Cursor::new(lines), &mut csv).unwrap();
            assert_eq!(read(&csv), Ok(devices), "{}", String::from_utf8_lossy(&csv));
        }
    }
}
