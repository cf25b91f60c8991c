"""`hansa dynamodb import`."""

import gzip
import json
import time

import pytest
from nodes import eventually
from support import REGIONAL, STREAM, all_items, create_table, definitions, index, item, key_of, unique, values

MONDAY, TUESDAY, WEDNESDAY, FRIDAY = (f"2026-03-0{it}T12:00:00.000Z" for it in (2, 3, 4, 6))


def write_export(directory, files, data="data", **summary):
    """Writes an export with one data file for each list of lines, and returns its directory."""
    export = directory / "AWSDynamoDB" / unique()
    export.mkdir(parents=True)
    (export / data).mkdir(exist_ok=True)
    with (export / "manifest-files.json").open("w") as manifest:
        for number, lines in enumerate(files):
            path = (export / data / f"{export.name}-{number}.json.gz").resolve()
            path.write_bytes(gzip.compress("".join(json.dumps(it) + "\n" for it in lines).encode()))
            print(json.dumps({"itemCount": len(lines), "dataFileS3Key": "/".join(path.parts[-3:])}), file=manifest)
    summary = {"itemCount": sum(map(len, files)), "outputFormat": "DYNAMODB_JSON", "tableId": "1"} | summary
    (export / "manifest-summary.json").write_text(json.dumps(summary))
    return export


def full(directory, items, at=MONDAY, **summary):
    lines = [{"Item": it} for it in items]
    return write_export(directory, [lines[::2], [], lines[1::2]], exportTime=at, **summary)


def incremental(directory, changes, start=MONDAY, end=TUESDAY, view="NEW_AND_OLD_IMAGES", **summary):
    """Each change is a pair of the old and the new item, either of which can be `None`."""
    lines = []
    for old, new in changes:
        images = {"OldImage": old if view == "NEW_AND_OLD_IMAGES" else None, "NewImage": new}
        line = {"Metadata": item(WriteTimestampMicros=1), "Keys": {it: (old or new)[it] for it in "pr"}}
        lines.append(line | {name: it for name, it in images.items() if it})
    period = {"exportFromTime": start, "exportToTime": end, "outputView": view}
    return write_export(directory, [lines], "../data", exportType="INCREMENTAL_EXPORT", **period, **summary)


def account(number, cents=100):
    return item(p="a", r=number, g=f"{cents} cents")


class Table:
    def __init__(self, cluster, client, **settings):
        self.cluster = cluster
        self.client = client
        self.name = create_table(client, **settings)

    def load(self, export, *options, code=0):
        done = self.cluster.run("dynamodb", "import", self.name, export, "--output", "json", *options, code=code)
        return json.loads(done.stdout)

    def items(self):
        items = all_items(self.client, "scan", TableName=self.name, ConsistentRead=True)
        return sorted(items, key=lambda it: int(key_of(it)[1]))

    def empty(self):
        for it in self.items():
            self.client.delete_item(TableName=self.name, Key={"p": it["p"], "r": it["r"]})

    def rejects(self, export, message, *options):
        before = self.items()
        assert message in self.cluster.run("dynamodb", "import", self.name, export, *options, code=2).stderr
        assert self.items() == before


@pytest.fixture
def target(cluster, eu):
    return Table(cluster, eu)


def test_import_keeps_existing_items_and_counts_those_that_differ(target, tmp_path):
    monday = [account(1), account(2), account(3)]
    target.load(full(tmp_path, monday))
    friday = full(tmp_path, [account(1, 5), account(2), account(4)], FRIDAY)
    counts = {"imported": 1, "kept": 2, "deleted": 0, "differing": 1, "extra": 1, "resumed": 0}
    target.rejects(friday, "1 item(s) that the export lacks")
    assert target.load(friday, "--keep-existing") == counts | {"export_time": FRIDAY}
    assert target.items() == [*monday, account(4)]


def test_import_fails_if_it_leaves_out_items_that_differ(cluster, target, tmp_path):
    target.load(full(tmp_path, [account(1)]))
    friday = full(tmp_path, [account(1, 5), account(2)], FRIDAY)
    done = cluster.run("dynamodb", "import", target.name, friday, code=6)
    assert "1 item(s) of the export were not imported" in done.stderr and FRIDAY in done.stdout
    assert target.items() == [account(1), account(2)]


def test_import_rejects_a_download_that_lacks_the_manifests(target, tmp_path):
    export = full(tmp_path, [account(1)])
    for manifest in list(export.glob("manifest-*")):
        manifest.unlink()
    target.rejects(export, "--without-manifests")
    assert target.load(export, "--without-manifests")["imported"] == 1
    target.rejects(incremental(tmp_path, [(None, account(2))]), "did not state its time")


def test_mirror_rejects_an_older_export(target, tmp_path):
    target.load(full(tmp_path, [account(1, 5)], FRIDAY))
    target.rejects(full(tmp_path, [account(1)]), "is older", "--mirror")


def test_import_fills_the_gaps_of_an_earlier_import(eu, target, tmp_path):
    items = [account(it) for it in range(12)]
    export = full(tmp_path, items)
    target.load(export)
    target.empty()
    # The last items of their batches exist, so the import does not expect them.
    for it in items[-2:]:
        eu.put_item(TableName=target.name, Item=it)
    counts = target.load(export)
    assert (counts["imported"], counts["kept"], counts["differing"]) == (10, 2, 0)
    assert target.items() == items


@pytest.mark.parametrize("tags", [{}, {"Tags": REGIONAL}], ids=["strong", "regional"])
def test_mirror_makes_the_table_and_its_index_equal_to_the_export(cluster, eu, tags, tmp_path):
    indexed = {
        "AttributeDefinitions": definitions(p="S", r="N", g="S"),
        "GlobalSecondaryIndexes": [index("by-g", "g")],
    }
    target = Table(cluster, eu, **indexed, **tags)
    target.load(full(tmp_path, [account(it) for it in range(1100)]))
    friday = [account(it, 5 if it % 100 == 0 else 100) for it in range(800, 1150)]
    counts = target.load(full(tmp_path, friday, FRIDAY), "--mirror")
    assert (counts["imported"], counts["kept"], counts["deleted"]) == (53, 297, 800)
    assert target.items() == friday

    def indexed_count(group):
        query = {"IndexName": "by-g", "KeyConditionExpression": "g = :g", **values(g=group)}
        return len(all_items(eu, "query", TableName=target.name, **query))

    eventually(lambda: (indexed_count("5 cents"), indexed_count("100 cents")) == (4, 346), "the index")


def test_mirror_compares_items_that_exceed_one_reply(target, tmp_path):
    target.load(full(tmp_path, [account(it) | item(pad="x" * 390_000) for it in range(20)]))
    friday = [account(it) for it in range(20)]
    target.load(full(tmp_path, friday, FRIDAY), "--mirror")
    assert target.items() == friday


def test_mirror_replaces_the_expiry_time(eu, target, tmp_path):
    eu.update_time_to_live(TableName=target.name, TimeToLiveSpecification={"Enabled": True, "AttributeName": "t"})
    later, earlier = item(t=int(time.time()) + 3600), item(t=int(time.time()) - 3600)
    target.load(full(tmp_path, [account(1) | later, account(2) | later]))
    target.load(full(tmp_path, [account(1) | earlier, account(2) | later], FRIDAY), "--mirror")
    eventually(lambda: target.items() == [account(2) | later], "the expiry")


def test_mirror_changes_nothing_for_a_damaged_export(target, tmp_path):
    target.load(full(tmp_path, [account(1), account(2)]))

    def rejects_after(damage, pattern, message):
        export = full(tmp_path, [account(1, 5), account(3)], FRIDAY)
        damage(next(export.glob(pattern)))
        target.rejects(export, message, "--mirror")

    last = "data/*-2.json.gz"
    rejects_after(lambda it: it.write_bytes(it.read_bytes()[:-6]), last, "-2.json.gz")
    rejects_after(lambda it: it.write_bytes(b""), last, "fewer items")
    rejects_after(lambda it: it.write_bytes(it.read_bytes() * 2), last, "more items")
    rejects_after(lambda it: it.unlink(), last, "is missing")
    rejects_after(lambda it: it.unlink(), "manifest-summary.json", "missing files cannot be detected")
    rejects_after(lambda it: it.write_text(it.read_text().splitlines()[0]), "manifest-files.json", "disagree")


def test_mirror_changes_nothing_for_an_export_of_another_table(eu, target, tmp_path):
    def rejects(items, message, **summary):
        target.rejects(full(tmp_path, items, **summary), message, "--mirror")

    eu.put_item(TableName=target.name, Item=account(1))
    rejects([account(1), account(2), item(id="other keys")], "line 2")
    rejects([account(1), account(1, 5)], "same key")
    rejects([account(2)], "none of the table's keys")
    rejects([], "none of the table's keys")
    rejects([account(1, 5)], "Other", tableArn="arn:aws:dynamodb:us-east-1:111122223333:table/Other")

    target.load(full(tmp_path, [account(1)]))
    other = full(tmp_path, [account(2)], tableId="2")
    target.load(other, "--keep-existing")
    target.rejects(other, "the ID 2", "--mirror")


def test_import_rejects_a_table_with_a_stream(cluster, eu, tmp_path):
    Table(cluster, eu, StreamSpecification=STREAM).rejects(full(tmp_path, [account(1)]), "has a stream", "--mirror")


@pytest.mark.parametrize("view, options", [("NEW_AND_OLD_IMAGES", []), ("NEW_IMAGE", ["--mirror"])])
def test_incremental_export_changes_only_its_items(target, view, options, tmp_path):
    target.load(full(tmp_path, [account(1), account(2), account(3)]))
    changes = [(account(1), account(1, 5)), (account(2), None), (None, account(4))]
    export = incremental(tmp_path, changes, view=view)
    for written in [(2, 1), (0, 0)]:
        counts = target.load(export, *options)
        assert (counts["imported"], counts["deleted"], counts["export_time"]) == (*written, TUESDAY)
        assert target.items() == [account(1, 5), account(3), account(4)]


def test_incremental_export_must_continue_the_last_import(target, tmp_path):
    first = incremental(tmp_path, [(None, account(2))])
    second = incremental(tmp_path, [(account(2), None)], TUESDAY, WEDNESDAY)
    target.rejects(first, "not known to match")
    monday = full(tmp_path, [account(1)])
    target.load(monday)
    target.rejects(second, f"matches the export of {MONDAY}")
    target.rejects(incremental(tmp_path, [], tableId="2"), "the ID 2")
    target.load(first)
    target.load(second)
    target.rejects(first, f"matches the export of {WEDNESDAY}")

    target.load(full(tmp_path, [account(1, 5)]), code=6)
    target.rejects(first, "not known to match")
    target.load(monday, "--mirror")
    target.empty()
    target.rejects(first, "was emptied")
