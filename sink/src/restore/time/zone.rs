//! Checks that the local time zone exists.
//!
//! If chrono cannot load the zone that `TZ` names, it silently uses the system's zone or UTC, and it has no function that reports
//! this. The checks in this file therefore follow chrono's search for a zone.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;

/// The directories in which chrono looks for a zone, in its order.
const DIRECTORIES: [&str; 4] = [
    "/usr/share/zoneinfo",
    "/share/zoneinfo",
    "/etc/zoneinfo",
    "/usr/share/lib/zoneinfo",
];

/// The zone of the machine, which applies if `TZ` is not set.
const SYSTEM_FILE: &str = "/etc/localtime";

/// The names that need no time zone data.
const UTC_NAMES: [&str; 4] = ["UTC", "GMT", "Etc/UTC", "Etc/GMT"];

const ALTERNATIVE: &str = "or write the time with an offset, as in 2026-03-01T14:04:00+01:00";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LocalZone {
    Utc,
    /// The zone that [`chrono::Local`] loads.
    Loaded,
}

/// Returns the zone of this process, or an error if that zone is unknown.
pub(super) fn local_zone() -> Result<LocalZone, String> {
    let variable = std::env::var_os("TZ");
    let name = variable.as_ref().map(|it| it.to_string_lossy());
    match name.as_deref() {
        None | Some("localtime" | SYSTEM_FILE | ":/etc/localtime") => {
            system_zone(Path::new(SYSTEM_FILE))
        }
        Some(name) => named_zone(name, &DIRECTORIES.map(Path::new)),
    }
}

/// A machine without this file uses UTC. A link without a target names a zone whose data is not installed.
fn system_zone(path: &Path) -> Result<LocalZone, String> {
    if File::open(path).is_ok_and(is_zone_file) {
        return Ok(LocalZone::Loaded);
    }
    let is_utc = match fs::read_link(path) {
        Ok(target) => UTC_NAMES.iter().any(|it| target.ends_with(it)),
        Err(_) => !path.exists(),
    };
    is_utc.then_some(LocalZone::Utc).ok_or_else(|| {
        format!(
            "cannot read the machine's time zone from {}: install the package tzdata, set TZ, \
             {ALTERNATIVE}",
            path.display()
        )
    })
}

fn named_zone(name: &str, directories: &[&Path]) -> Result<LocalZone, String> {
    let file_name = name.strip_prefix(':').unwrap_or(name);
    if name.is_empty() || UTC_NAMES.contains(&file_name) {
        return Ok(LocalZone::Utc);
    }
    // An absolute name replaces the directory.
    let mut paths = directories.iter().map(|it| it.join(file_name));
    let exists = match paths.find_map(|it| File::open(it).ok()) {
        Some(file) => is_zone_file(file),
        None => is_posix_rule(name.trim_ascii()),
    };
    exists.then_some(LocalZone::Loaded).ok_or_else(|| {
        format!(
            "TZ is `{name}`, which is not a time zone on this machine: set TZ to a name such as \
             Europe/Berlin, install the package tzdata if the name is correct, {ALTERNATIVE}"
        )
    })
}

/// Whether the file starts like a time zone file of RFC 8536.
fn is_zone_file(mut file: File) -> bool {
    let mut magic = [0_u8; 4];
    file.read_exact(&mut magic).is_ok() && magic == *b"TZif"
}

/// Whether the text defines a zone in POSIX notation, such as `JST-9` or `CET-1CEST,M3.5.0,M10.5.0/3`. Like chrono, this requires
/// the dates of daylight saving time if the zone has it.
fn is_posix_rule(text: &str) -> bool {
    let parts: Vec<&str> = text.split(',').collect();
    match parts[..] {
        [zone] => strip_name(zone).is_some_and(is_offset),
        [zones, start, end] => has_two_zones(zones) && is_transition(start) && is_transition(end),
        _ => false,
    }
}

fn has_two_zones(text: &str) -> bool {
    let Some(rest) = strip_name(text) else {
        return false;
    };
    let end = rest.find(|it: char| it == '<' || it.is_ascii_alphabetic());
    let (offset, daylight) = rest.split_at(end.unwrap_or(rest.len()));
    is_offset(offset) && strip_name(daylight).is_some_and(|it| it.is_empty() || is_offset(it))
}

/// Returns the text after a name such as `CET` or `<+03>`.
fn strip_name(text: &str) -> Option<&str> {
    let (name, rest) = match text.strip_prefix('<') {
        Some(quoted) => quoted.split_once('>')?,
        None => {
            let end = text.find(|it: char| !it.is_ascii_alphabetic());
            text.split_at(end.unwrap_or(text.len()))
        }
    };
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "+-_".contains(it);
    (name.len() >= 3 && name.chars().all(is_plain)).then_some(rest)
}

fn is_offset(text: &str) -> bool {
    is_clock(text.strip_prefix(['+', '-']).unwrap_or(text), 23)
}

fn is_clock(text: &str, hours_max: u32) -> bool {
    match numbers(text, ':')[..] {
        [hours] | [hours, 0..=59] | [hours, 0..=59, 0..=59] => hours <= hours_max,
        _ => false,
    }
}

fn is_transition(text: &str) -> bool {
    let (day, time) = text.split_once('/').unwrap_or((text, "2"));
    let is_day = match day.split_at_checked(1) {
        Some(("M", rest)) => matches!(numbers(rest, '.')[..], [1..=12, 1..=5, 0..=6]),
        Some(("J", rest)) => matches!(numbers(rest, '.')[..], [1..=365]),
        _ => matches!(numbers(day, '.')[..], [0..=365]),
    };
    is_day && is_clock(time, 24)
}

/// Returns no numbers if any part is not a number without a sign.
fn numbers(text: &str, separator: char) -> Vec<u32> {
    let parse = |it: &str| it.parse::<u32>().ok().filter(|_| !it.starts_with('+'));
    let numbers: Option<Vec<u32>> = text.split(separator).map(parse).collect();
    numbers.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use tempfile::TempDir;

    use super::*;

    /// A directory with the zone `Europe/Berlin`, and a file that is not a zone.
    fn zone_data() -> TempDir {
        let folder = TempDir::new().unwrap();
        fs::create_dir(folder.path().join("Europe")).unwrap();
        fs::write(folder.path().join("Europe/Berlin"), "TZif2").unwrap();
        fs::write(folder.path().join("zone.tab"), "# a table").unwrap();
        folder
    }

    #[test]
    fn zone_needs_a_file_or_a_complete_posix_rule() {
        let folder = zone_data();
        let zone = |name: &str| named_zone(name, &[folder.path()]);
        for name in ["", "UTC", ":Etc/UTC"] {
            assert_eq!(zone(name), Ok(LocalZone::Utc), "{name}");
        }
        let absolute = folder.path().join("Europe/Berlin");
        for name in [
            "Europe/Berlin",
            ":Europe/Berlin",
            absolute.to_str().unwrap(),
            "JST-9",
            "<+0545>-5:45",
            "CET-1CEST,M3.5.0,M10.5.0/3",
            "<-03>3<-02>2,J60/0:30,300",
        ] {
            assert_eq!(zone(name), Ok(LocalZone::Loaded), "{name}");
        }
        for name in [
            "Europe/Berln",
            "Europe",
            "zone.tab",
            "utc",
            "PST",
            "+01:00",
            ":JST-9",
            "JST-24",
            "JST-+9",
            "CET-1CEST",
            "CET-1,M3.5.0,M10.5.0",
            "CET-1CEST,M13.5.0,M10.5.0",
            "CET-1CEST,M3.5.0,M10.5.0/25",
        ] {
            let error = zone(name).unwrap_err();
            assert!(error.contains(&format!("TZ is `{name}`")), "{error}");
        }
    }

    #[test]
    fn system_zone_is_unknown_if_its_data_is_missing() {
        let folder = zone_data();
        let linked_to = |target: &str| {
            let link = folder.path().join(target.replace('/', "-"));
            symlink(target, &link).unwrap();
            system_zone(&link)
        };
        assert_eq!(linked_to("Europe/Berlin"), Ok(LocalZone::Loaded));
        assert_eq!(linked_to("Etc/UTC"), Ok(LocalZone::Utc));
        assert!(linked_to("Asia/Tokyo").unwrap_err().contains("tzdata"));
        assert_eq!(system_zone(&folder.path().join("none")), Ok(LocalZone::Utc));
        assert!(system_zone(&folder.path().join("zone.tab")).is_err());
    }
}
