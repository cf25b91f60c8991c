//! Tests a real node on the disk that keeps only synced data. `integration/disk.rs` tests the disk itself.
//!
//! If this machine does not permit FUSE file systems, the tests print `not run:` and the reason.

mod node;

use hansa_jepsen_check::nemesis::{Data, Disk as Fault};
use hansa_jepsen_cluster::disk::{Entries, Settings};

use self::node::{Accident, Outcome};
use crate::say::say;

const CUT: Accident = Accident {
    fault: None,
    written_off: None,
    data: Data::DropUnsynced,
};

fn keeps(engine: &str, fault: Option<Fault>) {
    let accident = Accident { fault, ..CUT };
    let found = node::power_cuts(engine, Settings::default(), accident);
    assert!(matches!(found, None | Some(Outcome::Kept)), "{found:?}");
}

#[test]
fn node_keeps_acknowledged_writes_with_fjall() {
    keeps("fjall", None);
}

#[test]
fn node_keeps_acknowledged_writes_with_sled() {
    keeps("sled", None);
}

/// The node also syncs directory entries where POSIX requires it.
#[test]
fn node_keeps_acknowledged_writes_on_a_strict_disk() {
    let strict = Settings {
        entries: Entries::WithDirectory,
        ..Settings::default()
    };
    for engine in ["fjall", "sled"] {
        let found = node::power_cuts(engine, strict, CUT);
        assert!(matches!(found, None | Some(Outcome::Kept)), "{found:?}");
    }
}

#[test]
fn node_acknowledges_nothing_after_a_failed_sync() {
    for engine in ["fjall", "sled"] {
        keeps(engine, Some(Fault::FailSyncs));
        keeps(engine, Some(Fault::FailSync));
    }
}

/// The kernel reports a write-back error once to each open file. The storage engine may have consumed that error in the
/// background.
#[test]
fn node_acknowledges_nothing_after_a_failed_background_sync() {
    for (engine, files) in [("fjall", ".jnl"), ("sled", "db/db")] {
        let accident = Accident {
            written_off: Some(files),
            ..CUT
        };
        let found = node::power_cuts(engine, Settings::default(), accident);
        assert!(matches!(found, None | Some(Outcome::Kept)), "{found:?}");
    }
}

/// Data that never reached the disk stays readable from the page cache until the power is cut.
#[test]
fn node_serves_only_durable_data_after_a_failed_sync() {
    for engine in ["fjall", "sled"] {
        let found = node::shown_after_a_failed_sync(engine);
        if let Some((shown, missing)) = found {
            assert!(shown > 0, "{engine}: nothing was tried");
            assert_eq!(missing, 0, "{engine}: of {shown}");
        }
    }
}

#[test]
fn node_acknowledges_no_write_that_a_full_disk_rejected() {
    for engine in ["fjall", "sled"] {
        keeps(engine, Some(Fault::Full));
    }
}

/// A hole in unacknowledged data looks like corruption to `sled`. The node may then fail to start with an error, but
/// it must not run without its acknowledged writes.
fn never_forgets(engine: &str) {
    let data = Data::Tear;
    let found = node::power_cuts(engine, Settings::default(), Accident { data, ..CUT });
    match found {
        None | Some(Outcome::Kept) => {}
        Some(Outcome::Refused(log))
            if engine == "sled" && log.contains("is damaged or incomplete") =>
        {
            say(&format!("disk: {engine} refuses a torn write: {log}"));
        }
        found => panic!("{found:?}"),
    }
}

#[test]
fn node_never_loses_data_silently_after_torn_writes_with_fjall() {
    never_forgets("fjall");
}

#[test]
fn node_never_loses_data_silently_after_torn_writes_with_sled() {
    never_forgets("sled");
}

/// A negative control: the check is able to fail.
#[test]
fn node_loses_acknowledged_writes_when_syncs_do_nothing() {
    let lying = Settings {
        lying: true,
        ..Settings::default()
    };
    let found = node::power_cuts("fjall", lying, CUT);
    match found {
        None => {}
        Some(Outcome::Lost(keys)) => assert!(!keys.is_empty()),
        found => panic!("{found:?}"),
    }
}
