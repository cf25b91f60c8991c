//! Tests of compaction, `keep` and the deletion of files.

use std::fs;
use std::sync::Arc;

use delta_kernel::arrow::array::{ArrayRef, AsArray as _, BinaryArray, Int64Array, RecordBatch};
use delta_kernel::arrow::datatypes::Int64Type;
use delta_kernel::engine::arrow_data::EngineDataArrowExt as _;
use serde_json::{Value as Json, json};
use uuid::Uuid;

use super::{Fixture, has_python};
use crate::lake::columns::{self, DAY_MS, Day};
use crate::lake::compact::{Compaction, FILE_BYTES, Origin, Target};

/// The day of the fixture's rows, and its directory.
const DATE: i32 = 20_000;
const DIRECTORY: &str = "day=2024-10-04";

const TARGET: Target = Target {
    storage_class: None,
    file_bytes: FILE_BYTES,
};

impl Fixture {
    /// Appends one change with a value that cannot be compressed.
    fn append_to(&mut self, date: i32, bytes: usize) {
        let next = self.mark.advanced(1, "later".to_owned(), Some(1));
        let mut value = vec![0_u8; bytes];
        fastrand::fill(&mut value);
        let values: ArrayRef = Arc::new(BinaryArray::from_iter_values([value]));
        let positions: ArrayRef = Arc::new(Int64Array::from(vec![next.position]));
        let rows = RecordBatch::try_from_iter([(columns::POSITION, positions), ("value", values)]);
        let days = [Day {
            date,
            rows: rows.unwrap(),
        }];
        let appended = self.table.append(&self.mark, &next, &days);
        assert!(appended.unwrap().is_some());
        self.mark = next;
    }

    fn positions(&self) -> Vec<i64> {
        let snapshot = self.table.existing_snapshot().unwrap();
        let schema = snapshot.schema().project(&[columns::POSITION]).unwrap();
        let scan = snapshot.scan_builder().with_schema(schema).build().unwrap();
        let mut positions = Vec::new();
        for data in scan.execute(Arc::clone(&self.table.engine)).unwrap() {
            let rows = data.unwrap().try_into_record_batch().unwrap();
            positions.extend(rows.column(0).as_primitive::<Int64Type>().iter().flatten());
        }
        positions.sort_unstable();
        positions
    }

    /// The sizes of the files that the table lists.
    fn sizes(&self) -> Vec<i64> {
        let (snapshot, mut sizes) = (self.table.existing_snapshot().unwrap(), Vec::new());
        let visited = self
            .table
            .visit_files(&snapshot, None, |it| sizes.push(it.size));
        visited.unwrap();
        sizes
    }

    /// The number of files in the directory of `DATE`.
    fn stored(&self) -> usize {
        fs::read_dir(self.folder.path().join(DIRECTORY))
            .unwrap()
            .count()
    }

    fn start_compaction(&self) -> Compaction {
        let compaction = self.table.rewrite_day(DATE, TARGET, &|| false);
        compaction.unwrap().unwrap()
    }

    /// Compacts the days up to `DATE`, and returns those that needed it.
    fn compact(&self, target: Target) -> Vec<i32> {
        let dates = self.table.days_to_compact(DATE + 1, target).unwrap();
        for date in &dates {
            let compaction = self.table.rewrite_day(*date, target, &|| false);
            assert!(
                self.table
                    .commit_compaction(&compaction.unwrap().unwrap())
                    .unwrap()
            );
        }
        dates
    }

    fn vacuum(&self, day: i64) -> usize {
        self.table
            .vacuum(
                day * DAY_MS,
                || day * DAY_MS,
                false,
                Some(self.folder.path()),
            )
            .unwrap()
    }

    fn actions(&self, version: u64, name: &str) -> Vec<Json> {
        let text = fs::read_to_string(self.commit(version)).unwrap();
        let actions = text
            .lines()
            .map(|it| serde_json::from_str::<Json>(it).unwrap());
        actions.filter_map(|it| it.get(name).cloned()).collect()
    }

    fn set_retention(&self, interval: &str) {
        self.rewrite(0, |action| {
            if let Some(properties) = action.pointer_mut("/metaData/configuration") {
                *properties = json!({"delta.deletedFileRetentionDuration": interval});
            }
        });
    }

    /// Writes a checkpoint, and deletes all earlier commits.
    fn clean_log(&self) {
        let snapshot = self.table.existing_snapshot().unwrap();
        self.table.write_checkpoint(&snapshot).unwrap();
        for version in 0..snapshot.version() {
            let _ = fs::remove_file(self.commit(version));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_rewrites_finished_days_and_repeats_only_after_late_changes() {
    let mut fixture = Fixture::new(3);
    for _ in 0..2 {
        fixture.append_to(DATE + 1, 1);
    }
    assert_eq!(fixture.compact(TARGET), [DATE]);
    let (adds, removes) = (fixture.actions(6, "add"), fixture.actions(6, "remove"));
    assert_eq!((adds.len(), removes.len()), (1, 3));
    assert!(
        adds.iter()
            .chain(&removes)
            .all(|it| it["dataChange"] == false)
    );
    let statistics: Json = serde_json::from_str(adds[0]["stats"].as_str().unwrap()).unwrap();
    assert_eq!(statistics["numRecords"], 3);
    assert_eq!(statistics["minValues"]["position"], 1);
    assert_eq!(statistics["maxValues"]["position"], 3);
    assert!(fixture.compact(TARGET).is_empty());

    fixture.clean_log();
    fixture.restart();
    assert!(fixture.append().unwrap());
    assert_eq!(fixture.compact(TARGET), [DATE]);
    assert_eq!(fixture.positions(), [1, 2, 3, 4, 5, 6]);
    assert_eq!(fixture.sizes().len(), 3);

    // A storage class that is added later also applies to a day with one file.
    let tiered = Target {
        storage_class: Some("GLACIER_IR"),
        ..TARGET
    };
    assert_eq!(
        fixture.table.days_to_compact(DATE + 1, tiered).unwrap(),
        [DATE]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_limits_the_size_of_files_and_leaves_full_files_alone() {
    let mut fixture = Fixture::new(0);
    for _ in 0..12 {
        fixture.append_to(DATE, 100_000);
    }
    let target = Target {
        file_bytes: 512 << 10,
        ..TARGET
    };
    assert_eq!(fixture.compact(target), [DATE]);
    let sizes = fixture.sizes();
    assert!((3..=4).contains(&sizes.len()), "{sizes:?}");
    assert!(sizes.iter().all(|it| *it <= 512 << 10), "{sizes:?}");
    assert!(fixture.compact(target).is_empty());
    assert_eq!(fixture.positions(), (1..=12).collect::<Vec<i64>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_commits_after_an_append_but_not_after_a_removal_of_its_inputs() {
    let mut fixture = Fixture::new(2);
    let (first, second) = (fixture.start_compaction(), fixture.start_compaction());
    assert!(fixture.append().unwrap());
    assert!(fixture.table.commit_compaction(&first).unwrap());
    assert!(!fixture.table.commit_compaction(&second).unwrap());
    assert_eq!(fixture.positions(), [1, 2, 3]);
    assert_eq!(fixture.stored(), 4);

    let late = fixture.start_compaction();
    assert_eq!(fixture.table.expire(DATE + 1).unwrap(), 2);
    assert!(!fixture.table.commit_compaction(&late).unwrap());
    assert!(fixture.positions().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_reports_a_truncated_file_as_damaged() {
    let fixture = Fixture::new(2);
    let mut files = fs::read_dir(fixture.folder.path().join(DIRECTORY)).unwrap();
    let path = files.next().unwrap().unwrap().path();
    let bytes = fs::read(&path).unwrap();
    for length in [100, 0] {
        fs::write(&path, &bytes[..length]).unwrap();
        let outcome = fixture.table.rewrite_day(DATE, TARGET, &|| false);
        let message = format!("{:#}", outcome.err().unwrap());
        assert!(
            message.contains("is damaged") && message.contains("restore it"),
            "{message}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn table_continues_after_keep_has_removed_its_newest_change() {
    let mut fixture = Fixture::new(0);
    fixture.append_to(DATE + 1, 1);
    fixture.append_to(DATE, 1);
    assert_eq!(fixture.table.expire(DATE).unwrap(), 0);
    assert_eq!(fixture.table.expire(DATE + 1).unwrap(), 1);
    assert_eq!(fixture.actions(3, "remove")[0]["dataChange"], true);
    fixture.clean_log();
    fixture.restart();
    fixture.append_to(DATE + 1, 1);
    assert_eq!(fixture.positions(), [1, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn vacuum_deletes_only_unused_files_of_the_table_after_the_retention() {
    let fixture = Fixture::new(2);
    let id = Uuid::new_v4();
    let own = [
        format!("{DIRECTORY}/{id}.parquet"),
        format!("{DIRECTORY}/{id}.parquet#1"),
    ];
    let foreign = [
        format!("{DIRECTORY}/part-00000-{id}.parquet"),
        format!("{id}.parquet"),
        format!("other/{DIRECTORY}/{id}.parquet"),
    ];
    let path = |name: &String| fixture.folder.path().join(name);
    for name in own.iter().chain(&foreign) {
        fs::create_dir_all(path(name).parent().unwrap()).unwrap();
        fs::write(path(name), "").unwrap();
    }
    assert_eq!(fixture.vacuum(100), 0);
    fixture.compact(TARGET);
    fixture.clean_log();
    for (day, deleted) in [(103, 0), (106, 0), (107, 2), (109, 0), (110, 2), (200, 0)] {
        assert_eq!(fixture.vacuum(day), deleted, "day {day}");
    }
    assert!(own.iter().all(|it| !path(it).exists()));
    assert!(foreign.iter().all(|it| path(it).exists()));
    assert_eq!(fixture.positions(), [1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn vacuum_keeps_a_paused_compaction_from_committing_a_deleted_file() {
    let fixture = Fixture::new(2);
    fixture.set_retention("interval 0 seconds");
    let paused = fixture.start_compaction();
    assert_eq!(fixture.vacuum(100), 0);
    assert_eq!(fixture.vacuum(101), 1);
    assert!(!fixture.table.commit_compaction(&paused).unwrap());
    assert_eq!(fixture.compact(TARGET), [DATE]);
    assert_eq!(fixture.vacuum(101), 2);
    assert_eq!(fixture.positions(), [1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn vacuum_does_not_shorten_the_retention_after_a_pause() {
    let fixture = Fixture::new(2);
    fixture.compact(TARGET);
    // The first pass finds the tombstones, and the second finds the ledger.
    for _ in 0..2 {
        let paused = fixture
            .table
            .vacuum(90 * DAY_MS, || 100 * DAY_MS, false, None);
        assert_eq!(paused.unwrap(), 0);
    }
    assert_eq!((fixture.vacuum(106), fixture.vacuum(107)), (0, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn vacuum_works_behind_the_cluster_but_restarts_the_retention_after_a_correction() {
    for (is_still_behind, deleted) in [(true, 2), (false, 0)] {
        let fixture = Fixture::new(2);
        fixture.compact(TARGET);
        let vacuum = |day: i64, is_behind: bool| {
            let outcome = fixture
                .table
                .vacuum(day * DAY_MS, || day * DAY_MS, is_behind, None);
            outcome.unwrap()
        };
        assert_eq!(vacuum(70, true), 0);
        assert_eq!(vacuum(100, is_still_behind), deleted);
        assert_eq!(vacuum(107, is_still_behind), 2 - deleted);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sink_behind_the_cluster_corrects_only_a_retention_that_started_during_a_jump() {
    for (trusted_day, deleted) in [(100, 2), (130, 0)] {
        let fixture = Fixture::new(2);
        fixture.compact(TARGET);
        let vacuum = |trusted_day: i64, day: i64, is_behind: bool| {
            let outcome =
                fixture
                    .table
                    .vacuum(trusted_day * DAY_MS, || day * DAY_MS, is_behind, None);
            outcome.unwrap()
        };
        assert_eq!(vacuum(trusted_day, 130, false), 0);
        assert_eq!(vacuum(100, 100, true), 0);
        assert_eq!(vacuum(107, 107, true), deleted);
        assert_eq!(vacuum(137, 137, false), 2 - deleted);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn vacuum_rejects_a_retention_that_it_could_misread() {
    let fixture = Fixture::new(1);
    for interval in ["30 days", "interval 1 week 2 days", "interval 2 months"] {
        fixture.set_retention(interval);
        let error = fixture.table.vacuum(0, || 0, false, None).unwrap_err();
        assert!(error.to_string().contains("use one unit"), "{error:#}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_continues_the_work_of_another_program() {
    if !has_python("maintenance after delta-rs") {
        return;
    }
    let mut fixture = Fixture::new(3);
    fixture.delta_rs(
        "table().optimize.compact()\n\
         table().vacuum(0, dry_run=False, enforce_retention_duration=False, full=True)\n\
         table().alter.add_columns(deltalake.Field('note', 'string'))",
    );
    assert!(fixture.compact(TARGET).is_empty());
    assert!(fixture.append().unwrap());
    let overtaken = fixture.start_compaction();
    fixture.delta_rs("table().delete('position = 2')");
    assert!(!fixture.table.commit_compaction(&overtaken).unwrap());
    assert_eq!(fixture.compact(TARGET), [DATE]);
    assert_eq!((fixture.vacuum(100), fixture.vacuum(107)), (0, 3));
    assert_eq!(fixture.stored(), 1);
    fixture.clean_log();
    fixture.delta_rs("assert positions() == [1, 3, 4], positions()");
}

#[test]
fn origin_is_known_for_the_file_names_of_every_release() {
    let id = Uuid::new_v4();
    for (prefix, expected) in [
        ("", Some(Origin::Appended)),
        ("00000000000000000007-", Some(Origin::Appended)),
        ("compacted-", Some(Origin::Compacted)),
        ("tiered-", Some(Origin::Tiered)),
        ("part-00001-", None),
    ] {
        assert_eq!(Origin::of(&format!("{prefix}{id}.parquet")), expected);
    }
    assert_eq!(Origin::of("data.parquet"), None);
}
