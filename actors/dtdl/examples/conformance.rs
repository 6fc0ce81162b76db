//! Compares the validator with the DTDL specification's test cases: `conformance FOLDER`.
//!
//! The folder is `test-cases/specification` of the Digital Twin Consortium's DTDLParser. The exit status is 1 if a case
//! disagrees unexpectedly when its options are applied, or if the folder has no cases.

use std::error::Error;
use std::fs;
use std::process::ExitCode;

use dtdl::ModelLibrary;
use serde_json::Value;

/// These cases refer to an interface that is nested in another document, which is deliberately unsupported.
const UNSUPPORTED: [(&str, usize); 2] = [
    ("Requirement-DependencyReferenceableV2.json", 1),
    ("Requirement-DependencyReferenceableV3.json", 1),
];

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let folder = std::env::args().nth(1).ok_or("usage: conformance FOLDER")?;
    let mut files = fs::read_dir(folder)?.collect::<Result<Vec<_>, _>>()?;
    files.sort_by_key(fs::DirEntry::file_name);
    let mut status = ExitCode::SUCCESS;
    for version in [2, 3] {
        let (mut total, mut agreed, mut agreed_by_default) = (0, 0, 0);
        for file in &files {
            let name = file.file_name().to_string_lossy().into_owned();
            if !name.ends_with(&format!("V{version}.json")) {
                continue;
            }
            let text = fs::read_to_string(file.path())?;
            let cases: Vec<Value> = serde_json::from_str(text.trim_start_matches('\u{feff}'))?;
            for (index, case) in cases.iter().enumerate() {
                let strict = !items(&case["options"])
                    .iter()
                    .any(|option| option == "AllowUndefinedExtensions");
                total += 1;
                agreed_by_default += usize::from(disagreement(case, false).is_none());
                match disagreement(case, strict) {
                    Some(_) if UNSUPPORTED.contains(&(&name, index)) => println!("{name} case {index}: unsupported"),
                    Some(reason) => {
                        println!("{name} case {index}: {reason}");
                        status = ExitCode::FAILURE;
                    }
                    None => agreed += 1,
                }
            }
        }
        println!("DTDL v{version}: {agreed} of {total} cases agree ({agreed_by_default} without strict validation)");
        if total == 0 {
            status = ExitCode::FAILURE;
        }
    }
    Ok(status)
}

fn disagreement(case: &Value, strict: bool) -> Option<String> {
    let documents: Vec<Value> = items(&case["input"]).iter().flat_map(items).cloned().collect();
    let result = ModelLibrary::default().check(&documents, strict);
    match (case["valid"] == true, result.errors.first()) {
        (true, Some(error)) => Some(format!("rejected a valid model: {error}")),
        (false, None) => Some("accepted an invalid model".to_owned()),
        _ => None,
    }
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}
