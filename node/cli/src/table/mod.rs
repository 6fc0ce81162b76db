//! `holdfast table …`: values that rules look up, as spreadsheets have them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use actors::expr::{Name, Words};
use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{json, Map, Value};
use simulator::table::{BadTable, Row, Table};

use super::csv::unguarded;
use super::device::{call, escape, show_rows, Target, JSON};
use super::failure::{Exit, Failure};
use super::output::{self, Output};
use super::typed;

const PATH: &str = "/api/v1/tables";

#[derive(Args, Clone, Debug)]
pub struct OneTable {
    /// Table name
    #[arg(value_name = "NAME", value_parser = typed::word)]
    name: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Subcommand, Clone, Debug)]
pub enum TableCommand {
    /// Make a table, or replace it
    #[command(
        after_help = "Example:\n  holdfast table put limits limits.csv\n\nThe file:\n  tags.kind,max\n  pump,80\n  fan,60.5\n\nA rule then says:\n  raise = \"body.t > ref.limits.max\""
    )]
    Put {
        /// Table name
        #[arg(value_name = "NAME", value_parser = typed::word)]
        name: String,
        /// CSV or JSON file
        #[arg(value_name = "FILE", value_parser = typed::path())]
        file: PathBuf,
        #[command(flatten)]
        target: Target,
    },
    /// List tables
    #[command(after_help = "Example:\n  holdfast table list --dir /tmp/hf")]
    List(Target),
    /// Show the rows of a table as JSON
    #[command(after_help = "Example:\n  holdfast table show limits")]
    Show(OneTable),
    /// Delete a table; rules find nothing there any more
    #[command(after_help = "Example:\n  holdfast table delete limits")]
    Delete(OneTable),
}

/// # Errors
/// What went wrong, with its exit code.
pub async fn run(command: TableCommand, output: Output) -> Result<(), Failure> {
    let path = |name: &str| format!("{PATH}/{}", escape(name));
    match command {
        TableCommand::Put { name, file, target } => {
            let rows = read(&file).map_err(|error| {
                Failure::new(Exit::BadInput, format!("{} is refused", file.display())).because(error)
            })?;
            mixed(&rows).iter().for_each(|doubt| output::warn(doubt));
            let count = rows.as_array().map_or(1, Vec::len);
            let answer = call(&target, Method::PUT, &path(&name), vec![], Some((JSON, rows))).await?;
            match output {
                Output::Json => output::json(&answer.body),
                Output::Table => output::line(&format!(
                    "table {name} has {count} rows; rules name them ref.{name}.COLUMN"
                )),
            }
        }
        TableCommand::List(target) => {
            let answer = call(&target, Method::GET, PATH, vec![], None).await?;
            match output {
                Output::Json => output::json(&answer.body),
                Output::Table => show_rows(&answer.body, &["name", "bytes", "updated_at", "by"], None),
            }
        }
        TableCommand::Show(one) => {
            let answer = call(&one.target, Method::GET, &path(&one.name), vec![], None).await?;
            output::json(&answer.body);
        }
        TableCommand::Delete(one) => {
            call(&one.target, Method::DELETE, &path(&one.name), vec![], None).await?;
            match output {
                Output::Json => output::json(&json!({ "deleted": one.name })),
                Output::Table => output::line(&format!("table {} is deleted", one.name)),
            }
        }
    }
    Ok(())
}

/// A file that begins as JSON does is JSON.
fn read(file: &Path) -> Result<Value, BadTable> {
    let bytes = std::fs::read(file)?;
    if let Ok(text) = actors::wire::text::decode(&bytes) {
        if text.trim_start().starts_with(['{', '[']) {
            return serde_json::from_str(&text).map_err(|error| BadTable::new(format!("is no JSON: {error}")));
        }
    }
    let table = Table::any(file)?;
    let mut rows = table.rows()?;
    let (mut row, mut all) = (Row::default(), Vec::new());
    while rows.next(&mut row)? {
        table.fits(&row)?;
        if row.cells().all(|cell| cell.trim().is_empty()) {
            continue;
        }
        let mut object = Map::new();
        for (at, name) in table.names.iter().enumerate().filter(|(_, name)| !name.is_empty()) {
            let cell = row.cell(at).unwrap_or_default().trim();
            let value = value(cell, table.separator);
            let value = value.map_err(|reason| BadTable::at(row.line, format!("{name}: {reason}")))?;
            if value != "" {
                object.insert(name.clone(), value);
            }
        }
        all.push(Value::Object(object));
    }
    Ok(Value::Array(all))
}

/// Names the first text of each column that has numbers too: it compares with no number, and nobody would notice.
fn mixed(rows: &Value) -> Vec<String> {
    let rows = rows.as_array().into_iter().flatten().filter_map(Value::as_object);
    // Whether a column has numbers, and its first text with the number of its row.
    let mut columns = BTreeMap::new();
    for (number, row) in (1..).zip(rows) {
        for (name, value) in row {
            let (has_numbers, text) = columns.entry(name).or_insert((false, None));
            *has_numbers |= value.is_number();
            *text = text.or(value.is_string().then_some((number, value)));
        }
    }
    // The column that says which devices a row is for may have both.
    columns.retain(|name, (has_numbers, _)| *has_numbers && Name::parse_list(name, Words::Device).is_err());
    let doubts = columns.into_iter().filter_map(|(name, (_, text))| {
        let (number, text) = text?;
        Some(format!(
            "row {number}: {name} is the text {text}, and a number in other rows; a rule that compares it with a \
             number raises no alarm for these devices"
        ))
    });
    doubts.collect()
}

/// Without the spaces between thousands and the minus sign that spreadsheets may write.
fn plain(cell: &str) -> String {
    let cell = cell.replace('\u{2212}', "-");
    let mut groups = cell.split(['\u{a0}', '\u{202f}']).skip(1);
    match groups.all(|group| group.chars().take_while(char::is_ascii_digit).count() == 3) {
        true => cell.replace(['\u{a0}', '\u{202f}'], ""),
        false => cell,
    }
}

/// Numbers as people write them where the file comes from.
fn value(cell: &str, separator: char) -> Result<Value, String> {
    match cell.to_ascii_lowercase().as_str() {
        "true" => return Ok(Value::Bool(true)),
        "false" => return Ok(Value::Bool(false)),
        _ => {}
    }
    let number = plain(cell);
    let digits = number.strip_prefix('-').unwrap_or(&number);
    // With its sign, as spreadsheets write it: 1E5 may be a code.
    let exponent = ["E+", "E-", "e+", "e-"].iter().find_map(|mark| digits.split_once(mark));
    let exponent = exponent.filter(|(_, power)| power.parse::<u8>().is_ok());
    let digits = exponent.map_or(digits, |(digits, _)| digits);
    let is_number = |text: &str| {
        let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
        let all = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        all(whole) && all(fraction) && (whole == "0" || !whole.starts_with('0'))
    };
    if is_number(digits) {
        return serde_json::from_str(&number).map_err(|error| error.to_string());
    }
    // Where semicolons separate cells, commas stand before fractions.
    if separator != ',' && digits.matches(',').count() == 1 && is_number(&digits.replace(',', ".")) {
        return serde_json::from_str(&number.replace(',', ".")).map_err(|error| error.to_string());
    }
    let is_odd = digits.contains(',') && digits.chars().all(|c| c.is_ascii_digit() || ",.' ".contains(c));
    match is_odd {
        true => Err(format!(
            "{cell:?} can be read as more than one number; write it as 1234.5"
        )),
        false => Ok(Value::from(unguarded(cell))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_text(text: &str) -> Result<Value, String> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), text).expect("written");
        read(file.path()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_table_reads_the_same_however_it_was_saved() {
        let expected = json!([{ "tags.kind": "pump", "max": 80, "low": 0.5 }, { "tags.kind": "fan", "max": 60.5 }]);
        for text in [
            "tags.kind,max,low\npump,80,0.5\nfan,60.5,\n",
            "\u{feff}tags.kind;max;low\r\npump;80;0,5\r\nfan;60,5;\r\n;;\r\n",
            "tags.kind\tmax\tlow\npump\t80\t0.5\nfan\t60.5\t\n",
            r#"[{"tags.kind":"pump","max":80,"low":0.5},{"tags.kind":"fan","max":60.5}]"#,
        ] {
            assert_eq!(read_text(text), Ok(expected.clone()), "{text}");
        }
    }

    #[test]
    fn numbers_are_numbers_as_spreadsheets_write_them() {
        for (cell, expected) in [
            ("8.0E+01", 80.0),
            ("8,5E-01", 0.85),
            ("\u{2212}3", -3.0),
            ("1\u{a0}234,5", 1234.5),
        ] {
            assert_eq!(
                value(cell, ';').map(|value| value.as_f64()),
                Ok(Some(expected)),
                "{cell}"
            );
        }
        assert_eq!(value("1E5", ';'), Ok(json!("1E5")));
    }

    #[test]
    fn text_among_numbers_is_named() {
        let rows = read_text("id,max,note\n7,80,a\npump,#DIV/0!,b\n").expect("a table");
        let doubts = mixed(&rows);
        assert!(
            doubts.len() == 1 && doubts[0].starts_with("row 2: max is the text"),
            "{doubts:?}"
        );
    }

    #[test]
    fn what_could_be_two_numbers_is_refused_and_codes_stay_text() {
        assert!(read_text("id;max\na;1.234,5\n").unwrap_err().contains("line 2: max"));
        assert_eq!(
            read_text("id,code\na,007\nb,10.1.2.3\n"),
            Ok(json!([{"id":"a","code":"007"},{"id":"b","code":"10.1.2.3"}]))
        );
    }
}
