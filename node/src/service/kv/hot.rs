//! Estimates the most requested keys from a sample of requests.
//!
//! The algorithm is Space-Saving (Metwally, Agrawal and El Abbadi, ICDT 2005) with [`HOT_KEYS_COUNTED`] counters. A key
//! without a counter takes over the smallest counter. The reported count excludes the amount that the key inherited.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hansa_backup::tables::CATALOG;
use hansa_consistency::key::RowParts;
use hansa_consistency::request::Command;
use hansa_proto::v1;

use crate::limits::{HOT_KEYS_COUNTED, HOT_KEYS_SAMPLE, HOT_KEYS_SHOWN, HOT_KEYS_WINDOW};
use crate::lock::lock;
use crate::settings::Names;

/// One node's counters.
#[derive(Debug)]
pub(crate) struct HotKeys {
    requests: AtomicU64,
    windows: Mutex<Windows>,
}

#[derive(Debug)]
struct Windows {
    began: Instant,
    now: Vec<Counter>,
    /// The last complete window. Empty until the first window has ended.
    last: Vec<Counter>,
}

#[derive(Clone, Debug)]
struct Counter {
    keyspace: u16,
    key: RowParts,
    count: u64,
    /// The part of the count that was inherited from the counter's previous key.
    inherited: u64,
}

/// The requests of a window that are all counted. Contention slows a key to a few requests per second, which a sample would miss.
const EXACT_REQUESTS: u64 = 1024;

impl HotKeys {
    pub(crate) fn new(now: Instant) -> HotKeys {
        HotKeys {
            requests: AtomicU64::new(0),
            windows: Mutex::new(Windows {
                began: now,
                now: Vec::new(),
                last: Vec::new(),
            }),
        }
    }

    /// Records a client's request. After the first [`EXACT_REQUESTS`] of a window, one request in [`HOT_KEYS_SAMPLE`] is sampled.
    pub(in crate::service) fn note(&self, command: &Command) {
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        let weight = if number < EXACT_REQUESTS {
            1
        } else {
            HOT_KEYS_SAMPLE
        };
        if let Some(row) = command.row().filter(|_| number.is_multiple_of(weight))
            && let Some(key) = row.parts()
        {
            self.count(row.shard().keyspace.0, key, weight, Instant::now());
        }
    }

    fn count(&self, keyspace: u16, key: RowParts, weight: u64, now: Instant) {
        // A panic in another thread can only leave the counters slightly inaccurate.
        let mut windows = lock(&self.windows);
        windows.turn(now);
        if windows.now.is_empty() {
            self.requests.store(1, Ordering::Relaxed);
        }
        // Requests for the elements of a set count toward the set's key.
        let same = |it: &&mut Counter| {
            it.keyspace == keyspace && it.key.partition == key.partition && it.key.sort == key.sort
        };
        if let Some(known) = windows.now.iter_mut().find(same) {
            known.count += weight;
            return;
        }
        let mut inherited = 0;
        if windows.now.len() >= HOT_KEYS_COUNTED {
            let smallest = (0..windows.now.len()).min_by_key(|at| windows.now[*at].count);
            inherited = smallest.map_or(0, |at| windows.now.swap_remove(at).count);
        }
        windows.now.push(Counter {
            keyspace,
            key,
            count: inherited + weight,
            inherited,
        });
    }

    /// The hot keys of the last window, hottest first. A key must have more than the weight of one sample, because any key can be
    /// sampled once. The catalog of DynamoDB tables is omitted, because the nodes themselves poll its rows.
    pub(in crate::service) fn hottest(&self, names: &Names, now: Instant) -> Vec<v1::HotKey> {
        let mut windows = lock(&self.windows);
        windows.turn(now);
        let seconds = HOT_KEYS_WINDOW.as_secs_f64();
        let sure = |it: &Counter| it.count - it.inherited;
        let mut hot: Vec<&Counter> = windows
            .last
            .iter()
            .filter(|it| sure(it) > HOT_KEYS_SAMPLE)
            .collect();
        hot.sort_by_key(|it| std::cmp::Reverse(sure(it)));
        let shown = |it: &Counter| {
            Some(v1::HotKey {
                keyspace: names
                    .keyspaces()
                    .get(usize::from(it.keyspace))?
                    .name
                    .clone(),
                key: it.key.partition.clone(),
                sort: it.key.sort.clone(),
                per_second: sure(it) as f64 / seconds,
            })
        };
        hot.into_iter()
            .filter_map(shown)
            .filter(|it| it.keyspace != CATALOG)
            .take(HOT_KEYS_SHOWN)
            .collect()
    }
}

impl Windows {
    /// Starts the next window if the current one has ended.
    fn turn(&mut self, now: Instant) {
        let past = now.saturating_duration_since(self.began);
        if past < HOT_KEYS_WINDOW {
            return;
        }
        let over = std::mem::take(&mut self.now);
        // If a whole window has passed without samples, the last window is empty.
        self.last = if past < HOT_KEYS_WINDOW * 2 {
            over
        } else {
            Vec::new()
        };
        let whole = past.as_millis() / HOT_KEYS_WINDOW.as_millis();
        self.began += HOT_KEYS_WINDOW * u32::try_from(whole).unwrap_or(u32::MAX);
        debug_assert!(
            now.saturating_duration_since(self.began) <= HOT_KEYS_WINDOW + Duration::from_millis(1)
        );
    }
}

#[cfg(test)]
mod tests {
    use hansa_consistency::key::{KeyspaceId, Row};

    use super::*;
    use crate::settings::{TOPOLOGY_EXAMPLE, TopologySpec};

    #[test]
    fn hot_key_is_found_among_many_keys_and_expires_with_its_window() {
        let topology = TopologySpec::from_text("t".as_ref(), TOPOLOGY_EXAMPLE)
            .unwrap()
            .topology;
        let names = TopologySpec::from(topology).names().unwrap();
        let began = Instant::now();
        let hot = HotKeys::new(began);
        let ask = |key: &str| {
            let row = Row::new(KeyspaceId(0), 1, key.as_bytes(), b"", None).unwrap();
            hot.count(0, row.parts().unwrap(), HOT_KEYS_SAMPLE, began);
        };
        for number in 0..1000 {
            ask(&format!("cold-{number}"));
            if number % 4 == 0 {
                ask("hot");
            }
        }
        assert_eq!(hot.hottest(&names, began), [], "the window is not over");
        let after = |windows: u32| hot.hottest(&names, began + HOT_KEYS_WINDOW * windows);
        let found = after(1);
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!(
            (&found[0].key[..], found[0].keyspace.is_empty()),
            (&b"hot"[..], false)
        );
        // The hot key was sampled 250 times. The estimate may be lower, because it omits the samples from before the key had its own
        // counter.
        let expected = 250.0 * HOT_KEYS_SAMPLE as f64 / HOT_KEYS_WINDOW.as_secs_f64();
        assert!(
            (expected * 0.9..=expected).contains(&found[0].per_second),
            "{found:?}"
        );
        assert_eq!(after(3), []);
    }

    #[test]
    fn catalog_rows_are_omitted_and_leave_their_places_to_other_keys() {
        let text = format!(
            "{TOPOLOGY_EXAMPLE}\n[[keyspaces]]\nname = \"{CATALOG}\"\ntype = \"register\"\n"
        );
        let topology = TopologySpec::from_text("t".as_ref(), &text)
            .unwrap()
            .topology;
        let names = TopologySpec::from(topology).names().unwrap();
        let began = Instant::now();
        let hot = HotKeys::new(began);
        for (keyspace, samples) in [(CATALOG, 100), ("profiles", 2)] {
            let (id, ..) = names.keyspace(keyspace).unwrap();
            for key in 0..HOT_KEYS_SHOWN {
                let row = Row::new(id, 1, key.to_string().as_bytes(), b"", None).unwrap();
                hot.count(id.0, row.parts().unwrap(), samples * HOT_KEYS_SAMPLE, began);
            }
        }
        let found = hot.hottest(&names, began + HOT_KEYS_WINDOW);
        let keyspaces: Vec<&str> = found.iter().map(|it| it.keyspace.as_str()).collect();
        assert_eq!(keyspaces, ["profiles"; HOT_KEYS_SHOWN]);
    }

    #[test]
    fn slow_contended_key_is_counted_exactly_on_a_quiet_node() {
        let hot = HotKeys::new(Instant::now() + HOT_KEYS_WINDOW * 100);
        let row = Row::new(KeyspaceId(0), 1, b"stock", b"", None).unwrap();
        (0..25).for_each(|_| hot.note(&Command::Get(row.clone())));
        assert_eq!(hot.windows.lock().unwrap().now[0].count, 25);
    }
}
