//! Tests of trace files in the formats that users produce.

use std::path::Path;

use node_formats::csv::CsvTableError;

use super::*;
use crate::scenario::limits::PAYLOAD_BYTES_MAX;

fn bytes(text: &[u8]) -> Result<ReplayTrace, CsvTableError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    read(file.path(), None)
}

fn rows(trace: &ReplayTrace) -> Vec<(usize, u64, String)> {
    let all_series = trace.series.iter().enumerate();
    let of = |(at, series): (usize, &Vec<TraceMessage>)| {
        let text = |message: &TraceMessage| String::from_utf8(trace.payload(message).to_vec()).unwrap();
        series
            .iter()
            .map(|message| (at, message.at_us, text(message)))
            .collect::<Vec<_>>()
    };
    all_series.flat_map(of).collect()
}

const PLAIN: &str = "device,time,payload\nküche,0,21.5\nflur,0.25,\"{\"\"t\"\":1}\"\nküche,1.5,x\n";

fn expected_rows() -> Vec<(usize, u64, String)> {
    vec![
        (0, 0, "21.5".into()),
        (0, 1_500_000, "x".into()),
        (1, 250_000, "{\"t\":1}".into()),
    ]
}

/// Every encoding and format gives the same trace.
#[test]
fn trace_is_read_in_any_format() {
    let semicolons = "device;time;payload\nküche;0;21,5\nflur;0,25;\"{\"\"t\"\":1}\"\nküche;1,5;x\n";
    let utf16 = |text: &str| -> Vec<u8> { text.encode_utf16().flat_map(u16::to_le_bytes).collect() };
    let latin1 = |text: &str| -> Vec<u8> { text.chars().map(|c| c as u8).collect() };
    let texts: Vec<(&str, Vec<u8>)> = vec![
        ("as it is", PLAIN.into()),
        ("semicolons and decimal commas", semicolons.into()),
        ("tabs", PLAIN.replace(',', "\t").into()),
        ("pipes", PLAIN.replace(',', "|").into()),
        ("sep=", format!("sep=;\r\n{semicolons}").into()),
        ("CRLF", PLAIN.replace('\n', "\r\n").into()),
        ("CR", PLAIN.replace('\n', "\r").into()),
        ("BOM", format!("\u{feff}{PLAIN}").into()),
        ("UTF-16", utf16(&format!("\u{feff}{PLAIN}"))),
        ("UTF-16 without BOM", utf16(PLAIN)),
        ("Windows-1252", latin1(PLAIN)),
        ("a title", format!("Readings of March\n\nmade by \"me\"\n{PLAIN}").into()),
        ("trailing empty cells", PLAIN.replace('\n', ",,\n").into()),
        ("empty lines", PLAIN.replace('\n', "\n\n,,,\n").into()),
        ("spaces", PLAIN.replace(',', " , ").into()),
        ("other names", PLAIN.replace("device,time,payload", "Device ID,Time (s),Message").into()),
        ("other order", "payload,device,time\n21.5,küche,0\n\"{\"\"t\"\":1}\",flur,0.25\nx,küche,1.5\n".into()),
        ("other columns", "id,device,time,payload\n1,küche,0,21.5\n2,flur,0.25,\"{\"\"t\"\":1}\"\n3,küche,1.5,x\n".into()),
        ("milliseconds", PLAIN.replace("time", "time_ms").replace("0.25", "250").replace("1.5,", "1500,").into()),
        ("all in quotes", "\"device\",\"time\",\"payload\"\n\"küche\",\"0\",\"21.5\"\n\"flur\",\"0.25\",\"{\"\"t\"\":1}\"\n\"küche\",\"1.5\",\"x\"\n".into()),
        ("newest first", "device,time,payload\nküche,1.5,x\nflur,0.25,\"{\"\"t\"\":1}\"\nküche,0,21.5\n".into()),
        ("separate date column", "device,date,time,payload\nküche,2026-03-01,23:59:59,21.5\nflur,2026-03-01,23:59:59.25,\"{\"\"t\"\":1}\"\nküche,2026-03-02,00:00:00.5,x\n".into()),
    ];
    for (case, text) in texts {
        let trace = bytes(&text).unwrap_or_else(|error| panic!("{case}: {error}"));
        assert_eq!(rows(&trace), expected_rows(), "{case}");
        assert_eq!(trace.length_us, 1_500_000, "{case}");
    }
}

#[test]
fn distinct_names_survive_decoding() {
    let trace = bytes(b"device,time,payload\nK\xfcche,0,1\nK\xf6che,0,2\n").unwrap();
    let first: Vec<&str> = trace.summary.first.iter().map(|row| row.device.as_str()).collect();
    assert_eq!((trace.series.len(), first), (2, vec!["Küche", "Köche"]));
}

/// Each case gives a file and a substring of the expected error.
#[test]
fn invalid_traces_are_rejected_with_a_reason() {
    let table = |rows: &str| format!("device,time,payload\n{rows}").into_bytes();
    let large = "x".repeat(PAYLOAD_BYTES_MAX as usize + 1);
    for (text, reason) in [
        (Vec::new(), "is empty"),
        (table(""), "no rows"),
        (b"device,payload\na,x\n".to_vec(), "no column time"),
        (b"a,0,x\nb,1,y\n".to_vec(), "line 1: has no column device"),
        (
            b"device,client,ts,Timestamp,payload\na,b,1,2,x\n".to_vec(),
            "could both be the time",
        ),
        (table("a,noon,x\n"), "line 2: \"noon\""),
        (table("a,0,x\n,1,y\n"), "line 3: the device cell"),
        (table("a,2\n"), "line 2: has 2 cells and no payload"),
        (
            table("a,0,{\"t\":1,\"h\":2}\n"),
            "line 2: unexpected text after a closing quote; quote the entire cell",
        ),
        (table("a,0,x,y\n"), "line 2: has 4 cells"),
        (table("a,0,\"{\\\"t\\\":1}\"\n"), "after a closing quote"),
        (table("a,0,\"x\na,1,y\n"), "line 2: a quote is opened"),
        (table("a,0,“x”\n"), "curly"),
        (table("a,0,{“t”:1}\n"), "curly"),
        (table("a,23:59:59,x\na,00:00:01,x\n"), "line 3: \"00:00:01\" goes back"),
        (
            table(&format!("a,0,x\na,1,{large}\n")),
            "line 3: the payload has 262145 bytes",
        ),
        (table("a,0,x\0\n"), "line 2: contains a zero byte"),
        (
            [table("ä,0,x\n"), b"\xfc,1,x\n".to_vec()].concat(),
            "line 3: is not valid UTF-8",
        ),
        (table("a,0,\u{1}\n").into_iter().chain(*b"\xff,1,x").collect(), "binary"),
        (b"PK\x03\x04....[Content_Types].xml".to_vec(), "XLSX"),
        (
            b"PK\x03\x04....mimetypeapplication/vnd.oasis.opendocument.spreadsheet".to_vec(),
            "ODS",
        ),
        (b"\x1f\x8b\x08\0".to_vec(), "gunzip"),
        (b"{\"device\":\"a\"}\n".to_vec(), "JSON"),
    ] {
        let error = bytes(&text).unwrap_err().to_string();
        assert!(error.contains(reason), "{reason}: {error}");
    }
    let error = read(Path::new("/"), None).unwrap_err().to_string();
    assert!(error.contains("directory"), "{error}");
}

#[test]
fn trace_summary_describes_the_interpretation() {
    let text = "device;time;payload\nb;2026-03-01 08:00:01;{\"t\"\na;2026-03-01 08:00:00;21,5\na;2026-03-01 08:00:00;21,5\nb;2026-03-01 08:00:00;1\n";
    let about = bytes(text.as_bytes()).unwrap().summary;
    assert_eq!((about.rows, about.devices, about.seconds, about.rate), (4, 2, 1.0, 4.0));
    assert_eq!(
        (about.time.as_str(), about.zone, about.separator),
        ("date and time", None, ';')
    );
    let first: Vec<_> = about
        .first
        .iter()
        .map(|s| (s.when.as_str(), s.device.as_str(), s.payload.as_str()))
        .collect();
    let eight = "2026-03-01T08:00:00";
    assert_eq!(first, [(eight, "a", "21.5"), (eight, "a", "21.5"), (eight, "b", "1")]);
    for (note, word) in about
        .notes
        .iter()
        .zip(["out of order", "repeat", "decimal comma", "JSON"])
    {
        assert!(note.contains(word), "{note}");
    }
    assert_eq!(about.notes.len(), 4);
}

/// A payload of exactly the maximum size is accepted.
#[test]
fn maximum_payload_is_accepted() {
    let text = format!(
        "device,time,payload\na,0,\"{}\"\n",
        "x".repeat(PAYLOAD_BYTES_MAX as usize)
    );
    assert_eq!(
        rows(&bytes(text.as_bytes()).unwrap())[0].2.len(),
        PAYLOAD_BYTES_MAX as usize
    );
}
