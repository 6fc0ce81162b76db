//! The dependencies between crates and modules, as `docs/internals/architecture.md` describes them.

use std::collections::{BTreeMap, BTreeSet};

use super::{code, files, is_for_tests, root, sources, uses_path};

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap()
}

/// The layer and folder of each crate in the table of the architecture page.
fn documented_crates() -> Vec<(String, String)> {
    let page = read("docs/internals/architecture.md");
    let (_, table) = page.split_once("| Layer | Crate |").unwrap();
    let mut layer = "";
    let mut crates = Vec::new();
    for row in table.lines().skip(2).take_while(|row| row.starts_with('|')) {
        let cells: Vec<_> = row.split('|').collect();
        layer = cells[1].split("**").nth(1).unwrap_or(layer);
        crates.extend(
            cells[2]
                .split('`')
                .skip(1)
                .step_by(2)
                .map(|folder| (layer.to_owned(), folder.to_owned())),
        );
    }
    crates
}

/// A crate's `[dependencies]`: the folders of workspace crates, and the names of libraries with the prefix `lib:`.
fn dependencies(folder: &str) -> Vec<String> {
    let workspace = read("Cargo.toml");
    let manifest = read(&format!("{folder}/Cargo.toml"));
    let section = manifest.split("\n[dependencies]").nth(1).unwrap_or_default();
    let lines = section.lines().take_while(|line| !line.starts_with('['));
    let locate = |line: &str| {
        assert!(!line.contains("path ="), "{folder} must use workspace dependencies");
        let name = line.split(['.', ' ']).next().unwrap();
        match workspace.split_once(&format!("\n{name} = {{ path = \"")) {
            Some((_, rest)) => rest.split('"').next().unwrap().to_owned(),
            None => format!("lib:{name}"),
        }
    };
    lines.map(locate).collect()
}

#[test]
fn every_crate_is_documented() {
    let crates = documented_crates();
    for manifest in files(&root(), &["Cargo.toml"]) {
        let folder = manifest.parent().unwrap().strip_prefix(root()).unwrap();
        let is_listed = crates.iter().any(|(_, listed)| folder.as_os_str() == listed.as_str());
        let is_workspace = folder.as_os_str().is_empty() || folder.starts_with("node/worker");
        assert!(
            is_listed || is_workspace,
            "add {folder:?} to docs/internals/architecture.md"
        );
    }
}

#[test]
fn crate_dependencies_follow_the_layering() {
    let crates = documented_crates();
    for (index, (layer, folder)) in crates.iter().enumerate() {
        for used in dependencies(folder) {
            let is_library_or_lower = used.starts_with("lib:") || crates[..index].iter().any(|(_, it)| *it == used);
            let is_allowed = match (folder.as_str(), used.as_str()) {
                (_, "lib:openraft") => folder == "cluster",
                (_, "lib:rocksdb") => folder == "cluster/storage" || folder.starts_with("cluster/rocksdb-"),
                (_, "simulator" | "chaos") => ["Test tools", "Commands", "Tests"].contains(&layer.as_str()),
                ("node/mqtt" | "node/amqp" | "node/kafka", "node/config") => false,
                ("actors", _) => used.starts_with("lib:") || used.starts_with("actors/"),
                // Storage and transport are listed before `actors`, which leaves only these crates to exclude.
                (_, "actors/dtdl") => !folder.starts_with("cluster/"),
                _ => layer != "Core" || !used.starts_with("node/"),
            };
            assert!(is_library_or_lower && is_allowed, "{folder} must not depend on {used}");
        }
    }
}

#[test]
fn raft_imports_no_feature() {
    let allowed = ["aligned_tick", "background", "raft", "storage", "transport"];
    let (raft, others): (Vec<_>, Vec<_>) = sources(&root().join("cluster/src"))
        .into_iter()
        .filter(|(path, _)| !is_for_tests(path.strip_prefix(root()).unwrap()))
        .partition(|(path, _)| path.starts_with(root().join("cluster/src/raft")));
    // Other modules add methods to Raft's types, and calling one needs no import.
    let mut added_methods = Vec::new();
    for (_, text) in &others {
        for name in ["GroupShared", "GroupMachine", "RaftGroup"] {
            for block in text.split(&format!("\nimpl {name} {{")).skip(1) {
                let methods = block.split("\n}").next().unwrap().split(" fn ").skip(1);
                added_methods.extend(methods.map(|rest| format!(".{}(", rest.split(['(', '<']).next().unwrap())));
            }
        }
    }
    assert!(raft.len() > 20 && !added_methods.is_empty(), "was the source moved?");
    for (path, text) in raft {
        let code = code(text.split("\nmod tests {").next().unwrap());
        for module in referenced_modules(&code) {
            assert!(allowed.contains(&module.as_str()), "{path:?} imports {module}");
        }
        let types = ["id", "level", "planted", "time", "wire"];
        let rest = types
            .iter()
            .fold(code, |code, module| code.replace(&format!("actors::{module}::"), ""));
        assert!(
            !uses_path(&rest, "actors") && !uses_path(&rest, "dtdl"),
            "{path:?} imports device logic"
        );
        assert_eq!(added_methods.iter().find(|call| rest.contains(*call)), None, "{path:?}");
    }
}

/// Returns the first segment of each `crate::…` path, including each entry of `crate::{…}`.
fn referenced_modules(code: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (at, _) in code.match_indices("crate::") {
        let rest = &code[at + "crate::".len()..];
        let list = rest.strip_prefix('{').and_then(|list| list.split("};").next());
        let firsts = list.map_or(vec![rest], |list| list.split(',').collect());
        let word = |c: char| !c.is_alphanumeric() && c != '_';
        found.extend(
            firsts
                .iter()
                .filter_map(|first| first.trim().split(word).next().map(str::to_owned)),
        );
    }
    found
}

/// Maps each top-level module of a crate to the other top-level modules that it uses, ignoring test code.
fn module_graph(name: &str) -> BTreeMap<String, BTreeSet<String>> {
    let src = root().join(name).join("src");
    let mut modules = BTreeMap::<String, BTreeSet<String>>::new();
    for (path, text) in sources(&src) {
        let path = path.strip_prefix(&src).unwrap();
        if is_for_tests(path) {
            continue;
        }
        let code = code(&text);
        let code = code.split("\nmod tests {").next().unwrap();
        let module = path.iter().next().unwrap().to_str().unwrap();
        let module = modules.entry(module.trim_end_matches(".rs").to_owned()).or_default();
        module.extend(referenced_modules(code));
    }
    let module_names: BTreeSet<String> = modules.keys().cloned().collect();
    for (module, named) in &mut modules {
        named.retain(|other| other != module && module_names.contains(other));
    }
    modules
}

/// Depth-first search for a cycle from the end of `chain` back to its start. If one is found, `chain` contains it.
fn has_cycle(
    modules: &BTreeMap<String, BTreeSet<String>>,
    chain: &mut Vec<String>,
    visited: &mut BTreeSet<String>,
) -> bool {
    let current = chain.last().expect("the chain is never empty").clone();
    for next in &modules[&current] {
        chain.push(next.clone());
        if chain[0] == *next || visited.insert(next.clone()) && has_cycle(modules, chain, visited) {
            return true;
        }
        chain.pop();
    }
    false
}

/// Modules in a dependency cycle cannot be understood, compiled or replaced independently.
fn assert_no_module_cycles(name: &str) {
    let modules = module_graph(name);
    assert!(
        modules.len() > 5,
        "too few modules found in {name}; was the source moved?"
    );
    for module in modules.keys() {
        let mut chain = vec![module.clone()];
        let is_cyclic = has_cycle(&modules, &mut chain, &mut BTreeSet::new());
        assert!(!is_cyclic, "dependency cycle in {name}: {}", chain.join(" → "));
    }
}

#[test]
fn modules_have_no_cycles() {
    ["cluster", "node/base", "node/auth"]
        .into_iter()
        .for_each(assert_no_module_cycles);
}
