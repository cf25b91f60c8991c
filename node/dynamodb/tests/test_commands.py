"""`hansa dynamodb init` and `hansa dynamodb import`."""

import gzip
import json

from support import all_items, create_table, item, read, rejected


def write_export(directory, *files):
    """Writes an export with one data file for each list of items, and returns the paths of these files."""
    export = directory / "AWSDynamoDB/01700000000000-0123abcd"
    (export / "data").mkdir(parents=True)
    paths = [export / f"data/{it}.json.gz" for it in range(len(files))]
    with (export / "manifest-files.json").open("w") as manifest:
        for path, items in zip(paths, files, strict=True):
            path.write_bytes(gzip.compress("".join(json.dumps({"Item": it}) + "\n" for it in items).encode()))
            print(
                json.dumps({"itemCount": len(items), "dataFileS3Key": str(path.relative_to(directory))}), file=manifest
            )
    return paths


def test_init_is_safe_to_repeat(cluster, eu, table, key):
    eu.put_item(TableName=table, Item=key)
    cluster.run("dynamodb", "init")
    assert read(eu, table, key) == key


def test_init_selects_the_keyspace_of_new_tables(cluster, eu, us, key):
    cluster.run("dynamodb", "init", "--default", "tables-eu")
    try:
        table = create_table(eu)
    finally:
        cluster.run("dynamodb", "init", "--default", "dynamodb")
    with rejected("AccessDeniedException", "tables-eu"):
        read(us, table, key)


def test_import_stops_at_a_damaged_file_and_resumes(cluster, eu, tmp_path):
    table = create_table(eu)
    items = [item(p="a", r=it, origin="export") for it in range(6)]
    _, second = write_export(tmp_path, items[:3], items[3:])
    intact = second.read_bytes()
    second.write_bytes(intact[:-6])
    assert second.name in cluster.run("dynamodb", "import", table, tmp_path, code=6).stderr
    assert all_items(eu, "scan", TableName=table, ConsistentRead=True) == items[:3]

    second.write_bytes(intact)
    items[5] |= item(origin="application")
    eu.put_item(TableName=table, Item=items[5])
    counts = json.loads(cluster.run("dynamodb", "import", table, tmp_path, "--output", "json").stdout)
    assert counts == {"resumed": 3, "imported": 2, "kept": 1}
    assert all_items(eu, "scan", TableName=table, ConsistentRead=True) == items


def test_import_names_the_line_of_an_invalid_item(cluster, table, key, tmp_path):
    write_export(tmp_path, [key, item(p="lacks the sort key")])
    assert "line 2" in cluster.run("dynamodb", "import", table, tmp_path, code=2).stderr
