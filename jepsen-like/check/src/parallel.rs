//! Runs independent jobs on all cores, and returns their results in order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Runs seeds on as many threads as there are cores; results come in order of the seeds.
pub fn in_parallel<T: Send + 'static>(
    first: u64,
    count: u64,
    run: impl Fn(u64) -> T + Clone + Send + 'static,
) -> impl Iterator<Item = T> {
    let count = count.min(u64::MAX - first);
    in_order(count, move |place| run(first + place))
}

/// Runs the jobs `0..count` on one thread per core, and yields their results in order. Dropping the iterator prevents
/// further jobs from starting.
pub fn in_order<T: Send + 'static>(
    count: u64,
    make: impl Fn(u64) -> T + Clone + Send + 'static,
) -> impl Iterator<Item = T> {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let (sender, receiver) = std::sync::mpsc::sync_channel(64);
    let started = Arc::new(AtomicU64::new(0));
    for _ in 0..threads {
        let (sender, make, started) = (sender.clone(), make.clone(), Arc::clone(&started));
        std::thread::spawn(move || {
            let places = std::iter::repeat_with(|| started.fetch_add(1, Ordering::Relaxed));
            for place in places.take_while(|it| *it < count) {
                if sender.send((place, make(place))).is_err() {
                    return;
                }
            }
        });
    }
    drop(sender);
    let mut waiting: BTreeMap<u64, T> = BTreeMap::new();
    let mut next = 0;
    std::iter::from_fn(move || {
        loop {
            if let Some(made) = waiting.remove(&next) {
                next += 1;
                return Some(made);
            }
            let (place, made) = receiver.recv().ok()?;
            waiting.insert(place, made);
        }
    })
}
