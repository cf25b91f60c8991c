//! Every adjustable size of the core is small in some run with restarts.

use clap::ValueEnum as _;
use hansa_consistency::replica::BatchSizes;
use hansa_jepsen_sim::sim::caps::omit_small_values;
use hansa_jepsen_sim::sim::focus::Focus;

/// A follower at this cap postpones comparisons, but the checks of repair need every sweep to finish.
const NEVER_LOWERED: &str = "followed_comparisons";

/// One line for each size, such as `pull_bytes: 300,`. The debug output includes every field, so a new size cannot be missed.
fn lines(sizes: &BatchSizes) -> Vec<String> {
    let text = format!("{sizes:#?}");
    let fields = text.lines().map(str::trim).filter(|it| it.contains(": "));
    let numbers = fields.filter(|it| it.ends_with(','));
    numbers.map(str::to_owned).collect()
}

#[test]
fn sizes_are_each_lowered_in_some_run_with_restarts() {
    let mut unchanged = lines(&BatchSizes::default());
    assert!(unchanged.len() > 50, "{unchanged:?}");
    for focus in Focus::value_variants() {
        for seed in 0..100 {
            let mut setup = focus.setup(seed, None);
            omit_small_values(&mut setup.sizes.batches, seed, setup.profile.thin_links);
            if setup.profile.faults.crash > 0 {
                let drawn = lines(&setup.sizes.batches);
                unchanged.retain(|it| drawn.contains(it));
            }
        }
    }
    unchanged.retain(|it| !it.starts_with(NEVER_LOWERED));
    assert!(unchanged.is_empty(), "no run lowers {unchanged:?}");
}
