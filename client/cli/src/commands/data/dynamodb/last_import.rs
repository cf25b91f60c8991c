//! The record of a table's last import, and the rules that reject the wrong export.
//!
//! The record never causes an item to be skipped, because the table's items can change without it.

use serde::{Deserialize, Serialize};

use super::export::{Export, Origin};

/// The length of a time without its fraction and zone, such as `2026-03-01T13:04:00`.
const WHOLE_SECONDS_BYTES: usize = 19;

const START_OVER: &str = "import a full export with --mirror first";
const REPLACE: &str = "if this is the right export, delete the table and create it again";

/// The default is the record of a table that has not had an import.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct LastImport {
    pub(super) origin: Origin,
    /// Whether the import has ended, and left the table equal to the exported table.
    pub(super) is_matched: bool,
    /// Whether the table was seen to have items when this record was written.
    pub(super) has_items: bool,
}

/// Removes the zone, and the zeros at the end of a fraction, so that equal times have equal text.
fn shortest(time: &str) -> &str {
    match time.trim_end_matches('Z') {
        time if time.contains('.') => time.trim_end_matches('0').trim_end_matches('.'),
        time => time,
    }
}

impl LastImport {
    /// Returns whether the export is known to come from the same table as the last one. Fails if it comes from another table.
    fn check_table_id(&self, export: &Origin) -> Result<bool, String> {
        match (&self.origin.table_id, &export.table_id) {
            (Some(last), Some(new)) if last != new => Err(format!(
                "the export is of the table with the ID {new}, but the items were imported from the table with the ID {last}; {REPLACE}"
            )),
            (last, new) => Ok(last.is_some() && new.is_some()),
        }
    }

    /// Checks that a full export may replace the items of a table that is not empty.
    pub(super) fn check_mirror(
        &self,
        export: &Export,
        table: &str,
        shares_a_key: bool,
    ) -> Result<(), String> {
        let is_same_table = self.check_table_id(&export.origin)?;
        self.check_not_older(&export.origin)?;
        if is_same_table {
            return Ok(());
        }
        match export.table_name.as_deref() {
            Some(name) if name != table => Err(format!(
                "the export is of table {name:?}, and --mirror would replace the items of {table:?}; {REPLACE}"
            )),
            _ if !shares_a_key => Err(format!(
                "the export has none of the table's keys, so --mirror would delete all existing items; {REPLACE}"
            )),
            _ => Ok(()),
        }
    }

    /// Fails if the export would set the table back to before the last import.
    fn check_not_older(&self, export: &Origin) -> Result<(), String> {
        match (&self.origin.time, &export.time) {
            (Some(last), Some(new)) if shortest(new) < shortest(last) => Err(format!(
                "the export of {new} is older than the last imported export of {last}, so --mirror would undo the later changes; \
                 {REPLACE}"
            )),
            _ => Ok(()),
        }
    }

    /// Checks that an incremental export repeats or continues the last import. `has_items` describes the table now.
    ///
    /// An overlap is as wrong as a gap, because an export omits an item that was created and deleted within its period. To allow for
    /// the precision of DynamoDB's requests, the export may start at the whole second before the last export's time.
    pub(super) fn check_incremental(&self, export: &Origin, has_items: bool) -> Result<(), String> {
        self.check_table_id(export)?;
        let last = &self.origin;
        if self.has_items && !has_items {
            return Err(format!(
                "the table was emptied after its last import; {START_OVER}"
            ));
        }
        if (&last.from, &last.time) == (&export.from, &export.time) {
            return Ok(());
        }
        match (&last.from, &last.time, &export.from) {
            (Some(from), Some(to), _) if !self.is_matched => Err(format!(
                "the import of the incremental export from {from} to {to} did not finish; repeat it first"
            )),
            _ if !self.is_matched => Err(format!(
                "the export is incremental, but the table is not known to match an earlier export; {START_OVER}"
            )),
            (_, None, _) => Err(format!(
                "the last imported export did not state its time, so changes before this export could be missing; {START_OVER}"
            )),
            (_, Some(time), Some(from))
                if shortest(from) != shortest(time)
                    && Some(shortest(from)) != time.get(..WHOLE_SECONDS_BYTES) =>
            {
                Err(format!(
                    "the incremental export starts at {from}, but the table matches the export of {time}; import the export that \
                     starts at that time, or a full export with --mirror"
                ))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{LastImport, Origin};

    fn period(from: Option<&str>, to: &str) -> Origin {
        let time = |it: &str| format!("2026-03-01T{it}Z");
        Origin {
            table_id: Some("1".to_owned()),
            from: from.map(time),
            time: Some(time(to)),
        }
    }

    fn after(origin: Origin, is_matched: bool) -> LastImport {
        LastImport {
            origin,
            is_matched,
            has_items: is_matched,
        }
    }

    #[test]
    fn incremental_export_must_start_where_the_last_export_ends() {
        for (last, from, is_accepted) in [
            ("10:00:00.620", "10:00:00.620", true),
            ("10:00:00.620", "10:00:00.000", true),
            ("10:00:00.000", "10:00:00", true),
            ("10:00:00", "10:00:00.000", true),
            ("10:00:00.620", "10:00:00.700", false),
            ("10:00:00.620", "10:00:01.000", false),
            ("10:00:00.620", "09:59:59.000", false),
        ] {
            let export = period(Some(from), "11:00:00.000");
            let checked = after(period(None, last), true).check_incremental(&export, true);
            assert_eq!(checked.is_ok(), is_accepted, "{last}, {from}");
        }
    }

    #[test]
    fn mirror_rejects_only_an_older_export() {
        let last = after(period(None, "10:00:00.620"), true);
        for (time, is_older) in [
            ("09:59:59.999", true),
            ("10:00:00", true),
            ("10:00:00.62", false),
            ("10:00:01", false),
        ] {
            let checked = last.check_not_older(&period(None, time));
            assert_eq!(checked.is_err(), is_older, "{time}");
        }
    }

    #[test]
    fn incremental_export_cannot_follow_an_export_without_a_time() {
        let export = period(Some("10:00:00"), "11:00:00");
        let checked = after(Origin::default(), true).check_incremental(&export, true);
        assert!(checked.unwrap_err().contains("did not state its time"));
    }

    #[test]
    fn unfinished_incremental_import_can_only_be_repeated() {
        let first = period(Some("10:00:00"), "11:00:00");
        let last = after(first.clone(), false);
        assert_eq!(last.check_incremental(&first, true), Ok(()));
        let second = period(Some("11:00:00"), "12:00:00");
        let error = last.check_incremental(&second, true).unwrap_err();
        assert!(error.contains("did not finish"), "{error}");
    }
}
