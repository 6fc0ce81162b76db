#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // reads files only
//! Repository checks: dependency layering between crates and modules, source conventions, and documentation
//! consistency.

mod layers;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const CRATES: [&str; 6] = ["actors", "cluster", "node", "simulator", "chaos", "tests"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

fn sources(dir: &Path) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    let Ok(entries) = fs::read_dir(dir) else { return found };
    for path in entries.map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            found.push((path, text));
        }
    }
    found.sort();
    found
}

/// Strips comments and keeps strings.
fn code(text: &str) -> String {
    let lines = text.lines().map(|line| line.split("//").next().unwrap_or_default());
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns whether a path starts with `name`: `name::…`, but not `other_name::` or `self::name::`.
fn uses_path(code: &str, name: &str) -> bool {
    let prefix = format!("{name}::");
    code.match_indices(&prefix).any(|(at, _)| {
        let before = code[..at].chars().next_back();
        !before.is_some_and(|c| c.is_alphanumeric() || c == '_' || c == ':')
    })
}

/// Returns whether the path belongs to test-only code.
fn is_for_tests(path: &Path) -> bool {
    let mut parts = path.iter().filter_map(|part| part.to_str());
    parts.any(|part| part == "testing" || part == "tests" || part == "tests.rs" || part.ends_with("_tests.rs"))
}

/// The reference checker of the fault tests must be independent of the product's checkers and protocol code.
#[test]
fn reference_checker_shares_only_ids_with_the_product() {
    let mut witness = sources(&root().join("tests/src/witness"));
    assert!(
        !witness.is_empty(),
        "no sources in tests/src/witness; was the module moved?"
    );
    let encoder = root().join("tests/src/clients/raw.rs");
    witness.push((encoder.clone(), fs::read_to_string(encoder).unwrap()));
    for (path, text) in witness {
        let allowed = ["::id::", "crate::witness", "crate::clients::raw"];
        let code = allowed.iter().fold(code(&text), |code, path| code.replace(path, " "));
        for library in ["simulator", "chaos", "rmqtt_codec", "actors", "actor_types", "crate"] {
            assert!(!uses_path(&code, library), "{} must not use {library}", path.display());
        }
    }
}

/// Returns whether `text` starts with an expression named like a shard count, such as `u64::from(self.shards)`.
fn starts_with_shard_count(text: &str) -> bool {
    let operand = text.split([' ', ',', ';']).next().unwrap_or_default().to_lowercase();
    let operand = operand.split(").").next().unwrap_or_default();
    ["shards", "shard_count", "shard_map"]
        .iter()
        .any(|name| operand.contains(name))
}

/// Returns whether a line computes a shard as a remainder or enumerates shards as a range. This is a heuristic based
/// on names.
fn bypasses_shard_map(line: &str) -> bool {
    let maps =
        line.split(" % ").skip(1).any(starts_with_shard_count) || line.contains(" % ") && line.contains("ShardId(");
    // Ranges that only allocate or index a table do not produce shard IDs.
    let is_table = line.contains(".map(|_|") || line.contains(".len()");
    let enumerates = !is_table && line.split("0..").skip(1).any(starts_with_shard_count);
    maps || enumerates
}

#[test]
fn shard_map_rule_recognizes_bypasses() {
    for (line, expected) in [
        ("let shard = hash % u64::from(shard_count.max(1));", true),
        ("ShardId((hash % count) as u16)", true),
        ("for shard in 0..self.config.shards {", true),
        ("(0..backend.shard_count()).map(ShardId)", true),
        ("usize::from(shard.0) % arbiters", false),
        ("(0..shards).map(|_| Limiter::default())", false),
        ("for shard in ShardMap::new(shards).shards() {", false),
    ] {
        assert_eq!(bypasses_shard_map(line), expected, "{line}");
    }
}

/// A second mapping could disagree with `ShardMap` and would be missed by a change to it (ADR 0084).
#[test]
fn only_shard_map_maps_keys_and_enumerates_shards() {
    let mut wrong = Vec::new();
    for (path, text) in CRATES.iter().flat_map(|name| sources(&root().join(name))) {
        let path = path.strip_prefix(root()).unwrap();
        if is_for_tests(path) || path == Path::new("actors/types/src/id/shard_map.rs") {
            continue;
        }
        let code = code(&text);
        let lines = code.split("\nmod tests {").next().unwrap().lines();
        for (index, line) in lines.enumerate().filter(|(_, line)| bypasses_shard_map(line)) {
            wrong.push(format!("{}:{}: {}", path.display(), index + 1, line.trim()));
        }
    }
    assert!(wrong.is_empty(), "use actors::id::ShardMap in:\n{}", wrong.join("\n"));
}

/// Returns whether a line reads a document by a literal key. Assignments, which build the CLI's own output, and
/// requests such as `client.get("/readyz")` are not lookups.
fn has_string_key_lookup(line: &str) -> bool {
    let indexes = line.match_indices("[\"").any(|(at, _)| {
        let is_index = line[..at].ends_with(|c: char| c.is_alphanumeric() || "_)]?".contains(c));
        is_index && !line[at..].contains("\"] = ")
    });
    let line = line.replace(".get(\"/", "");
    indexes
        || [".get(\"", ".get_mut(\"", ".pointer(", ".pointer_mut("]
            .iter()
            .any(|call| line.contains(call))
}

#[test]
fn lookup_rule_recognizes_string_keys() {
    for (line, expected) in [
        (r#"let count = response.raw["count"].as_u64();"#, true),
        (r#"if items[0]["state"] == "done" {"#, true),
        (r#"page.get("next")"#, true),
        ("item.pointer(path)", true),
        (r#"document["node"]["id"] = value(1);"#, false),
        (r#"output::table(&["id", "state"], vec![vec!["a"]]);"#, false),
        (r#"client.get("/readyz").await"#, false),
    ] {
        assert_eq!(has_string_key_lookup(line), expected, "{line}");
    }
}

/// A lookup by key compiles after the field is renamed, and then reads a missing field as empty or 0 (ADR 0085).
#[test]
fn cli_reads_responses_as_types() {
    // These files read documents that are not API responses.
    const ALLOWED: [&str; 11] = [
        "directory.rs",             // node.toml
        "install/node_files.rs",    // node.toml
        "invite_production.rs",     // node.toml
        "replace.rs",               // node.toml
        "node_settings.rs",         // node.toml
        "compliance/failover.rs",   // drill results of any version
        "compliance/operations.rs", // the SBOM
        "job/ids.rs",               // the user's file of device ids
        "job/run.rs",               // the user's job document
        "model/files.rs",           // the user's DTDL documents
        "slo/mod.rs",               // the user's SLO document
    ];
    let dirs = ["node/cli/src", "node/local/src"].map(|dir| root().join(dir));
    let (mut wrong, mut unused) = (Vec::new(), BTreeSet::from(ALLOWED));
    for (path, text) in dirs.iter().flat_map(|dir| sources(dir)) {
        let path = dirs.iter().find_map(|dir| path.strip_prefix(dir).ok()).unwrap();
        if is_for_tests(path) {
            continue;
        }
        let (name, code) = (path.to_str().unwrap(), code(&text));
        // Test modules and fixtures are at the end of a file; `mod tests;` may be at its start.
        let code = code.replace("#[cfg(test)]\nmod tests;", "\n");
        let lines = code.split("\n#[cfg(test)]\n").next().unwrap().lines();
        for (index, line) in lines.enumerate().filter(|(_, line)| has_string_key_lookup(line)) {
            unused.remove(name);
            if !ALLOWED.contains(&name) {
                wrong.push(format!("{name}:{}: {}", index + 1, line.trim()));
            }
        }
    }
    assert!(wrong.is_empty(), "use the types of node-api in:\n{}", wrong.join("\n"));
    assert!(unused.is_empty(), "remove {unused:?} from the allowed files");
}

#[test]
fn every_file_has_a_module_comment() {
    for name in CRATES {
        for (path, text) in sources(&root().join(name)) {
            let first = text.lines().find(|line| !line.starts_with("#!["));
            let has_module_comment = first.is_some_and(|line| line.starts_with("//! "));
            assert!(
                has_module_comment,
                "{} does not start with a //! module comment",
                path.display()
            );
        }
    }
}

/// The limit applies to test code too.
#[test]
fn no_file_exceeds_the_line_limit() {
    const LINES_MAX: usize = 800;
    let files = CRATES.iter().flat_map(|name| sources(&root().join(name)));
    let too_long: Vec<String> = files
        .map(|(path, text)| (path, text.lines().count()))
        .filter(|(_, lines)| *lines > LINES_MAX)
        .map(|(path, lines)| format!("{}: {lines} lines", path.display()))
        .collect();
    assert!(
        too_long.is_empty(),
        "split these files into modules of at most {LINES_MAX} lines:\n{}",
        too_long.join("\n")
    );
}

/// Lists the files below `dir` with one of these endings, excluding build output.
fn files(dir: &Path, endings: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir()
            && !name.starts_with('.')
            && !["target", "dist", "book", "shared", "node_modules"].contains(&name.as_str())
        {
            found.extend(files(&path, endings));
        } else if path.is_file() && endings.iter().any(|ending| name.ends_with(ending)) {
            found.push(path);
        }
    }
    found
}

/// The anchors of a page: its headings in lower case, without punctuation, hyphens for spaces.
fn anchors(page: &str) -> BTreeSet<String> {
    let explicit = page.split("<a id=\"").skip(1).filter_map(|rest| rest.split('"').next());
    let headings = page.split("\n```").step_by(2).flat_map(str::lines);
    headings
        .filter(|line| line.starts_with('#'))
        .map(|line| {
            let text = line.trim_start_matches('#').trim().to_lowercase();
            let allowed_chars = text.chars().filter(|c| c.is_alphanumeric() || "-_ ".contains(*c));
            allowed_chars.map(|c| if c == ' ' { '-' } else { c }).collect()
        })
        .chain(explicit.map(str::to_owned))
        .collect()
}

/// Returns the reason if the link is broken.
fn link_error(from: &Path, link: &str) -> Option<String> {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() {
        from.to_owned()
    } else {
        from.parent().unwrap().join(path)
    };
    if !target.exists() {
        return Some(format!("{}: link target {link} not found", from.display()));
    }
    let resolves = anchor.is_empty() || anchors(&fs::read_to_string(&target).unwrap()).contains(anchor);
    (!resolves).then(|| format!("{}: {link} has no such heading", from.display()))
}

/// Checks links between pages, and page references in source, alert and deployment files.
#[test]
fn documentation_links_resolve() {
    let mut wrong = Vec::new();
    for page in files(&root(), &[".md"]) {
        let text = fs::read_to_string(&page).unwrap();
        for prose in text.split("\n```").step_by(2) {
            let links = prose.split("](").skip(1).filter_map(|rest| rest.split(')').next());
            wrong.extend(
                links
                    .filter(|link| !link.contains(':'))
                    .filter_map(|link| link_error(&page, link)),
            );
        }
    }
    for file in files(&root(), &[".rs", ".toml", ".yml", ".yaml", ".json", ".service", ".sh"]) {
        let text = fs::read_to_string(&file).unwrap();
        for rest in text.split("docs/").skip(1) {
            let is_part = |c: char| c.is_ascii_alphanumeric() || "-_/.#".contains(c);
            let named = rest.split(|c| !is_part(c)).next().unwrap().trim_end_matches('.');
            if named.contains(".md") {
                wrong.extend(
                    link_error(&root().join("docs/x"), named).map(|reason| format!("{}: {reason}", file.display())),
                );
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Every built-in drill is documented.
#[test]
fn drills_are_documented() {
    let page = fs::read_to_string(root().join("docs/reference/drills.md")).unwrap();
    for drill in files(&root().join("chaos/drills"), &[".toml"]) {
        let name = drill.file_stem().unwrap().to_string_lossy().into_owned();
        assert!(
            page.contains(&format!("\n| `{name}` |")),
            "docs/reference/drills.md lacks {name}"
        );
    }
}

/// A test file that is not declared in its `all.rs` is never compiled, so its tests would be skipped silently.
#[test]
fn every_test_file_is_declared() {
    let files = CRATES.iter().flat_map(|name| sources(&root().join(name)));
    let test_roots: Vec<_> = files.filter(|(path, _)| path.ends_with("tests/all.rs")).collect();
    assert!(
        test_roots.len() > 2,
        "too few tests/all.rs files found; were they renamed?"
    );
    for (test_root, text) in test_roots {
        for entry in fs::read_dir(test_root.parent().unwrap()).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_stem().unwrap().to_str().unwrap();
            let is_named = path == test_root || text.contains(&format!("\nmod {name};\n"));
            assert!(is_named, "{} does not declare module {name}", test_root.display());
        }
    }
}

/// The test runner does not run doctests, so code blocks in comments must be marked `text`.
#[test]
fn comment_code_blocks_are_marked_as_text() {
    for name in CRATES {
        for (path, text) in sources(&root().join(name)) {
            let comments = text.lines().map(str::trim_start);
            let mut fences = comments.filter(|line| line.starts_with("//") && line.contains("```"));
            while let Some(opens) = fences.next() {
                assert!(opens.ends_with("```text"), "{}: {opens} is not tested", path.display());
                fences.next();
            }
        }
    }
}

#[test]
fn no_todo_or_debug_macros() {
    for name in CRATES {
        for (path, text) in sources(&root().join(name)) {
            let code = code(&text);
            for macro_name in ["todo", "unimplemented", "dbg"] {
                assert!(
                    !code.contains(&format!("{macro_name}!(")),
                    "{}: {macro_name}!",
                    path.display()
                );
            }
        }
    }
}

/// Every test referenced in `attacks.md` exists, and every test in `client_attacks/` is referenced there.
#[test]
fn attack_list_references_existing_tests() {
    let page = fs::read_to_string(root().join("docs/reference/attacks.md")).unwrap();
    let named: Vec<(&str, &str)> = page
        .split('`')
        .skip(1)
        .step_by(2)
        .filter_map(|code| code.split_once("::"))
        .filter(|(_, test)| {
            test.bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_')
        })
        .collect();
    let own = sources(&root().join("tests/tests/client_attacks"));
    let own: String = own.into_iter().map(|(_, text)| text).collect();
    for (file, test) in &named {
        let candidates = if file.ends_with(".rs") {
            vec![(*file).to_owned()]
        } else {
            vec![format!("tests/tests/{file}.rs"), format!("node/mqtt/tests/{file}.rs")]
        };
        let texts = candidates
            .iter()
            .filter_map(|location| fs::read_to_string(root().join(location)).ok());
        let definition = format!("fn {test}(");
        let found = match *file {
            "client_attacks" => own.contains(&definition),
            _ => texts.into_iter().any(|text| text.contains(&definition)),
        };
        assert!(found, "attacks.md references {file}::{test}, which does not exist");
    }
    for (at, _) in own.match_indices("#[test]\nfn ") {
        let test = own[at + "#[test]\nfn ".len()..].split('(').next().unwrap();
        assert!(
            named.contains(&("client_attacks", test)),
            "{test} is not referenced in attacks.md"
        );
    }
    assert!(named.len() > 80, "attacks.md references only {} tests", named.len());
}
