//! Imports Parquet files that DuckDB wrote.

use crate::world::{World, has_python, python, recipe, sink};

#[tokio::test]
async fn a_file_is_imported_completely_or_not_at_all() {
    if !has_python("import") {
        return;
    }
    let world = World::start(false).await;
    let folder = world.folder.path();
    let import = |select: &str, compression: &str, into: &str| {
        python(
            folder,
            &format!(
                "import duckdb; duckdb.sql(\"COPY (SELECT {select} FROM range(600) t(i)) TO 'segments.parquet' (COMPRESSION {compression})\")"
            ),
        );
        let line = recipe("sh", "import").replace("profiles", into);
        let output = sink(folder)
            .args(line.split_whitespace().skip(1))
            .env("HANSA_ENDPOINTS", &world.url)
            .output()
            .unwrap();
        (
            output.status.code(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };

    for (select, compression, why) in [
        (
            "i AS user, nullif(i, 599) AS segment",
            "snappy",
            "row 600: column \"segment\" is null",
        ),
        (
            "i AS usr, 'a' AS segment",
            "snappy",
            "use one of usr, segment",
        ),
        ("i AS user, [1] AS segment", "snappy", "cast it to a string"),
        (
            "i / 2 AS user, 'a' AS segment",
            "snappy",
            "cast it to a string",
        ),
        ("'' AS user, 'a' AS segment", "snappy", "is empty"),
        (
            "i AS user, repeat('x', if(i = 599, 1048577, 1)) AS segment",
            "snappy",
            "row 600: column \"segment\" has 1048577 bytes",
        ),
        (
            "if(i = 599, repeat('x', 4097), i::VARCHAR) AS user, 'a' AS segment",
            "snappy",
            "row 600: the key, with its sort key, has 4097 bytes",
        ),
    ] {
        let (code, said) = import(select, compression, "profiles");
        assert!(
            code == Some(1) && said.contains(why) && said.contains("nothing was imported"),
            "{said}"
        );
    }
    assert_eq!(world.get("0").await, None);

    let select = "i // 2 AS user, 's' || i AS segment, [i] AS other";
    let (code, said) = import(select, "snappy", "profiles");
    assert_eq!(code, Some(1), "{said}");
    for part in [
        "nothing was imported",
        "row 2 would overwrite row 1, row 4 would overwrite row 3",
        "and 290 more",
        "--last-wins",
    ] {
        assert!(said.contains(part), "{said}");
    }
    assert_eq!(world.get("0").await, None);
    let (code, said) = import(select, "snappy", "nowhere --last-wins");
    assert!(code == Some(1) && said.contains("nowhere"), "{said}");
    for compression in ["gzip", "zstd"] {
        assert_eq!(
            import(select, compression, "profiles --last-wins"),
            (Some(0), "imported 600 rows into profiles\n".to_owned())
        );
    }
    let typed = "printf('00112233-4455-6677-8899-%012x', i)::UUID AS user, \
                 '2024-01-31 12:00:00.123456789'::TIMESTAMP_NS AS segment";
    assert_eq!(
        import(typed, "snappy", "profiles"),
        (Some(0), "imported 600 rows into profiles\n".to_owned())
    );
    assert_eq!(
        world
            .get("00112233-4455-6677-8899-0000000000ff")
            .await
            .as_deref(),
        Some("2024-01-31T12:00:00.123456789")
    );
    for user in 0..300 {
        assert_eq!(
            world.get(&user.to_string()).await,
            Some(format!("s{}", 2 * user + 1))
        );
    }
    assert!(
        world
            .client
            .get("profiles", "0")
            .await
            .unwrap()
            .found
            .expires_at
            .is_some()
    );
}
