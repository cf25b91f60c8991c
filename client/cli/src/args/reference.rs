//! Generates `docs/reference/commands.md` from the clap definitions and checks that the page is current.

use std::path::Path;
use std::{env, fs};

use clap::{Arg, Command, CommandFactory as _};

use super::Cli;
use super::groups::GROUPS;
use crate::terminal::exit::EXIT_CODES;

const INTRODUCTION: &str = "\
# Command reference

This page describes every command of the `hansa` program. Add `--help` to a command to read the same text in a terminal.

The page is generated from the command definitions. After changing a definition, update the page with
`HANSA_REWRITE=1 cargo xtest -p hansa --bin hansa args::reference`.

";

const COMMON_INTRODUCTION: &str = "\
## Common options

Many commands accept these options. The section of each command lists the common options that it accepts.

";

/// Renders the whole page. Call `Command::build` on `root` first, so that clap has copied the global options to the subcommands.
fn page(root: &Command) -> String {
    // Take the list of common options from `hansa status`, which accepts all of them and has no options of its own.
    let status = root.find_subcommand("status").unwrap();
    let common: Vec<&Arg> = arguments(status).collect();
    let mut text = INTRODUCTION.to_owned();
    let mut sections = String::new();
    text += "## Commands by task\n\n";
    for (heading, names) in GROUPS {
        let commands = names.iter().map(|name| root.find_subcommand(name).unwrap());
        let commands: Vec<&Command> = commands.collect();
        text += &format!("### {heading}\n\n{}", index(&commands));
        for command in commands {
            sections += &section(command, root, &common);
        }
    }
    text += COMMON_INTRODUCTION;
    text += &table("Option", &common);
    let codes = EXIT_CODES.strip_prefix("Exit codes:\n").unwrap();
    text += &format!("## Exit codes\n\n{}", notes(codes));
    text += "Commands that use these codes differently say so in their section.\n\n";
    text += &sections;
    text.trim_end().to_owned() + "\n"
}

/// The command as it is typed, such as `hansa kv get`.
fn path(command: &Command) -> &str {
    command.get_bin_name().unwrap()
}

fn link(command: &Command) -> String {
    let path = path(command);
    format!("[`{path}`](#{})", path.replace(' ', "-"))
}

fn summary(command: &Command) -> String {
    escape(&command.get_about().unwrap().to_string())
}

/// The visible arguments of a command, without `--help`.
fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let all = command.get_arguments();
    all.filter(|arg| !arg.is_hide_set() && arg.get_long() != Some("help"))
}

/// A table that links to the sections of these commands.
fn index(commands: &[&Command]) -> String {
    let mut text = "| Command | Description |\n| --- | --- |\n".to_owned();
    for command in commands {
        text += &row(&link(command), &summary(command));
    }
    text + "\n"
}

/// The section of a command, followed by the sections of its subcommands.
fn section(command: &Command, parent: &Command, common: &[&Arg]) -> String {
    let level = "#".repeat(path(command).split(' ').count());
    let usage = command.clone().render_usage();
    let mut text = format!("{level} {}\n\n{}.\n\n", path(command), summary(command));
    text += &format!("```text\n{usage}\n```\n\n");
    let children = command.get_subcommands();
    let children = children.filter(|it| !it.is_hide_set() && it.get_name() != "help");
    let children: Vec<&Command> = children.collect();
    if !children.is_empty() {
        text += &index(&children);
    }
    text += &options(command, parent, common);
    text += &notes(&command.get_after_help().unwrap_or_default().to_string());
    for child in children {
        text += &section(child, command, common);
    }
    text
}

/// The command's own arguments and options, and links to the shared options that it accepts.
fn options(command: &Command, parent: &Command, common: &[&Arg]) -> String {
    let (mut positional, mut own, mut shared) = (Vec::new(), Vec::new(), Vec::new());
    let mut inherits = false;
    for arg in arguments(command) {
        let is_same = |other: &Arg| arg.is_global_set() && other.get_id() == arg.get_id();
        if arg.is_positional() {
            positional.push(arg);
        } else if common.iter().copied().any(is_same) {
            shared.push(format!("`--{}`", arg.get_long().unwrap()));
        } else if parent.get_arguments().any(is_same) {
            inherits = true;
        } else {
            own.push(arg);
        }
    }
    let mut text = table("Argument", &positional) + &table("Option", &own);
    if inherits {
        text += &format!("The options of {} also apply.\n\n", link(parent));
    }
    if !shared.is_empty() {
        let names = shared.join(", ");
        text += &format!("[Common options](#common-options): {names}.\n\n");
    }
    text
}

/// A table of arguments, or nothing if there are none.
fn table(heading: &str, args: &[&Arg]) -> String {
    if args.is_empty() {
        return String::new();
    }
    let mut text = format!("| {heading} | Description |\n| --- | --- |\n");
    for arg in args {
        let name = match arg.get_short() {
            Some(short) => format!("`-{short}`, `{arg}`"),
            None => format!("`{arg}`"),
        };
        text += &row(&name, &description(arg));
    }
    text + "\n"
}

fn row(name: &str, description: &str) -> String {
    let [name, description] = [name, description].map(|cell| cell.replace('|', "\\|"));
    format!("| {name} | {description} |\n")
}

/// The help of an argument, with its environment variable, default and possible values.
fn description(arg: &Arg) -> String {
    let mut text = escape(&arg.get_help().unwrap_or_default().to_string());
    if let Some(variable) = arg.get_env() {
        text += &format!(" [env: {}]", variable.to_string_lossy());
    }
    // A flag has the default `false`, which is not worth listing.
    if arg.get_action().takes_values() {
        for default in arg.get_default_values() {
            text += &format!(" [default: {}]", default.to_string_lossy());
        }
    }
    for value in arg.get_possible_values() {
        text += &format!("<br>`{}`", value.get_name());
        if let Some(help) = value.get_help() {
            text += &format!(": {}", escape(&help.to_string()));
        }
    }
    text
}

/// Converts the text that ends a command's help to Markdown. Indented lines become code blocks.
fn notes(help: &str) -> String {
    let mut text = String::new();
    let lines: Vec<&str> = help.lines().collect();
    let kind = |line: &str| (line.is_empty(), line.starts_with("  "));
    for block in lines.chunk_by(|a, b| kind(a) == kind(b)) {
        if block[0].starts_with("  ") {
            let code: Vec<&str> = block.iter().map(|line| &line[2..]).collect();
            let is_shell = code.iter().any(|line| line.starts_with("hansa "));
            let language = if is_shell { "sh" } else { "text" };
            text += &format!("```{language}\n{}\n```\n\n", code.join("\n"));
        } else if !block[0].is_empty() {
            text += &format!("{}\n\n", escape(&block.join("\n")));
        }
    }
    text
}

/// Escapes the characters that Markdown would interpret, except inside code spans.
fn escape(text: &str) -> String {
    let (mut escaped, mut in_code) = (String::new(), false);
    for character in text.chars() {
        in_code ^= character == '`';
        if !in_code && "\\<*~".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

/// Set `HANSA_REWRITE=1` to regenerate the page.
#[test]
fn command_reference_matches_the_definitions() {
    let mut root = Cli::command();
    root.build();
    let text = page(&root);
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/commands.md");
    if env::var_os("HANSA_REWRITE").is_some() {
        fs::write(&file, &text).unwrap();
    }
    let known = fs::read_to_string(&file).unwrap_or_default();
    let differs = text.lines().zip(known.lines()).find(|(a, b)| a != b);
    assert!(
        text == known,
        "docs/reference/commands.md is out of date; set HANSA_REWRITE=1 to regenerate it. First difference: {differs:?}"
    );
}

#[test]
fn command_reference_turns_indented_help_lines_into_code_blocks() {
    let help = "Takes <N> or `<M>`.\n\nExample:\n  hansa status";
    let markdown = "Takes \\<N> or `<M>`.\n\nExample:\n\n```sh\nhansa status\n```\n\n";
    assert_eq!(notes(help), markdown);
    assert_eq!(row("`a|b`", "c"), "| `a\\|b` | c |\n");
}
