//! Makes every resource accept the same verbs. Aliases of a single command or option are declared beside it.

use clap::Command;

/// A verb and its hidden aliases. `put` is no alias of `create`, because it replaces an existing resource.
const VERBS: &[(&str, &[&str])] = &[
    ("show", &["get"]),
    ("delete", &["remove"]),
    ("revoke", &["delete", "remove"]),
];

/// Adds the aliases of [`VERBS`] to all subcommands, except those that already name another subcommand.
pub fn add_verb_aliases(mut command: Command) -> Command {
    for (verb, aliases) in VERBS {
        for alias in aliases.iter().copied() {
            if command.find_subcommand(alias).is_none() {
                command = command.mut_subcommands(|it| if it.get_name() == *verb { it.alias(alias) } else { it });
            }
        }
    }
    command.mut_subcommands(add_verb_aliases)
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;
    use crate::Cli;

    /// Command lines in which `alias/name` is tested with each of the two words.
    const LINES: &[&str] = &[
        "artifact add/create image.bin",
        "artifact remove/delete image.bin",
        "audit list --who/--actor config --what/--operation PATCH",
        "backup create --depot/--to dir",
        "backup drill --depot/--from dir --newest/--latest",
        "backup list --depot/--from dir",
        "backup restore --depot/--from dir",
        "backup verify --depot/--from dir",
        "bench --section questions/queries --section quiet/idle",
        "bench --time/--duration 9s --question-devices/--query-devices 2000",
        "chaos run rolling-upgrade --former/--old-binary old",
        "cluster token delete/revoke 0a",
        "cluster token remove/revoke 0a",
        "cluster up --own-addresses/--separate-addresses",
        "cluster upgrade --program/--binary new",
        "configuration remove/delete north",
        "device get/show d",
        "device keys d --authority/--ca-signed",
        "device keys d --make/--generate",
        "device messages d dead/dead-letters",
        "device messages d get/show m",
        "device remove/delete d",
        "device series d --time device --late/--max-lateness 1h",
        "edge remove/delete plant-7",
        "enrollment create g --authority/--ca-cert ca.pem",
        "enrollment get/show g",
        "feed tail --from earliest/oldest",
        "feed tail --from latest/end",
        "job cancel/stop 1",
        "job create/run job.toml",
        "job devices 1 --why/--reason offline",
        "log lines/tail",
        "rule create/put hot.toml",
        "rule get/show hot",
        "sim check s.toml --roots/--ca-file ca.pem --closed/--closed-loop --compression/--time-compression 2",
        "sim run s.toml --roots/--ca-file ca.pem --closed/--closed-loop --compression/--time-compression 2",
        "tenant set/update acme --disable",
        "token create --name n --role auditor/viewer",
        "token delete/revoke 0a",
    ];

    fn parse<'a>(words: impl Iterator<Item = &'a str>) -> String {
        let words: Vec<&str> = std::iter::once("holdfast").chain(words).collect();
        let matches = crate::command().try_get_matches_from(&words);
        let cli = matches.and_then(|matches| Cli::from_arg_matches(&matches));
        format!("{:?}", cli.unwrap_or_else(|error| panic!("{words:?}: {error}")))
    }

    #[test]
    fn an_alias_parses_like_the_standard_name() {
        for line in LINES {
            let pairs = || line.split(' ').map(|word| word.split_once('/').unwrap_or((word, word)));
            let (with_aliases, standard) = (pairs().map(|pair| pair.0), pairs().map(|pair| pair.1));
            assert_eq!(parse(with_aliases), parse(standard), "{line}");
        }
    }

    #[test]
    fn every_resource_accepts_the_same_verbs() {
        fn visit(command: &Command) {
            for (verb, alias) in [("show", "get"), ("get", "show"), ("delete", "remove")] {
                if let Some(found) = command.find_subcommand(verb) {
                    let aliased = command.find_subcommand(alias).map(Command::get_name);
                    assert_eq!(aliased, Some(found.get_name()), "{} {alias}", command.get_name());
                }
            }
            command.get_subcommands().for_each(visit);
        }
        visit(&crate::command());
        crate::command().debug_assert();
    }

    #[test]
    fn status_takes_the_arguments_of_cluster_status() {
        let short = parse("status --dir elsewhere".split(' '));
        let long = parse("cluster status --dir elsewhere".split(' '));
        let arguments = |parsed: &str| {
            Some(
                parsed
                    .split_once("StatusArgs")?
                    .1
                    .trim_end_matches([')', '}', ' '])
                    .to_owned(),
            )
        };
        assert!(short.contains("elsewhere"), "{short}");
        assert_eq!(arguments(&short), arguments(&long));
    }
}
