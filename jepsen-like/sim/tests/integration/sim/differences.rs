//! The check of differences creates differences that only repair removes.

use hansa_consistency::mutants::Rules;
use hansa_jepsen_check::random::Random;
use hansa_jepsen_sim::sim::focus::Focus;
use hansa_jepsen_sim::sim::profile::{Faults, Shape};
use hansa_jepsen_sim::sim::repair::differences::{DELIVERED_US, Scene, await_that, run_load};
use hansa_jepsen_sim::sim::world::World;

#[test]
fn differences_remain_until_repair_merges_them() {
    let (mut has_last_writes, mut has_earlier_version) = (false, false);
    for seed in 1..=6 {
        let mut setup = Focus::Differences.setup(seed, Some(Shape::Torn));
        (setup.profile.load_us, setup.profile.faults) = (3_000_000, Faults::default());
        let mut world = World::new(seed, setup.profile, Rules::default(), setup.sizes);
        let versions = run_load(&mut world);
        world.run_until(world.now_us + 4_000_000);
        world.heal();
        world.run_until(world.now_us + DELIVERED_US);
        assert!(await_that(&mut world, World::converged), "seed {seed}");

        let random = &mut Random::new(seed);
        let scene = Scene::create(&mut world, &versions, random);
        has_last_writes |= scene.missing_entry(&world).is_some();
        let mut rows = scene.before.values().flatten();
        has_earlier_version |= rows.any(|(key, it)| it.state != scene.merged[key]);
        world.run_until(world.now_us + 10_000_000);
        assert!(!scene.wrong_rows(&world).is_empty(), "seed {seed}");
        assert_eq!(scene.await_merge(&mut world, random), Ok(()), "seed {seed}");
        assert!(scene.wrong_rows(&world).is_empty(), "seed {seed}");
    }
    assert!(has_last_writes && has_earlier_version);
}
