//! Finds the errors of a Jinja template that do not depend on the data, also in branches that are rarely taken.
//!
//! The engine resolves names only when it renders, which would be the first real alarm.

use minijinja::machinery::{get_compiled_template, Instruction};
use minijinja::{Environment, Error, ErrorKind};

/// Whether a template may capture its own output with `{% set x %}` or `{% filter %}`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Captures {
    Allowed,
    Forbidden,
}

/// `variables`: the names in the template's context.
pub fn check<'a>(
    environment: &'a Environment<'a>,
    source: &'a str,
    variables: &[&str],
    captures: Captures,
) -> Result<(), String> {
    let template = environment.template_from_str(source).map_err(|error| reason(&error))?;
    let instructions = &get_compiled_template(&template).instructions;
    let all = || (0..).map_while(|index: u32| Some((index, instructions.get(index)?)));
    let mut known = vec!["loop"];
    known.extend(environment.globals().map(|(name, _)| name));
    known.extend(all().filter_map(|(_, instruction)| match instruction {
        Instruction::StoreLocal(name) => Some(*name),
        _ => None,
    }));
    let mut state = environment.empty_state();
    let is_unknown = |error: Error| matches!(error.kind(), ErrorKind::UnknownFilter | ErrorKind::UnknownTest);
    for (index, instruction) in all() {
        let (error, hint) = match instruction {
            Instruction::Lookup(name) if !known.contains(name) && !variables.contains(name) => (
                format!("variable {name} is unknown"),
                format!("; the variables are {}", variables.join(", ")),
            ),
            Instruction::CallFunction(name, _) if !known.contains(name) => {
                (format!("function {name} is unknown"), String::new())
            }
            Instruction::ApplyFilter(name, ..) if state.apply_filter(name, &[]).is_err_and(is_unknown) => {
                (format!("filter {name} is unknown"), String::new())
            }
            Instruction::PerformTest(name, ..) if state.perform_test(name, &[]).is_err_and(is_unknown) => {
                (format!("test {name} is unknown"), String::new())
            }
            // Only `loop` has methods. The count of arguments includes the object.
            Instruction::CallMethod("cycle", Some(2..)) | Instruction::CallMethod("changed", _) => continue,
            Instruction::CallMethod(name, _) => (
                format!("the call of method {name} is not supported"),
                "; use a filter, as in `device | upper`".to_owned(),
            ),
            Instruction::BeginCapture(_) if captures == Captures::Forbidden => (
                "a block captures output".to_owned(),
                "; use {% set x = … %} or a filter on the value".to_owned(),
            ),
            _ => continue,
        };
        return Err(format!("{error}{}{hint}", in_line(instructions.get_line(index))));
    }
    Ok(())
}

/// The engine's error on one line.
pub fn reason(error: &Error) -> String {
    let detail = error.detail().map_or_else(|| error.kind().to_string(), str::to_owned);
    format!("{detail}{}", in_line(error.line()))
}

fn in_line(line: Option<usize>) -> String {
    line.map(|line| format!(" in line {line}")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(source: &str, captures: Captures) -> Result<(), String> {
        check(&Environment::new(), source, &["device", "alarms"], captures)
    }

    #[test]
    fn unknown_names_are_found_in_every_branch() {
        for (source, expected) in [
            (
                "{{ devcie }}",
                "devcie is unknown in line 1; the variables are device, alarms",
            ),
            (
                "{% if device %}\n{{ device | nosuch }}{% endif %}",
                "filter nosuch is unknown in line 2",
            ),
            ("{{ device is hot }}", "test hot is unknown"),
            ("{{ now() }}", "function now is unknown"),
            ("{{ device.upper() }}", "method upper"),
            ("{% for a in alarms %}{{ loop.cycle() }}{% endfor %}", "method cycle"),
            ("{% set x %}{{ device }}{% endset %}", "captures output"),
            ("{% filter upper %}{{ device }}{% endfilter %}", "captures output"),
        ] {
            let reason = checked(source, Captures::Forbidden).expect_err(source);
            assert!(reason.contains(expected), "{source}: {reason}");
        }
    }

    #[test]
    fn valid_templates_pass() {
        for source in [
            "{{ device | default('none') | upper }} {{ alarms[0].no.such | round(1) }}",
            "{% if device is defined %}{% set x = 1 %}{% endif %}{{ x }}",
            "{% for a in alarms if a is not none %}{{ loop.index }}{{ loop.cycle(1, 2) }}{{ a }}{% endfor %}",
            "{% with n = namespace(a=true) %}{% set n.a = range(3) | length %}{{ n.a }}{% endwith %}",
            "{% filter upper %}{{ device }}{% endfilter %}",
        ] {
            assert_eq!(checked(source, Captures::Allowed), Ok(()), "{source}");
        }
    }
}
