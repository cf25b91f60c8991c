//! Damaged files, and encryption.

use std::os::unix::fs::PermissionsExt as _;

use super::*;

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
            let report = inspect::verify(&archive).await.unwrap();
            assert!(
                report.damaged.len() == 1 && report.damaged[0].0 == *path,
                "{path}: {report:?}"
            );
            if path.filename() != Some("plan") {
                let point = archive.point(KEYSPACE, newest_ms).unwrap();
                let checked = archive.check(&point, newest_ms).await.unwrap_err();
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
        .filter(|it| DataFile::parse(it.as_ref()).is_none());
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
async fn encrypted_archive_has_no_plaintext_and_needs_its_key() {
    let directory = tempfile::tempdir().unwrap();
    let provider = |byte: u8| {
        let path = directory.path().join(byte.to_string());
        fs::write(&path, [byte; 32]).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        Some(Provider::File(path))
    };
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
