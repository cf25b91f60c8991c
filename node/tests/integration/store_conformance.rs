//! One test suite for all storage engines. The cases are implemented in `store_support/`.
//!
//! Cases that need their own file system run in a process with private mounts, so that they never leave a
//! mount behind. If the machine does not permit that, they print `not run:` and the reason.

use hansa_node::store::Engine;

use crate::store_support::{cases, crash, full, mounts, rot};

/// The cases every engine must pass.
macro_rules! conformance {
    ($($name:ident: $engine:expr;)+) => {$(
        mod $name {
            use super::*;

            #[test]
            fn keys_are_ordered_and_ranges_are_half_open() {
                cases::order(&cases::Bench::new($engine));
            }

            #[test]
            fn the_last_write_to_a_key_in_a_batch_wins() {
                cases::last_write_counts(&cases::Bench::new($engine));
            }

            #[test]
            fn a_batch_is_atomic_over_families_for_every_reader() {
                cases::atomic_for_readers(&cases::Bench::new($engine));
            }

            #[test]
            fn a_snapshot_does_not_see_later_writes() {
                cases::snapshot_isolation(&cases::Bench::new($engine));
            }

            #[test]
            fn store_forget_drops_no_record_outside_its_range() {
                cases::forgotten(&cases::Bench::new($engine));
            }

            #[test]
            fn a_scan_callback_may_write_to_the_store() {
                cases::visitor_may_write(&cases::Bench::new($engine));
            }

            #[test]
            fn values_and_keys_of_every_size_round_trip() {
                cases::sizes(&cases::Bench::new($engine));
            }

            #[test]
            fn random_batches_give_the_same_contents_as_a_reference_map() {
                cases::random_batches(&cases::Bench::new($engine));
            }
        }
    )+};
}

/// The cases for persistent engines.
macro_rules! durability {
    ($($name:ident: $engine:expr;)+) => {$(
        mod $name {
            use super::*;

            #[test]
            fn a_reopened_store_keeps_its_data() {
                cases::reopen($engine);
            }

            #[test]
            fn overwritten_values_free_their_space() {
                cases::space_after_overwrite($engine);
            }

            #[test]
            fn twenty_kills_cause_no_lost_or_torn_batch() {
                crash::kills($engine);
            }

            #[test]
            fn twenty_power_cuts_lose_and_tear_nothing() {
                let case = concat!(module_path!(), "::twenty_power_cuts_lose_and_tear_nothing");
                mounts::with_private_mounts(case, || crash::power_cuts($engine));
            }

            #[test]
            fn a_failed_sync_stops_writes_permanently() {
                let case = concat!(module_path!(), "::a_failed_sync_stops_writes_permanently");
                mounts::with_private_mounts(case, || crash::failed_sync($engine));
            }

            #[test]
            fn a_full_disk_refuses_writes_and_serves_reads() {
                let case = concat!(module_path!(), "::a_full_disk_refuses_writes_and_serves_reads");
                mounts::with_private_mounts(case, || full::with_reserve($engine));
            }

            #[test]
            fn running_out_of_space_inside_the_engine_loses_nothing_synced() {
                let case = concat!(module_path!(),
                    "::running_out_of_space_inside_the_engine_loses_nothing_synced"
                );
                mounts::with_private_mounts(case, || full::without_reserve($engine));
            }

            #[test]
            fn a_damaged_record_is_never_served() {
                rot::damaged_record($engine);
            }

            #[test]
            fn damaged_files_never_give_wrong_bytes() {
                rot::damaged_files($engine);
            }
        }
    )+};
}

conformance! {
    fjall: Engine::Fjall;
    sled: Engine::Sled;
    memory: Engine::Memory;
}

durability! {
    fjall_on_disk: Engine::Fjall;
    sled_on_disk: Engine::Sled;
}

/// This case runs only on `fjall`, because `sled` keeps the records that `Store::forget` allows it to drop.
#[test]
fn fjall_frees_the_space_of_dropped_log_entries() {
    cases::space_of_logs();
}

#[test]
fn fjall_keeps_the_reserve_free_while_a_writer_outruns_compaction() {
    let case = concat!(
        module_path!(),
        "::fjall_keeps_the_reserve_free_while_a_writer_outruns_compaction"
    );
    mounts::with_private_mounts(case, full::with_fast_writer);
}

#[test]
fn fjall_cancels_a_compaction_at_the_reserve_and_removes_its_output() {
    let case = concat!(
        module_path!(),
        "::fjall_cancels_a_compaction_at_the_reserve_and_removes_its_output"
    );
    mounts::with_private_mounts(case, full::with_growing_compaction);
}

#[test]
fn fjall_compresses_its_tables_on_a_full_disk() {
    let case = concat!(
        module_path!(),
        "::fjall_compresses_its_tables_on_a_full_disk"
    );
    mounts::with_private_mounts(case, full::with_compressible_values);
}

/// Not a test: this is the process that the crash tests start and kill. It does nothing in a normal test
/// run.
#[test]
fn writer_process() {
    crash::writer_process();
}
