//! Reports an invalid command line, or prints the help or version text.
//!
//! An invalid command line exits with code 2. `hansa check` exits with code 3 instead, which monitoring systems read as
//! "unknown". The error is printed as JSON if the command line requests JSON. `words.rs` suggests a replacement for an
//! unknown command.

mod words;

use std::env;
use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, ValueEnum as _};

use crate::args::Cli;
use crate::commands::observe::check::{self, CheckFormat};
use crate::terminal::exit::Failure;
use crate::terminal::output::{Format, Output};

/// Prints the help or version text and exits with code 0, or prints the usage error and exits with code 2 (3 for `check`).
pub(crate) fn end(error: &clap::Error) -> ExitCode {
    if let Some(format) = checks(env::args_os().skip(1)).filter(|_| error.use_stderr()) {
        let code = check::unchecked(format, &Failure::local(plain(error)));
        return ExitCode::from(code as u8);
    }
    let failure = match error.kind() {
        ErrorKind::InvalidUtf8 => Failure::local(
            "an argument is not valid UTF-8: pass binary keys, values and elements with \
                 --hex or --base64, or read the value from a file with --file FILE or from \
                 standard input with `-`",
        ),
        kind => match (kind, error.get(ContextKind::InvalidSubcommand)) {
            (ErrorKind::InvalidSubcommand, Some(ContextValue::String(word)))
                if let Some(advice) = words::advice(&first_argument(), word) =>
            {
                Failure::local(advice)
            }
            _ if error.use_stderr() && json(env::args_os()).is_some() => {
                Failure::local(plain(error))
            }
            // clap prints the error in color, with the usage and similar commands.
            _ => error.exit(),
        },
    };
    Output::new(json(env::args_os())).failure(&failure);
    ExitCode::from(failure.code() as u8)
}

/// The first argument. It is usually the parent of an unknown subcommand, such as `kv` in `hansa kv set`.
fn first_argument() -> String {
    let first = env::args_os().nth(1).unwrap_or_default();
    first.to_string_lossy().into_owned()
}

/// clap's error message on one line, without the usage.
fn plain(error: &clap::Error) -> String {
    let text = error.to_string();
    let told = text.split("\n\nUsage:").next().unwrap_or_default();
    let words: Vec<&str> = told.split_whitespace().collect();
    let told = words.join(" ");
    told.strip_prefix("error: ").unwrap_or(&told).to_owned()
}

/// The values of an option in a command line, in the form `NAME VALUE` or `NAME=VALUE`.
fn given<'a>(arguments: &'a [String], name: &'a str) -> impl Iterator<Item = &'a str> {
    let beside = arguments.windows(2).filter(move |pair| pair[0] == name);
    let beside = beside.map(|pair| pair[1].as_str());
    let inside = arguments
        .iter()
        .filter_map(move |it| it.strip_prefix(name)?.strip_prefix('='));
    beside.chain(inside)
}

/// If an invalid command line is for `hansa check`, returns the output format that it requests.
fn checks(arguments: impl Iterator<Item = OsString>) -> Option<CheckFormat> {
    let arguments: Vec<String> = arguments
        .map(|argument| argument.to_string_lossy().into_owned())
        .collect();
    // Options may also precede the command.
    let hansa = Cli::command();
    let command = arguments
        .iter()
        .find(|it| hansa.find_subcommand(it).is_some())?;
    let known = |format| CheckFormat::from_str(format, true).ok();
    let format = given(&arguments, "--format").find_map(known);
    (command == "check").then(|| format.unwrap_or(CheckFormat::Nagios))
}

/// The JSON format that an invalid command line requests, if any.
fn json(arguments: impl Iterator<Item = OsString>) -> Option<Format> {
    let arguments: Vec<String> = arguments
        .map(|argument| argument.to_string_lossy().into_owned())
        .take_while(|argument| argument != "--")
        .collect();
    let attached = arguments.iter().filter_map(|it| it.strip_prefix("-o"));
    let requested = given(&arguments, "--output").chain(given(&arguments, "-o"));
    requested.chain(attached).find_map(|format| match format {
        "json" => Some(Format::Json),
        "jsonl" => Some(Format::Jsonl),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_check_command_is_reported_in_the_requested_format() {
        let found = |line: &str| checks(line.split(' ').map(OsString::from));
        assert_eq!(found("check --stael 1h"), Some(CheckFormat::Nagios));
        let prometheus = Some(CheckFormat::Prometheus);
        assert_eq!(found("check --stael --format prometheus"), prometheus);
        assert_eq!(found("check --format=prometheus x"), prometheus);
        assert_eq!(found("--endpoint x:1 check"), Some(CheckFormat::Nagios));
        assert_eq!(found("config check x"), None);
    }

    #[test]
    fn every_spelling_of_the_output_option_is_recognized() {
        let found = |line: &str| json(line.split(' ').map(OsString::from));
        for line in [
            "hansa kv -o json",
            "hansa -ojson",
            "hansa --output=json x",
            "-o=json",
        ] {
            assert_eq!(found(line), Some(Format::Json), "{line}");
        }
        assert_eq!(found("hansa kv get --output jsonl"), Some(Format::Jsonl));
        for line in ["hansa kv get json", "hansa -o table", "hansa -- -o json"] {
            assert_eq!(found(line), None, "{line}");
        }
    }
}
