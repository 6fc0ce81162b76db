//! Compares the unity build with the build script of the locked `librocksdb-sys`.

use std::path::Path;

use crate::plan;

const PACKAGE: &str = env!("ROCKSDB_PACKAGE");
/// The conditions in that script that hold for this build.
const TRUE_CONDITIONS: &[&str] = &[
    r#"if cfg!(feature = "lz4") {"#,
    r#"if !target.contains("msvc") {"#,
    r#"} else if target.contains("linux") {"#,
];

fn read(name: &str) -> String {
    std::fs::read_to_string(Path::new(PACKAGE).join(name)).unwrap()
}

/// Returns the first argument of each call to `method` that the script makes for this build.
fn upstream_arguments(method: &str) -> Vec<String> {
    let script = read("build.rs");
    let function = script.lines().skip_while(|line| *line != "fn build_rocksdb() {");
    let call = format!("config.{method}(\"");
    let mut applies = true;
    let mut arguments = Vec::new();
    for line in function.take_while(|line| *line != "}") {
        if let Some(outermost) = line.strip_prefix("    ").filter(|rest| !rest.starts_with(' ')) {
            applies = !outermost.ends_with('{') || TRUE_CONDITIONS.contains(&outermost);
        }
        if let Some(rest) = line.trim().strip_prefix(&call).filter(|_| applies) {
            arguments.push(rest.split('"').next().unwrap().to_owned());
        }
    }
    arguments
}

#[test]
fn settings_match_those_of_librocksdb_sys() {
    assert_eq!(upstream_arguments("define"), plan::DEFINES);
    assert_eq!(upstream_arguments("include"), plan::INCLUDES);
    assert!(read("build.rs").contains(&format!("map_or(\"-std={}\"", plan::CXX_STANDARD)));
}

#[test]
fn every_used_source_file_is_in_one_unit() {
    let units = plan::translation_units(Path::new(PACKAGE)).unwrap();
    assert!(units.iter().all(|unit| !unit.is_empty()));
    let text = units.concat();
    let included: Vec<_> = text.lines().map(|line| line.split('"').nth(1).unwrap()).collect();
    let listed = read("rocksdb_lib_sources.txt");
    let used = listed.split_whitespace().filter(|name| !plan::is_omitted(name));
    assert_eq!(included, used.collect::<Vec<_>>());
    for prefix in plan::OMITTED {
        assert!(listed.contains(prefix), "{prefix} matches no source");
    }
}

#[test]
fn concurrency_follows_the_memory_of_the_machine_or_container() {
    for (meminfo, cgroup_limit, expected) in [
        ("MemTotal:   7800000 kB\nMemFree: 1 kB\n", "", 1),
        ("MemTotal:  64000000 kB\n", "max\n", plan::UNITS),
        ("MemTotal:  64000000 kB\n", "12000000000\n", 2),
        ("MemTotal:   2000000 kB\n", "8000000000\n", 1),
        ("", "", 1),
    ] {
        assert_eq!(plan::concurrency(meminfo, cgroup_limit), expected, "{meminfo}");
    }
}
