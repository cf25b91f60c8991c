//! `kv import`: input formats, write order, and the report after an import stops early.

use std::io::Write as _;
use std::process::Stdio;
use std::time::Duration;

use hansa_client::Applied;
use hansa_client::fake::Fault;
use rustix::process::{Pid, Signal, kill_process};

use super::{World, code, err, json, out};

const EXPORTED: [&str; 2] = [
    r#"{"keyspace":"profiles","key":"1","op":"put","value":"K\u00f6ln"}"#,
    r#"{"keyspace":"stock","key":"2","op":"incr","amount":5}"#,
];

/// Imports a file into a new cluster, and returns the cluster's contents.
fn imported(file: &[u8], more: &[&str]) -> String {
    let world = World::new();
    let import = world.fed(&[&["kv", "import", "-"], more].concat(), file);
    let shown = String::from_utf8_lossy(file);
    assert_eq!(code(&import), 0, "{}{shown}", err(&import));
    let exported = world.run(&["kv", "export", "profiles", "stock", "carts"]);
    out(&exported).to_owned()
}

fn utf16(text: &str) -> Vec<u8> {
    let units = "\u{feff}".encode_utf16().chain(text.encode_utf16());
    units.flat_map(u16::to_le_bytes).collect()
}

#[test]
fn import_accepts_json_in_any_formatting() {
    let lines = EXPORTED.join("\n");
    let wanted = imported(lines.as_bytes(), &[]);
    assert_eq!(wanted.lines().count(), 2, "{wanted}");
    let pretty = EXPORTED.map(|line| format!("{:#}", json(line)));
    for file in [
        utf16(&lines.replace('\n', "\r\n")),
        format!("[{}]", EXPORTED.join(",")).into_bytes(),
        format!("[\n{}\n]\n", pretty.join(",\n")).into_bytes(),
        pretty.join("\n").into_bytes(),
        lines.replace('5', "\"5\"").into_bytes(),
    ] {
        assert_eq!(imported(&file, &[]), wanted);
    }
}

#[test]
fn array_entries_are_reported_by_their_position() {
    let world = World::new();
    let file = format!(
        "[{}, {{\"keyspace\":\"profiles\"}}, {}]",
        EXPORTED[0], EXPORTED[1]
    );
    let stopped = world.fed(&["kv", "import", "-"], file.as_bytes());
    assert_eq!(code(&stopped), 6);
    for part in [
        "standard input, entry 2: ",
        "1 not applied (entry 2)",
        "--lines 2-",
    ] {
        assert!(err(&stopped).contains(part), "{}", err(&stopped));
    }
}

const TABLE: &str = "id,name,price,note\n1,Anna,12.5,\"a, b\"\n2,\"say \"\"hi\"\"\",7,\n";

#[test]
fn a_table_imports_identically_from_every_csv_dialect_and_encoding() {
    let columns = ["--keyspace", "profiles", "--key", "id"];
    let wanted = imported(TABLE.as_bytes(), &columns);
    let value = json(wanted.lines().next().unwrap())["value"].clone();
    assert_eq!(
        value,
        r#"{"id":"1","name":"Anna","note":"a, b","price":"12.5"}"#
    );

    let semicolons = "id;name;price;note\r\n1;Anna;12.5;a, b\r\n2;\"say \"\"hi\"\"\";7;\r\n";
    let tabs = "id\tname\tprice\tnote\r\n1\tAnna\t12.5\ta, b\r\n2\t\"say \"\"hi\"\"\"\t7\t\r\n";
    for file in [
        format!("\u{feff}{TABLE}").into_bytes(),
        TABLE.replace('\n', "\r").into_bytes(),
        semicolons.as_bytes().to_vec(),
        format!("sep=;\r\n{semicolons}").into_bytes(),
        utf16(tabs),
        format!("Customers,,,\n\"March, 2024\"\n\n{TABLE}").into_bytes(),
        "name, id, price, note\nAnna, 1, 12.5, \"a, b\"\n\"say \"\"hi\"\"\", 2, 7, \n".into(),
        // The next three files have an empty column, empty rows, and a repeated header (as after `cat a.csv b.csv`).
        TABLE.replace('\n', ",\n").into_bytes(),
        TABLE.replace("2,", "\n,,,\n2,").into_bytes(),
        TABLE.replace("2,", "id,name,price,note\n2,").into_bytes(),
        "note,price,name,id\n\"a, b\",12.5,Anna,1\n,7,\"say \"\"hi\"\"\",2\n".into(),
    ] {
        assert_eq!(
            imported(&file, &columns),
            wanted,
            "{}",
            String::from_utf8_lossy(&file)
        );
    }
    let comma = semicolons.replace("12.5", "12,5");
    assert_eq!(
        imported(
            comma.as_bytes(),
            &[&columns[..], &["--cells", "comma"]].concat()
        ),
        wanted
    );
    let latin = b"id;name\n1;K\xf6ln\n";
    let latin = imported(
        latin,
        &[&columns[..], &["--value", "Name", "--encoding", "latin1"]].concat(),
    );
    assert_eq!(json(&latin)["value"], "K\u{f6}ln");
}

/// Imports a file into `profiles` by its column `id`, and returns the rows as `key=value`.
fn imported_by_id(file: &str, more: &[&str]) -> Vec<String> {
    let options = [&["--keyspace", "profiles", "--key", "id"], more].concat();
    let row = |line: &str| {
        let write = json(line);
        let text = |field: &str| write[field].as_str().unwrap().to_owned();
        format!("{}={}", text("key"), text("value"))
    };
    let mut rows: Vec<String> = imported(file.as_bytes(), &options)
        .lines()
        .map(row)
        .collect();
    rows.sort_unstable();
    rows
}

#[test]
fn import_converts_only_the_chosen_columns_and_never_keys() {
    let table = "id;part;price\n1.100;2.200;12,50\n1100;7;3\n";
    assert_eq!(
        imported_by_id(table, &["--cells", "comma"]),
        [
            r#"1.100={"id":"1.100","part":"2200","price":"12.50"}"#,
            r#"1100={"id":"1100","part":"7","price":"3"}"#
        ]
    );
    assert_eq!(
        imported_by_id(table, &["--cells", "comma", "--convert", "price"])[0],
        r#"1.100={"id":"1.100","part":"2.200","price":"12.50"}"#
    );
    let options = [
        "--keyspace",
        "carts",
        "--key",
        "id",
        "--sort",
        "price",
        "--element",
        "part",
        "--cells",
        "comma",
    ];
    let shown = imported(table.as_bytes(), &options);
    for part in [r#""element":"2.200""#, r#""sort":"12,50""#] {
        assert!(shown.contains(part), "{shown}");
    }
}

#[test]
fn import_stores_ordinary_cells_unchanged() {
    let value = ["--value", "v"];
    assert_eq!(
        imported_by_id("id,v\n1, Anna\n2,TRUE\n3,31.01.2024\n", &value),
        ["1= Anna", "2=TRUE", "3=31.01.2024"]
    );
    assert_eq!(
        imported_by_id("id\tv\n1\t\"Big sale\n2\tTea\n3\tScreen 12\"\n", &value),
        ["1=\"Big sale", "2=Tea", "3=Screen 12\""]
    );
    assert_eq!(
        imported_by_id("\"Report,today\nid,v\n1,a\n", &["--skip-lines", "1"]),
        [r#"1={"id":"1","v":"a"}"#]
    );
    assert_eq!(imported_by_id("[no],id,v\n7,1,a\n", &value), ["1=a"]);
}

#[test]
fn import_reads_plain_json_records() {
    let records = [
        r#"{"id":9007199254740993,"home":{"town":"Lyon","zip":69001}}"#,
        r#"{"home":"Oslo","id":"ada"}"#,
    ];
    for file in [
        records.join("\n"),
        format!("[\n  {}\n]", records.join(",\n  ").replace(':', ": ")),
    ] {
        assert_eq!(
            imported_by_id(&file, &[]),
            [
                format!("9007199254740993={}", records[0]),
                format!("ada={}", records[1])
            ]
        );
        assert_eq!(
            imported_by_id(&file, &["--value", "home"]),
            [
                r#"9007199254740993={"town":"Lyon","zip":69001}"#,
                "ada=Oslo"
            ]
        );
    }
    let without_key = World::new().fed(&["kv", "import", "-"], records[0].as_bytes());
    assert!(
        err(&without_key).contains("--key FIELD"),
        "{}",
        err(&without_key)
    );
}

/// Runs an import from a file and from a pipe. Both must be rejected with these words, and write nothing.
fn assert_rejected(input: &str, options: &str, parts: &[&str]) {
    let world = World::new();
    std::fs::write(world.folder.path().join("input"), input).unwrap();
    let options: Vec<&str> = options.split(' ').collect();
    let command = |file: &'static str| [&["kv", "import", file][..], &options[..]].concat();
    for rejected in [
        world.run(&command("input")),
        world.fed(&command("-"), input.as_bytes()),
    ] {
        assert_eq!(code(&rejected), 2, "{input}: {}", err(&rejected));
        for part in parts {
            assert!(err(&rejected).contains(part), "{part}: {}", err(&rejected));
        }
    }
    assert_eq!(world.cluster.executed(), 0);
}

const BY_ID: &str = "--keyspace profiles --key id";

const SAME_KEYS: &str = "id,v\n1,a\n2,b\n1,c\n1,d\n";

#[test]
fn import_rejects_records_with_the_same_key_before_any_write() {
    let lines = "line 4 repeats line 2, line 5 repeats line 4.";
    assert_rejected(SAME_KEYS, BY_ID, &[lines, "--sort", "--last-wins"]);
    assert_rejected(
        r#"[{"id":7},{"id":"7"}]"#,
        BY_ID,
        &["entry 2 repeats entry 1"],
    );
    assert_eq!(imported_by_id(SAME_KEYS, &["--sort", "v"]).len(), 4);
    assert_eq!(imported_by_id(SAME_KEYS, &["--lines", "2-3"]).len(), 2);
}

#[test]
fn import_with_last_wins_writes_and_counts_only_the_last_record_of_a_key() {
    let world = World::new();
    let import = format!("kv import - {BY_ID} --value v --last-wins -o json");
    let import: Vec<&str> = import.split(' ').collect();
    let report = json(out(&world.fed(&import, SAME_KEYS.as_bytes())));
    assert_eq!(report, json(r#"{"imported":2,"overwritten":2}"#));
    assert_eq!(world.cluster.executed(), 2);
    assert_eq!(out(&world.run(&["kv", "get", "profiles", "1"])), "d");
}

#[test]
fn import_adds_the_amounts_and_elements_of_records_with_the_same_key() {
    let table = b"id,v\n1,5\n1,7\n1,5\n";
    let stock = imported(
        table,
        &["--keyspace", "stock", "--key", "id", "--amount", "v"],
    );
    assert_eq!(json(&stock)["amount"], 17);
    let carts = imported(
        table,
        &["--keyspace", "carts", "--key", "id", "--element", "v"],
    );
    assert_eq!(carts.lines().count(), 2, "{carts}");
}

#[test]
fn import_names_a_totals_row_before_any_write_and_can_skip_or_import_it() {
    let table = "id,v\nTEA,5\nINK,7\nTotal,12\n,\n";
    let parts = [
        "line 4",
        "`Total,12`",
        "--last-row skip",
        "--last-row import",
    ];
    assert_rejected(table, BY_ID, &parts);
    assert_rejected(table, "--keyspace stock --key id --amount v", &parts);
    assert_rejected(&table.replace("Total", ""), BY_ID, &["--last-row skip"]);
    assert_eq!(imported_by_id(table, &["--last-row", "skip"]).len(), 2);
    assert_eq!(imported_by_id(table, &["--last-row", "import"]).len(), 3);
    assert_eq!(imported_by_id(&table.replace("Total", "PEN"), &[]).len(), 3);

    let with_footer = format!("{table}Average,6\n");
    assert_rejected(&with_footer, BY_ID, &["line 4", "--lines"]);
    assert_eq!(imported_by_id(&with_footer, &["--lines", "2-3"]).len(), 2);
    assert_eq!(
        imported_by_id(&with_footer.replace("12", "40"), &[]).len(),
        4
    );
}

#[test]
fn import_rejects_quotes_that_have_two_meanings() {
    for table in [
        "id,v\n1,\"Big sale\n2,Screen 12\"\n",
        "id\tv\n1\t\"Hamlet\"\n",
    ] {
        assert_rejected(table, BY_ID, &["line 2", "--quotes csv", "--quotes none"]);
    }
}

#[test]
fn import_does_not_end_silently_at_an_invalid_line_that_is_not_selected() {
    let rest = imported_by_id("id,v\n1,a,b\n2,c\n", &["--value", "v", "--lines", "3-"]);
    assert_eq!(rest, ["2=c"]);
    let options = format!("{BY_ID} --lines 3-");
    assert_rejected("id,v\n1,\"a\"b\n2,c\n", &options, &["line 2"]);
    assert_rejected(r#"[{"id":1},7,{"id":3}]"#, &options, &["entry 2"]);
}

#[test]
fn import_rejects_an_export_of_several_keyspaces_for_one_keyspace() {
    let parts = ["line 2", "`profiles` and of `stock`"];
    assert_rejected(&EXPORTED.join("\n"), "--keyspace counters", &parts);
}

#[test]
fn column_options_select_the_write_for_each_row() {
    let table = "Article;Day;Pieces\nTEA;mon;1.200\nINK;mon;-3\n";
    let stock = [
        "--keyspace",
        "stock",
        "--key",
        "article",
        "--sort",
        "day",
        "--amount",
        "pieces",
    ];
    let shown = imported(
        table.as_bytes(),
        &[&stock[..], &["--cells", "comma"]].concat(),
    );
    assert!(shown.contains(r#""amount":1200,"key":"TEA""#), "{shown}");
    assert!(shown.contains(r#""amount":-3,"key":"INK""#), "{shown}");
    let carts = [
        "--keyspace",
        "carts",
        "--key",
        "Day",
        "--element",
        "Article",
    ];
    let shown = imported(table.as_bytes(), &carts);
    assert!(
        shown.contains(r#""element":"TEA""#) && shown.contains(r#""element":"INK""#),
        "{shown}"
    );
}

#[test]
fn an_ambiguous_table_is_rejected_with_a_line_number_before_any_write() {
    let world = World::new();
    let import = [
        "kv",
        "import",
        "table",
        "--keyspace",
        "profiles",
        "--key",
        "id",
    ];
    let long_key = format!("id,name\n1,Anna\n{},Bert\n", "x".repeat(4097));
    for (table, more, parts) in [
        (
            "id;price\n1;7\n2;12,5\n",
            &[][..],
            ["line 3: column `price`: `12,5`", "12.5 with --cells comma"],
        ),
        (
            "id;price\n1;1.250\n",
            &[],
            ["line 2", "1250 with --cells comma"],
        ),
        (
            "id,name\n1,\"a\"b\"c\"\n",
            &[],
            ["line 2", "after the closing quote"],
        ),
        (
            "id;price\n1;7\n",
            &["--cells", "comma", "--convert", "price,id"],
            ["column `id` is a key", "--convert"],
        ),
        (
            long_key.as_str(),
            &[],
            ["line 3", "has 4097 bytes, but the limit is 4096"],
        ),
        (
            "[{\"id\":1},{\"ID\":2}]",
            &[],
            ["entry 2: there is no field `id`", "`ID`"],
        ),
        (
            "{\"id\":1}",
            &["--cells", "comma"],
            ["contains JSON", "--cells"],
        ),
        ("id,name\n1.0,Anna\n", &[], ["line 2", "may be 1"]),
        (
            "id,ean\n1,4.00638E+12\n",
            &[],
            ["line 2", "may have lost digits"],
        ),
        ("id,name\n,Anna\n", &[], ["line 2", "the key is missing"]),
        (
            "id,name\n1,Anna, of Visby\n",
            &[],
            [
                "line 2: the row has 3 cells, but the header has 2",
                "quotes",
            ],
        ),
        (
            "id,name\n1,\"Anna\n2,Bert\n",
            &[],
            ["line 2", "a quote is not closed"],
        ),
        (
            "Customers\nnumber,name\n1,Anna\n",
            &[],
            ["line 2: there is no column `id`", "`number`, `name`"],
        ),
        (
            "Exported,today\nid,name\n1,Anna\n",
            &[],
            ["line 1", "--skip-lines 1"],
        ),
        (
            "id,name,name\n1,Anna,Visby\n",
            &[],
            ["line 1", "2 columns are called `name`"],
        ),
        (
            "id,name\n1,Anna\n",
            &["--value", "town"],
            ["no column `town`", "`id`, `name`"],
        ),
    ] {
        std::fs::write(world.folder.path().join("table"), table).unwrap();
        let refused = world.run(&[&import[..], more].concat());
        assert_eq!(code(&refused), 2, "{table}: {}", err(&refused));
        for part in parts {
            assert!(err(&refused).contains(part), "{part}: {}", err(&refused));
        }
    }
    std::fs::write(world.folder.path().join("table"), b"id,name\n1,K\xf6ln\n").unwrap();
    let refused = world.run(&import);
    assert!(
        err(&refused).contains("--encoding windows-1252"),
        "{}",
        err(&refused)
    );
    let untold = world.run(&import[..3]);
    assert!(
        err(&untold).contains("--keyspace and --key"),
        "{}",
        err(&untold)
    );
    assert_eq!(world.cluster.executed(), 0);
}

fn put(key: &str) -> String {
    format!("{{\"keyspace\":\"profiles\",\"key\":\"{key}\",\"op\":\"put\",\"value\":\"v\"}}\n")
}

fn terminate(child: &std::process::Child) {
    kill_process(Pid::from_child(child), Signal::TERM).unwrap();
}

#[test]
fn a_signal_stops_an_import_with_the_same_report_as_a_failed_line() {
    let world = World::new();
    let mut command = world.command(&["kv", "import", "-", "-o", "json"]);
    let pipes = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = pipes.spawn().unwrap();
    // Keep the input open, to check that the import stops waiting for lines after the signal.
    let mut input = child.stdin.take().unwrap();
    input
        .write_all(["a", "b", "c"].map(put).concat().as_bytes())
        .unwrap();
    world.wait_for(3, &mut child);
    terminate(&child);
    let stopped = child.wait_with_output().unwrap();
    assert_eq!(code(&stopped), 6, "{}", err(&stopped));
    let error = &json(err(&stopped))["error"];
    assert_eq!(
        (&error["reason"], &error["applied"]),
        (&"INTERRUPTED".into(), &"partly".into())
    );
    assert_eq!(
        (&error["lines"]["applied"], &error["lines"]["rest"]),
        (&3.into(), &"4-".into())
    );

    let all = ["a", "b", "c", "d", "e"].map(put).concat();
    let rest = world.fed(&["kv", "import", "-", "--lines", "4-"], all.as_bytes());
    assert_eq!(out(&rest), "imported 2\n");
    assert_eq!(world.cluster.executed(), 5);
}

#[test]
fn a_write_interrupted_by_a_signal_is_reported_as_maybe_applied() {
    let world = World::new();
    world.cluster.nodes[1].fault(Fault::Delay(Duration::from_secs(60)));
    let mut command = world.command(&["kv", "incr", "stock", "TEA"]);
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    world.wait_for(1, &mut child);
    terminate(&child);
    let stopped = child.wait_with_output().unwrap();
    assert_eq!(code(&stopped), 4, "{}", err(&stopped));
    assert!(
        err(&stopped).contains("applied: maybe"),
        "{}",
        err(&stopped)
    );
}

#[test]
fn an_import_stops_reading_after_a_write_with_an_unknown_outcome() {
    let world = World::new();
    world.refuse("UNKNOWN_OUTCOME", Applied::Maybe);
    let lines = ["a", "b", "b", "b"].map(put).concat() + &put("c");
    let import = ["kv", "import", "-", "--concurrency", "1"];
    let stopped = world.fed(&import, lines.as_bytes());
    assert_eq!(code(&stopped), 4, "{}", err(&stopped));
    assert!(
        err(&stopped).contains("1 unknown (line 1), read up to line 1"),
        "{}",
        err(&stopped)
    );
}

/// Imports 300 increments of one counter, and returns the command's output. The first batch gets `fault`.
fn import_increments(world: &World, fault: Fault) -> std::process::Output {
    // The first four lines are sent alone. The other lines form batches while those replies are delayed.
    let delays = std::iter::repeat_n(Fault::Delay(Duration::from_millis(500)), 4);
    for fault in delays.chain([fault]) {
        world.cluster.nodes[1].fault(fault);
    }
    let lines = format!("{}\n", EXPORTED[1]).repeat(300);
    world.fed(&["kv", "import", "-"], lines.as_bytes())
}

#[test]
fn import_sends_batches_and_repeats_none_of_their_writes() {
    let world = World::new();
    let import = import_increments(&world, Fault::BreakAfter);
    assert_eq!(out(&import), "imported 300\n", "{}", err(&import));
    assert_eq!(world.cluster.executed(), 300);
    assert!(world.cluster.seen().len() < 50);
}

#[test]
fn import_reports_each_line_of_a_batch_with_an_unknown_outcome() {
    let world = World::new();
    let lost = Fault::Refuse {
        reason: "UNKNOWN_OUTCOME",
        code: 2,
        applied: Applied::Maybe,
        retry_after_ms: 0,
    };
    let import = import_increments(&world, lost);
    let report = err(&import);
    assert_eq!(code(&import), 4, "{report}");
    let applied = world.cluster.executed();
    let counts = format!("{applied} applied, {} not applied", 300 - 16 - applied);
    assert!(
        report.contains(&counts) && report.contains("16 unknown"),
        "{report}"
    );
    let ids = report
        .lines()
        .filter_map(|it| it.strip_prefix("  line ")?.split_once(": --request-id "));
    let ids: std::collections::BTreeSet<_> = ids.map(|it| it.1).collect();
    assert_eq!(ids.len(), 16, "{report}");
}

#[test]
fn import_applies_all_lines_before_a_bad_line_of_a_pipe() {
    let world = World::new();
    let lines = format!("{}\n", EXPORTED[1]).repeat(300) + "{}\n";
    let import = world.fed(&["kv", "import", "-"], lines.as_bytes());
    assert!(err(&import).contains("300 applied"), "{}", err(&import));
    assert_eq!(world.cluster.executed(), 300);
}

#[test]
fn dynamodb_import_uses_the_given_region() {
    for region in ["us-east", "eu-central"] {
        let world = World::new();
        let data = world.folder.path().join("export/data");
        std::fs::create_dir_all(&data).unwrap();
        std::fs::write(data.join("items.json.gz"), "").unwrap();
        let command = ["dynamodb", "import", "Orders", "export", "--region", region];
        let import = world.run(&[&command[..], &["--without-manifests"]].concat());
        assert!(err(&import).contains("does not exist"), "{}", err(&import));
        assert_eq!(world.cluster.seen()[0].node, format!("{region}-1"));
    }
}
