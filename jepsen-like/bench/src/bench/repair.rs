//! Measures the cost of finding the rows that differ between two replicas.
//!
//! The benchmark compares Hansa's sketch (`hansa_consistency::sketch`) with a Merkle tree (`repair/merkle.rs`) on the
//! same rows. It uses no network: it counts the bytes of the message payloads and the time of the calling thread.

use std::time::Duration;

use anyhow::{Result, ensure};
use hansa_consistency::codec::Encode as _;
use hansa_consistency::sketch::{Difference, Differing, Item, Secret, Symbols};
use serde::Serialize;

use super::bars::Bar;
use super::document::{Facts, VERSION};
use super::figures::median;
use super::machine::cpu_of_thread;

mod merkle;

/// Pairs of the number of differing rows and the maximum bytes per differing row.
const SIZES: [(usize, f64); 5] = [
    (10, 48.0),
    (100, 40.0),
    (1000, 40.0),
    (10_000, 40.0),
    (100_000, 40.0),
];

/// The median costs of one method of finding differences.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Cost {
    /// On the wire, for each row that differs.
    pub bytes_per_difference: f64,
    /// The number of round trips.
    pub rounds: f64,
    /// The CPU time to build the sketch or tree from one replica's items.
    pub encode_ms: f64,
    /// The CPU time of the comparison.
    pub decode_ms: f64,
}

/// The costs for one number of differing rows.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Point {
    /// The number of differing rows. A third each exists only locally, exists only remotely, or has different states.
    pub differences: usize,
    /// Data sets that were drawn.
    pub runs: usize,
    /// Symbols of the sketch, for each row that differs.
    pub symbols_per_difference: f64,
    /// The cost with a sketch.
    pub sketch: Cost,
    /// The cost with a Merkle tree.
    pub merkle: Cost,
}

/// The output of `--json`.
#[derive(Clone, Debug, Serialize)]
pub struct Document {
    /// The version of this format.
    pub version: u32,
    /// The machine.
    pub facts: Facts,
    /// Rows of both replicas.
    pub keys: u64,
    /// By number of rows that differ.
    pub points: Vec<Point>,
    /// The performance targets and their verdicts.
    pub bars: Vec<Bar>,
}

/// Measures each number of differences that fits this number of rows.
///
/// # Errors
/// When a method misses a difference or reports a wrong difference.
pub fn measure(command: String, keys: u64, seed: u64) -> Result<Document> {
    let facts = Facts::of_machine(command);
    let sizes = SIZES.iter().map(|(differences, _)| *differences);
    let sizes = sizes.filter(|differences| *differences as u64 <= keys);
    let points = sizes.map(|differences| Point::measure(keys, differences, seed));
    let points = points.collect::<Result<Vec<_>>>()?;
    Ok(Document {
        version: VERSION,
        facts,
        keys,
        bars: bars(&points),
        points,
    })
}

fn bars(points: &[Point]) -> Vec<Bar> {
    let bar = |(differences, bytes): &(usize, f64)| {
        let name = format!("{differences} differences: on the wire for each");
        let point = points.iter().find(|it| it.differences == *differences);
        let measured = point.map(|it| it.sketch.bytes_per_difference);
        Bar::at_most(&name, *bytes, "bytes", measured)
    };
    SIZES.iter().map(bar).collect()
}

/// The rows of two replicas, as items in order.
struct Replicas {
    here: Vec<Item>,
    there: Vec<Item>,
    differing: Differing,
}

impl Replicas {
    fn draw(keys: u64, differences: usize, seed: u64) -> Replicas {
        let secret = Secret::new(u128::from(seed).to_le_bytes());
        let item = |row: u64, state: u8| {
            let row = format!("user{row:010}");
            secret.row(row.as_bytes()).item(&[state])
        };
        let mut differing = Differing::default();
        for row in 0..differences as u64 {
            if row % 3 != 1 {
                differing.here.push(item(row, 0));
            }
            if row % 3 != 0 {
                differing.there.push(item(row, 1));
            }
        }
        let same: Vec<Item> = (differences as u64..keys).map(|row| item(row, 0)).collect();
        let with = |own: &mut Vec<Item>| {
            own.sort_unstable();
            let mut all = [&same[..], own].concat();
            all.sort_unstable();
            all
        };
        Replicas {
            here: with(&mut differing.here),
            there: with(&mut differing.there),
            differing,
        }
    }
}

/// The total costs for one data set, not yet divided by the number of differences.
#[derive(Clone, Copy, Debug, Default)]
struct ComparisonCost {
    symbols: u32,
    bytes: usize,
    rounds: usize,
    encode: Duration,
    decode: Duration,
}

impl Point {
    fn measure(keys: u64, differences: usize, seed: u64) -> Result<Point> {
        // The length of a sketch varies more with few differences, so those sizes need more runs.
        let runs = match differences {
            ..1000 => 15,
            1000..10_000 => 7,
            _ => 3,
        };
        let (mut sketches, mut trees) = (Vec::new(), Vec::new());
        for run in 0..runs {
            let replicas = Replicas::draw(keys, differences, seed + run);
            sketches.push(by_sketch(&replicas)?);
            trees.push(merkle::compare(&replicas)?);
        }
        let symbols = median(sketches.iter().map(|it| it.symbols.into()));
        Ok(Point {
            differences,
            runs: sketches.len(),
            symbols_per_difference: symbols / differences as f64,
            sketch: Cost::of(&sketches, differences),
            merkle: Cost::of(&trees, differences),
        })
    }
}

impl Cost {
    fn of(runs: &[ComparisonCost], differences: usize) -> Cost {
        let ms = |time: Duration| time.as_secs_f64() * 1000.0;
        Cost {
            bytes_per_difference: median(runs.iter().map(|it| it.bytes as f64))
                / differences as f64,
            rounds: median(runs.iter().map(|it| it.rounds as f64)),
            encode_ms: median(runs.iter().map(|it| ms(it.encode))),
            decode_ms: median(runs.iter().map(|it| ms(it.decode))),
        }
    }
}

/// Compares like replicas that cache no symbols: each pass over all items makes the stream four times as long. Symbols
/// after the point at which decoding completes are not counted.
fn by_sketch(replicas: &Replicas) -> Result<ComparisonCost> {
    let mut spent = ComparisonCost {
        rounds: 1,
        ..ComparisonCost::default()
    };
    let mut difference = Difference::new();
    let (mut ours, mut theirs) = (Symbols::kept(), Symbols::kept());
    loop {
        // The other replica does the same work in parallel.
        replicas.here.iter().for_each(|item| ours.add(*item));
        let begun = cpu_of_thread();
        replicas.there.iter().for_each(|item| theirs.add(*item));
        spent.encode += cpu_of_thread() - begun;
        for piece in theirs.pieces() {
            let begun = cpu_of_thread();
            let found = difference.receive(&piece.minus(&ours))?;
            spent.decode += cpu_of_thread() - begun;
            let taken = piece.part(0..difference.symbols());
            spent.bytes += taken.to_record().len();
            if let Some(found) = found {
                ensure!(
                    found == replicas.differing,
                    "a sketch reported an unexpected difference"
                );
                spent.symbols = difference.symbols();
                return Ok(spent);
            }
        }
        (ours, theirs) = (ours.following(), theirs.following());
    }
}

#[cfg(test)]
mod tests {
    use super::super::bars::Verdict;
    use super::*;

    #[test]
    fn sketch_cost_depends_on_differences_and_tree_cost_on_data_size() {
        let small = Point::measure(300, 100, 1).unwrap();
        let large = Point::measure(6000, 100, 1).unwrap();
        for point in [small, large] {
            assert!(point.symbols_per_difference < 2.3, "{point:?}");
            assert!(point.sketch.bytes_per_difference < 40.0, "{point:?}");
            assert!(point.sketch.rounds < point.merkle.rounds, "{point:?}");
        }
        let bytes = |point: &Point| point.merkle.bytes_per_difference;
        assert!(bytes(&large) > 2.0 * bytes(&small), "{small:?} {large:?}");
        assert!(bytes(&large) > 3.0 * large.sketch.bytes_per_difference);
    }

    #[test]
    fn targets_are_missed_with_too_many_bytes_and_undecided_without_data() {
        let point = |differences, bytes_per_difference| Point {
            differences,
            runs: 1,
            symbols_per_difference: 2.0,
            sketch: Cost {
                bytes_per_difference,
                ..Cost::default()
            },
            merkle: Cost::default(),
        };
        let bars = bars(&[point(10, 47.0), point(100, 47.0)]);
        assert_eq!(bars[0].verdict, Verdict::Met { by: 1.0 });
        assert_eq!(bars[1].verdict, Verdict::Missed { by: Some(7.0) });
        assert!(matches!(bars[4].verdict, Verdict::Undecided { .. }));
    }
}
