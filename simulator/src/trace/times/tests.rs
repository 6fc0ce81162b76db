//! Tests of time format detection.

use super::*;

/// Returns each row's offset from the first row in µs, and the detected parser.
fn read(
    rows: &[&str],
    separator: char,
    unit: Option<TraceTimeUnit>,
    time_format: Option<TraceTimeFormat>,
) -> Result<(Vec<i64>, TraceTimeParser), String> {
    let mut detector = TimeFormatDetector::new(separator, unit, time_format);
    for (at, text) in rows.iter().enumerate() {
        detector.row(at as u64 + 2, text).map_err(|error| error.to_string())?;
    }
    let parser = detector.finish(1).map_err(|error| error.to_string())?;
    let times: Vec<i64> = rows.iter().map(|text| parser.micros(text).unwrap()).collect();
    Ok((times.iter().map(|at| at - times[0]).collect(), parser))
}

/// The same 1.5 seconds in every unit and format.
#[test]
fn unit_is_detected_from_all_rows() {
    for (rows, unit, is_dated) in [
        (["0", "0.25", "1.5"], "seconds since an arbitrary start", false),
        (
            ["1772352000", "1772352000.25", "1772352001.5"],
            "seconds since 1970",
            true,
        ),
        (
            ["1772352000000", "1772352000250", "1772352001500"],
            "milliseconds since 1970",
            true,
        ),
        (
            ["1.772352000000E+12", "1.772352000250E+12", "1.772352001500E+12"],
            "milliseconds since 1970",
            true,
        ),
        (
            ["1772352000000000", "1772352000250000", "1772352001500000"],
            "microseconds since 1970",
            true,
        ),
        (
            ["1772352000000000000", "1772352000250000000", "1772352001500000000"],
            "nanoseconds since 1970",
            true,
        ),
        (
            ["46082.3333333333", "46082.3333362269", "46082.3333506944"],
            "spreadsheet serial dates",
            true,
        ),
        (
            ["44620.3333333333", "44620.3333362269", "44620.3333506944"],
            "spreadsheet serial dates",
            true,
        ),
        (
            [
                "2026-03-01 08:00:00",
                "2026-03-01 08:00:00.250",
                "2026-03-01 08:00:01.5",
            ],
            "date and time",
            true,
        ),
        (
            ["20260301080000000", "20260301080000250", "20260301080001500"],
            "date and time",
            true,
        ),
        (["8:00:00", "8:00:00.250", "8:00:01.5"], "time of day", false),
        (
            ["0 ms", "250 ms", "1.5 s"],
            "numbers with units, since an arbitrary start",
            false,
        ),
    ] {
        let (times, parser) = read(&rows, ',', None, None).unwrap_or_else(|reason| panic!("{rows:?}: {reason}"));
        assert!(
            times
                .iter()
                .zip([0, 250_000, 1_500_000])
                .all(|(at, expected)| (at - expected).abs() < 10),
            "{rows:?}: {times:?}"
        );
        assert_eq!(
            (parser.unit().as_str(), parser.is_dated()),
            (unit, is_dated),
            "{rows:?}"
        );
    }
}

#[test]
fn explicit_format_takes_precedence() {
    let (times, _) = read(&["0", "250"], ',', Some(TraceTimeUnit::Millis), None).unwrap();
    assert_eq!(times, [0, 250_000]);
    let (times, _) = read(
        &["0", "250"],
        ',',
        Some(TraceTimeUnit::Millis),
        Some(TraceTimeFormat::Us),
    )
    .unwrap();
    assert_eq!(times, [0, 250]);
    let (times, _) = read(
        &["03/04/2026 00:00", "04/04/2026 00:00"],
        ',',
        None,
        Some(TraceTimeFormat::DayFirst),
    )
    .unwrap();
    assert_eq!(times, [0, 86_400_000_000]);
    // One unambiguous row determines the format of the others.
    let (times, _) = read(&["12/03/2026 00:00", "13/03/2026 00:00"], ',', None, None).unwrap();
    assert_eq!(times, [0, 86_400_000_000]);
    let (times, _) = read(&["46082.5", "46083.5"], ',', None, Some(TraceTimeFormat::S)).unwrap();
    assert_eq!(times, [0, 1_000_000]);
}

#[test]
fn ambiguous_or_rounded_times_are_rejected() {
    for (rows, reason) in [
        (["1.70921E+12", "1.70921E+12"], "line 2: \"1.70921E+12\" was rounded"),
        (["1772350000000", "1772350000000"], "rounded"),
        (["46082.33333", "46082.33334"], "rounded"),
        (["46082.5", "46083.5"], "\"days\""),
        (["1772352000", "1772352000250"], "line 3"),
        (["0", "1772352000"], "line 3"),
        (["2026-03-01 08:00:00", "2026-03-01T08:00:00Z"], "line 3"),
        (
            ["2026-03-01 08:00:00 CET", "2026-03-29 08:00:00 CEST"],
            "line 3: \"2026-03-29 08:00:00 CEST\" has a different time zone",
        ),
        (["03/04/2026 08:00", "03/04/2026 09:00"], "\"day-first\""),
        (["13/04/2026 08:00", "04/13/2026 09:00"], "others with the month first"),
        (["46082326738912", "46082326738999"], "specify its unit"),
        (["1,250", "1,500"], "1.250 or 1250"),
        (["2026-03-01", ""], "line 3: the time is missing"),
    ] {
        let error = read(&rows, ',', None, None).unwrap_err();
        assert!(error.contains(reason), "{rows:?}: {error}");
    }
    let error = read(&["1772352000250"], ',', Some(TraceTimeUnit::Seconds), None).unwrap_err();
    assert!(
        error.contains("milliseconds") && error.contains("says seconds"),
        "{error}"
    );
}
