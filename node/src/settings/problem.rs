//! Errors in settings. Each error gives the location, the problem and the fix.

use std::fmt;
use std::path::PathBuf;

/// Where a value was given.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Place {
    /// There is no location to report: the value was set in code, is a default, or is missing and no settings file is used.
    #[default]
    Unknown,
    /// On the command line, by this flag.
    Flag(String),
    /// In this environment variable.
    Environment(String),
    /// In a file.
    File {
        /// The path of the file.
        path: PathBuf,
        /// The line number, starting at 1. For a missing key, the line of its table's header.
        line: usize,
    },
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Unknown => f.write_str("settings"),
            Place::Flag(name) => write!(f, "command line {name}"),
            Place::Environment(name) => write!(f, "environment {name}"),
            Place::File { path, line } => write!(f, "{}, line {line}", path.display()),
        }
    }
}

/// One problem in the settings.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// The location of the value.
    pub place: Place,
    /// The path of the field, such as `keyspaces[2].regions[0]`. Empty if the problem is not about
    /// one field.
    pub field: String,
    /// The description of the problem.
    pub what: String,
    /// How to fix the problem.
    pub advice: String,
}

impl Problem {
    /// A problem whose place is not known yet.
    pub fn new(
        field: impl Into<String>,
        what: impl Into<String>,
        advice: impl Into<String>,
    ) -> Problem {
        Problem {
            place: Place::Unknown,
            field: field.into(),
            what: what.into(),
            advice: advice.into(),
        }
    }

    /// Sets the location of the problem.
    pub fn at(self, place: Place) -> Problem {
        Problem { place, ..self }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.place)?;
        if !self.field.is_empty() {
            write!(f, ", {}", self.field)?;
        }
        write!(f, ": {}", self.what)?;
        if !self.advice.is_empty() {
            write!(f, "; {}", self.advice)?;
        }
        Ok(())
    }
}

/// Invalid settings. The error lists every problem found, and has at least one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SettingsError {
    /// The problems.
    pub problems: Vec<Problem>,
}

impl SettingsError {
    /// Converts a list of problems into a result.
    ///
    /// # Errors
    /// If the list is not empty.
    pub(crate) fn none_of(problems: Vec<Problem>) -> Result<(), SettingsError> {
        if problems.is_empty() {
            Ok(())
        } else {
            Err(SettingsError { problems })
        }
    }
}

impl SettingsError {
    /// Sets the location of all problems.
    pub(super) fn at(self, place: &Place) -> SettingsError {
        let problems = self.problems.into_iter();
        SettingsError {
            problems: problems.map(|it| it.at(place.clone())).collect(),
        }
    }
}

impl From<Problem> for SettingsError {
    fn from(problem: Problem) -> SettingsError {
        SettingsError {
            problems: vec![problem],
        }
    }
}

impl fmt::Display for SettingsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, problem) in self.problems.iter().enumerate() {
            if at > 0 {
                f.write_str("\n")?;
            }
            write!(f, "{problem}")?;
        }
        Ok(())
    }
}

impl std::error::Error for SettingsError {}
