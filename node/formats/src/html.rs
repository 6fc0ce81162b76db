//! The parts that all HTML reports share. XML reports use the same escaping.

use std::fmt::Write;

/// The stylesheet shared by all reports.
pub const STYLE: &str = include_str!("style.css");

/// Appends a section with a table, unless it has no rows. The cells of `rows` are HTML, so escape text in them.
pub fn table(title: &str, header: &[&str], rows: Vec<Vec<String>>, out: &mut String) {
    if rows.is_empty() {
        return;
    }
    let _ = write!(out, "<section><h2>{}</h2><div class=\"scroll\"><table>", escape(title));
    if header.iter().any(|cell| !cell.is_empty()) {
        let cells: String = header.iter().map(|cell| format!("<th>{}</th>", escape(cell))).collect();
        let _ = write!(out, "<thead><tr>{cells}</tr></thead>");
    }
    out.push_str("<tbody>");
    for row in rows {
        out.push_str("<tr>");
        for cell in row {
            let _ = write!(out, "<td>{cell}</td>");
        }
        out.push_str("</tr>");
    }
    out.push_str("</tbody></table></div></section>\n");
}

/// Escapes text and attribute values. Control characters that XML cannot represent become spaces.
pub fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '&' => out.push_str("&amp;"),
            '"' => out.push_str("&quot;"),
            '\'' => out.push_str("&#39;"),
            '\n' | '\t' => out.push(character),
            '\u{fffe}' | '\u{ffff}' => out.push(' '),
            control if control.is_control() => out.push(' '),
            other => out.push(other),
        }
    }
    out
}

/// Writes a report's headline figures, each as name, value and note. Lost or duplicated messages are highlighted.
pub fn write_tiles(tiles: impl IntoIterator<Item = (&'static str, String, String)>, out: &mut String) {
    out.push_str("<section class=\"tiles\">");
    for (name, value, note) in tiles {
        let bad = matches!(name, "lost" | "stored twice") && value != "0" && value != "not audited";
        let class = if bad { " bad" } else { "" };
        let _ = write!(
            out,
            "<div class=\"tile{class}\"><span>{name}</span><b>{}</b><small>{}</small></div>",
            escape(&value),
            escape(&note)
        );
    }
    out.push_str("</section>\n");
}
