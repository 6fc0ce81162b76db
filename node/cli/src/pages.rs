//! `holdfast completions` and `holdfast man`. Both are generated from the parser's command definitions, so they always
//! match it.

use std::fs;
use std::path::{Path, PathBuf};

use clap::{Args, Command};
use clap_complete::Shell;

use super::failure::{CliError, Exit};
use super::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Example:\n  holdfast completions bash > ~/.local/share/bash-completion/completions/holdfast",
    after_long_help = "Examples:\n  holdfast completions bash > \
         ~/.local/share/bash-completion/completions/holdfast\n  holdfast completions zsh > ~/.zfunc/_holdfast        \
         (with `fpath+=~/.zfunc` before compinit)\n  holdfast completions fish > \
         ~/.config/fish/completions/holdfast.fish\n\n\
         Exit codes: 0 written to standard output; 64 unsupported shell."
)]
pub struct CompletionsArgs {
    /// Shell to generate completions for
    #[arg(value_enum)]
    shell: Shell,
}

#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Example:\n  holdfast man --dir /usr/local/share/man/man1",
    after_long_help = "Examples:\n  holdfast man --dir ./man && man -l ./man/holdfast-cluster-up.1\n  holdfast man \
         --dir /usr/local/share/man/man1     install for all users\n\n\
         Exit codes: 0 written; 74 the directory cannot be written."
)]
pub struct ManArgs {
    /// Output directory, one page per command: holdfast.1, holdfast-cluster-up.1, …; created if missing, but its parent
    /// must exist
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
}

pub fn completions(args: &CompletionsArgs, mut command: Command) {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "holdfast", &mut script);
    output::text(&String::from_utf8_lossy(&script));
}

pub fn man(args: &ManArgs, command: Command, output: OutputMode) -> Result<(), CliError> {
    node_local::directory::create_private_dir(&args.dir)?;
    let mut command = command.disable_help_subcommand(true);
    command.build();
    let mut pages = Vec::new();
    write_pages(&args.dir, command, "holdfast", &mut pages)?;
    match output {
        OutputMode::Table => output::line(&format!("{} pages written to {}", pages.len(), args.dir.display())),
        OutputMode::Json => output::json(&serde_json::json!({ "dir": args.dir, "pages": pages })),
    }
    Ok(())
}

/// Writes a page for the command and each subcommand, named `holdfast-a-b.1`.
fn write_pages(dir: &Path, command: Command, name: &str, pages: &mut Vec<String>) -> Result<(), CliError> {
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        let name = format!("{name}-{}", subcommand.get_name());
        write_pages(dir, subcommand.clone(), &name, pages)?;
    }
    let version = env!("CARGO_PKG_VERSION");
    let command = command.display_name(name.to_owned()).version(version);
    let page = clap_mangen::Man::new(command)
        .title(name)
        .source(format!("holdfast {version}"))
        .manual("Holdfast");
    let mut text = Vec::new();
    let rendered = page.render(&mut text);
    rendered
        .map_err(|e| CliError::new(Exit::Internal, format!("failed to render the man page for {name}")).because(e))?;
    // clap names the section after the options "EXTRA"; the conventional name is "NOTES".
    let text = String::from_utf8_lossy(&text).replace(".SH EXTRA", ".SH NOTES");
    let file = format!("{name}.1");
    let path = dir.join(&file);
    fs::write(&path, text).map_err(|e| CliError::disk(format!("cannot write {}", path.display()), &e))?;
    pages.push(file);
    Ok(())
}
