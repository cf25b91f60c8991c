//! Damaged files, and encryption.

use super::*;
use crate::archive::layout;

#[tokio::test(start_paused = true)]
async fn every_damaged_or_missing_file_is_named() {
    let world = World::new();
    let instance = world.start();
    pass(55).await;
    drop(instance);
    let archive = world.archive().await;
    let newest_ms = *archive.catalog().ranges(KEYSPACE)[0].end();
    let files = world.files().await;
    let is_referenced = |path: &&Path| {
        DataFile::parse(path.as_ref()).is_some_and(|it| it.is_referenced(archive.catalog()))
    };
    let referenced: Vec<&Path> = files.iter().filter(is_referenced).collect();
    assert!(referenced.len() >= 8);
    for (index, path) in referenced.iter().copied().enumerate() {
        let intact = world.read(path).await;
        let mut flipped = intact.to_vec();
        flipped[intact.len() / 2] ^= 1;
        let neighbor = world.read(referenced[(index + 1) % referenced.len()]).await;
        let mut damages = vec![
            None,
            Some(flipped.into()),
            Some(intact.slice(..intact.len() - 1)),
        ];
        // A manifest contains its plan, so it can stand in for the plan.
        damages.extend((path.filename() != Some("plan")).then_some(Some(neighbor)));
        for damage in damages {
            match damage {
                Some(bytes) => world.write(path, bytes).await,
                None => world.storage.objects.delete(path).await.unwrap(),
            }
            let report = verify(&archive).await.unwrap();
            assert!(
                report.damaged.len() == 1 && report.damaged[0].0 == *path,
                "{path}: {report:?}"
            );
            if path.filename() != Some("plan") {
                let mut point = archive.point(KEYSPACE, newest_ms).unwrap();
                let checked = archive.check(&mut point).await.unwrap_err();
                let restored = restore(&archive, newest_ms).await.unwrap_err();
                assert_eq!(
                    [checked.to_string(), restored.to_string()],
                    [path.to_string(), path.to_string()]
                );
            }
            world.write(path, intact.clone()).await;
        }
    }

    let catalogs = files
        .iter()
        .filter(|it| layout::catalog_sequence(it.as_ref()).is_some());
    let catalogs: Vec<&Path> = catalogs.collect();
    world
        .write(catalogs[catalogs.len() - 1], "hansa".into())
        .await;
    assert!(
        world
            .start()
            .error()
            .await
            .contains("the catalog file is damaged")
    );
    for path in catalogs {
        world.storage.objects.delete(path).await.unwrap();
    }
    assert!(
        world
            .start()
            .error()
            .await
            .contains("backup files but no catalog")
    );
}

#[tokio::test(start_paused = true)]
async fn restore_falls_back_to_older_full_backups_and_verify_names_the_lost_times() {
    let world = World::new();
    world.model.conditions().late = Some((START_MS + 100_000, START_MS + 125_000));
    let instance = world.start();
    pass(355).await;
    drop(instance);
    let archive = world.archive().await;
    let chain = &archive.catalog().chains[0];
    assert!(chain.fulls.len() == 3 && chain.late_ms > 0, "{chain:?}");
    let full = |index: usize| layout::full_file(chain, &chain.fulls[index], "stock-0001.rows");
    let segment = |index: u64| layout::segment(chain, index, chain.term_of(index));
    let middle = chain.fulls[1].first_segment;
    for (paths, loses_times) in [
        (vec![full(2)], false),
        (vec![full(1), full(2)], false),
        (vec![full(0)], true),
        (vec![segment(middle - 4)], true),
        (vec![segment(middle)], true),
        (vec![full(1), segment(middle - 1)], true),
        (vec![segment(chain.next_segment - 1)], true),
    ] {
        let mut originals = Vec::new();
        for path in &paths {
            originals.push(world.read(path).await);
            world.write(path, "damaged".into()).await;
        }
        let lost = verify(&archive).await.unwrap().lost;
        assert_eq!(!lost.is_empty(), loses_times, "{paths:?}");
        let range = chain.range().unwrap();
        let mut times: Vec<u64> = range.clone().step_by(17_777).collect();
        for (_, period) in &lost {
            let (from_ms, to_ms) = (*period.start(), *period.end());
            times.extend([from_ms - 1, from_ms, to_ms, to_ms + 1]);
        }
        for time_ms in times.into_iter().filter(|it| range.contains(it)) {
            let mut point = archive.point(KEYSPACE, time_ms).unwrap();
            let is_lost = lost.iter().any(|it| it.1.contains(&time_ms));
            let checked = archive.check(&mut point).await;
            assert_eq!(checked.is_err(), is_lost, "{paths:?} at {time_ms}");
            if !is_lost {
                let mut expected = world.model.rows_at(0, time_ms);
                expected.extend(world.model.rows_at(1, time_ms));
                assert_eq!(restore_from(&archive, &point).await.unwrap(), expected);
            }
        }
        for (path, bytes) in paths.iter().zip(originals) {
            world.write(path, bytes).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn encrypted_archive_has_no_plaintext_and_needs_its_key() {
    let directory = tempfile::tempdir().unwrap();
    let provider = |byte: u8| Some(key_provider(directory.path(), byte));
    let mut world = World::new();
    world.settings.provider = provider(1);
    let _instance = world.start();
    pass(60).await;
    assert_eq!(world.check().await.ranges(KEYSPACE).len(), 1);
    for path in world.files().await {
        assert!(
            !world
                .read(&path)
                .await
                .windows(7)
                .any(|it| it == b"secret-"),
            "{path}"
        );
    }
    for (wrong, expected) in [(None, "is encrypted"), (provider(2), "is not the key")] {
        world.settings.provider = wrong;
        let error = world.start().error().await;
        assert!(error.contains(expected), "{error}");
    }
}
