//! The exit codes, and `Failure`, the error type that every command returns and that maps to an exit code.

use std::collections::BTreeMap;
use std::fmt;
use std::io;

use hansa_client::{Applied, Error, ErrorKind};

use super::numbers::NumberRanges;

/// The documented exit codes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Code {
    /// Done, found, holds.
    Ok = 0,
    /// Not found, the condition failed, or not a member.
    No = 1,
    /// The command line, a file, a setting or the output is wrong; nothing was applied.
    Usage = 2,
    /// Refused, or stopped by a signal; nothing was applied.
    Refused = 3,
    /// The outcome is unknown; it may have been applied.
    Unknown = 4,
    /// No endpoint could be reached; nothing was sent.
    Unreachable = 5,
    /// Applied, at least in part; something else failed: the output, the session's file, a line of
    /// an import.
    Applied = 6,
}

impl Code {
    /// Of `check`: as a monitoring plugin warns.
    pub(crate) const WARNING: Code = Code::No;
    /// Of `check`: as a monitoring plugin says that clients are refused.
    pub(crate) const CRITICAL: Code = Code::Usage;
    /// Of `check` and `topology drift`: as a monitoring plugin says that it could not find out.
    pub(crate) const UNCHECKED: Code = Code::Refused;
}

/// Printed by `--help`.
pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  not found, condition failed, or element not in the set
  2  invalid command line, file or setting, or unwritable output; nothing was applied
  3  request rejected or interrupted; nothing was applied
  4  outcome unknown; the write may or may not have been applied
  5  no endpoint was reachable; nothing was sent
  6  applied fully or partly, but a later step failed, such as printing or saving the session";

/// What `hansa admin` is doing.
pub(crate) const LINKS: &str = "the demo's links";

/// What `hansa backup create` is doing.
pub(crate) const BACKUP: &str = "the backup";

/// What `hansa backup restore` is doing.
pub(crate) const RESTORE: &str = "the restore";

/// What was being done when a default level could not be chosen.
pub(crate) const LEVELS: &str = "the default level";

/// What `hansa topology apply` is doing.
pub(crate) const TOPOLOGY: &str = "the topology";

/// What `hansa access` is doing.
pub(crate) const ACCESS: &str = "the access rules";

/// What `hansa erase` is doing.
pub(crate) const ERASURE: &str = "the erasure";

/// What `hansa conflicts restore` is doing.
pub(crate) const CONFLICT: &str = "the restore of the losing value";

/// Between a keyspace and its type, in what was being done when a command did not fit.
pub(crate) const OF_TYPE: &str = " of type ";

/// Why a command ends without its result.
#[derive(Debug)]
pub(crate) enum Failure {
    /// Something on this side: arguments, files, settings. Nothing was applied.
    Local(String),
    /// What the SDK said; the second field says what was being done, where that is not plain.
    Call(Error, String),
    /// A node refused to start or ended by itself.
    Node(String),
    /// Ctrl-C or SIGTERM ended it; the second field says what was being done, where that is not plain.
    Interrupted(Applied, &'static str),
    /// Whoever reads our output has gone. No failure of ours.
    Hangup,
    /// Something on this side, after what was asked for had been done.
    Afterwards(String),
    /// An import that stopped.
    Import(Box<Stopped>),
    /// As this says; a part of what was asked for had been done before.
    Partly(Box<Failure>),
    /// As the first says; besides, the session's file could not be stored.
    Unstored(Box<Failure>, String),
}

/// What became of the lines of an import that stopped.
#[derive(Debug)]
pub(crate) struct Stopped {
    /// The worst that happened to a line.
    pub(crate) worst: Failure,
    /// What the numbers count: lines, or entries of an array.
    pub(crate) unit: &'static str,
    /// How many lines were applied.
    pub(crate) applied: u64,
    /// The lines that were not applied. No more than were under way at once, as many that waited for them, and one.
    pub(crate) failed: Vec<u64>,
    /// The lines that may have been applied, each with what `--request-id` repeats it by, if it has a request id. No more than
    /// were under way at once.
    pub(crate) maybe: BTreeMap<u64, Option<String>>,
    /// The last line that was looked at: every line up to it that is not named was applied.
    pub(crate) last: u64,
}

impl Stopped {
    /// What `--request-id` repeats lines by that may have been applied.
    pub(crate) fn unfinished(&self) -> impl Iterator<Item = (&u64, &String)> {
        let lines = self.maybe.iter();
        lines.filter_map(|(line, id)| Some((line, id.as_ref()?)))
    }

    /// What is still to be imported, besides lines that may have been applied.
    pub(crate) fn rest(&self) -> NumberRanges {
        NumberRanges::and_all_from(&self.failed, self.last + 1)
    }
}

impl Failure {
    pub(crate) fn local(message: impl Into<String>) -> Failure {
        Failure::Local(message.into())
    }

    /// The same failure of this side, when what was asked for had been done before it.
    pub(crate) fn afterwards(self) -> Failure {
        match self {
            Failure::Local(message) => Failure::Afterwards(message),
            other => other,
        }
    }

    /// The failure itself, without what surrounds it.
    pub(crate) fn cause(&self) -> &Failure {
        match self {
            Failure::Import(stopped) => stopped.worst.cause(),
            Failure::Unstored(failure, _) | Failure::Partly(failure) => failure.cause(),
            other => other,
        }
    }

    /// The lines, if it is an import's.
    pub(crate) fn stopped(&self) -> Option<&Stopped> {
        match self {
            Failure::Import(stopped) => Some(stopped),
            Failure::Unstored(failure, _) => failure.stopped(),
            _ => None,
        }
    }

    /// What the cluster was left with: `no`, `maybe`, `partly` or `yes`.
    pub(crate) fn applied(&self) -> &'static str {
        match self {
            Failure::Local(_) | Failure::Node(_) | Failure::Hangup => "no",
            Failure::Call(error, _) => error.applied().name(),
            Failure::Interrupted(applied, _) => applied.name(),
            Failure::Afterwards(_) => "yes",
            Failure::Import(stopped) if !stopped.maybe.is_empty() => "maybe",
            Failure::Import(stopped) if stopped.applied > 0 => "partly",
            Failure::Import(_) => "no",
            Failure::Partly(failure) if failure.applied() == "maybe" => "maybe",
            Failure::Partly(_) => "partly",
            Failure::Unstored(failure, _) => failure.applied(),
        }
    }

    pub(crate) fn code(&self) -> Code {
        match self {
            Failure::Local(_) => Code::Usage,
            Failure::Interrupted(Applied::Maybe, _) => Code::Unknown,
            Failure::Node(_) | Failure::Interrupted(Applied::No, _) => Code::Refused,
            Failure::Hangup => Code::Ok,
            Failure::Afterwards(_) => Code::Applied,
            Failure::Unstored(failure, _) => failure.code(),
            Failure::Partly(failure) if failure.code() == Code::Unknown => Code::Unknown,
            Failure::Partly(_) => Code::Applied,
            Failure::Import(stopped) => match self.applied() {
                "maybe" => Code::Unknown,
                "partly" => Code::Applied,
                _ => stopped.worst.code(),
            },
            Failure::Call(error, _) => match (error.applied(), error.kind()) {
                (Applied::Maybe, _) => Code::Unknown,
                (_, ErrorKind::Conflict) => Code::No,
                (_, ErrorKind::Unreachable) => Code::Unreachable,
                // Refused by the SDK itself: no node has seen it.
                (_, ErrorKind::Invalid) if error.endpoint().is_empty() => Code::Usage,
                (_, ErrorKind::Invalid) if error.reason() == "WRONG_ENDPOINT" => Code::Usage,
                _ => Code::Refused,
            },
        }
    }

    /// The one that says more about the data: the second only if it is worse.
    pub(crate) fn or_worse(self, other: Failure) -> Failure {
        let rank = |failure: &Failure| match failure.code() {
            Code::Unknown => 3,
            Code::Refused | Code::No => 2,
            Code::Unreachable => 1,
            Code::Ok | Code::Usage | Code::Applied => 0,
        };
        if rank(&other) > rank(&self) {
            other
        } else {
            self
        }
    }
}

/// The code of a command whose answer was printed: it is told by the code, too, when the reader of
/// the output has gone.
pub(crate) fn told(printed: Result<(), Failure>, code: Code) -> Result<Code, Failure> {
    match printed {
        Ok(()) | Err(Failure::Hangup) => Ok(code),
        Err(failure) => Err(failure),
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Local(message) | Failure::Node(message) | Failure::Afterwards(message) => {
                f.write_str(message)
            }
            Failure::Call(error, doing) if doing.is_empty() => {
                write!(f, "{}: {}", error.reason(), error.message())
            }
            Failure::Call(error, doing) => {
                write!(f, "{doing}: {}: {}", error.reason(), error.message())
            }
            Failure::Interrupted(..) => f.write_str("interrupted by a signal"),
            Failure::Hangup => f.write_str("the program reading the output closed the pipe"),
            Failure::Import(stopped) => stopped.worst.fmt(f),
            Failure::Partly(failure) => failure.fmt(f),
            Failure::Unstored(failure, what) => write!(f, "{failure}; in addition, {what}"),
        }
    }
}

/// For example `3 applied, 1 not applied (line 2), 2 unknown (line 4, 5), read up to line 6`.
impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} applied", self.applied)?;
        let maybe = self.maybe.keys().copied().collect();
        for (lines, what) in [(&self.failed, "not applied"), (&maybe, "unknown")] {
            let numbers: Vec<String> = lines.iter().map(u64::to_string).collect();
            if !numbers.is_empty() {
                let (count, unit) = (lines.len(), self.unit);
                write!(f, ", {count} {what} ({unit} {})", numbers.join(", "))?;
            }
        }
        write!(f, ", read up to {} {}", self.unit, self.last)?;
        self.unfinished()
            .try_for_each(|(line, id)| write!(f, "\n  {} {line}: --request-id {id}", self.unit))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Call(error, String::new())
    }
}

/// Of our own output: the only stream without a name of its own.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::Hangup,
            _ => Failure::local(format!("cannot write the output: {error}")),
        }
    }
}
