//! The extraction of fields is part of the stored format. A change that fails these tests makes stored indexes wrong.

use std::ops::{Bound, RangeBounds};

use proptest::prelude::*;

use super::*;

fn json(pointer: &str, kind: FieldKind) -> IndexField {
    let source = Source::Json(pointer.to_owned());
    IndexField { source, kind }
}

fn index(matched: Vec<IndexField>, ordered: Vec<IndexField>) -> Index {
    Index {
        id: IndexId {
            keyspace: KeyspaceId(3),
            number: 7,
        },
        key_prefix: Bytes::new(),
        map_field: None,
        matched,
        ordered,
    }
}

fn row(key: &str) -> Row {
    Row::new(KeyspaceId(3), 1, key.as_bytes(), b"", None).unwrap()
}

fn extract(value: &[u8], pointer: &str, kind: FieldKind) -> Option<Vec<u8>> {
    let row = row("k");
    let fields = RowFields::new(&row, value).unwrap();
    fields
        .extract(&json(pointer, kind), ORDER_BYTES_MAX)
        .map(|it| it.into_owned())
}

fn number(text: &str) -> Option<Vec<u8>> {
    extract(format!("\"{text}\"").as_bytes(), "", FieldKind::Number)
}

#[test]
fn a_value_is_invalid_json_if_that_hides_a_field() {
    let index = index(vec![json("/a", FieldKind::String)], Vec::new());
    for (value, is_invalid) in [
        (r#"{"a":"x","b":NaN}"#, true),
        (r#"{"a":"x\ud83d"}"#, true),
        (r#"{"a":"x\ud83d\ude00","b":"\ud83d"}"#, false),
        (r#"{"b":1}"#, false),
    ] {
        let found = index.is_invalid_json(&row("k"), value.as_bytes());
        assert_eq!(found, is_invalid, "{value}");
    }
}

#[test]
fn a_field_has_a_wrong_type_if_it_is_present_but_cannot_be_indexed() {
    let index = index(
        vec![json("/a", FieldKind::String)],
        vec![json("/n", FieldKind::Number)],
    );
    let long = format!(r#"{{"a":"{}"}}"#, "x".repeat(MATCH_BYTES_MAX + 1));
    for (value, expected) in [
        (r#"{"a":"x","n":"7"}"#, None),
        (r#"{"a":null,"b":4711}"#, None),
        (r#"{"a":4711,"b":NaN}"#, None),
        (r#"{"a":"\ud83d"}"#, None),
        (r#"{"a":4711}"#, index.matched.first()),
        (r#"{"a":true}"#, index.matched.first()),
        (r#"{"a":["x"]}"#, index.matched.first()),
        (&long, index.matched.first()),
        (r#"{"n":"seven"}"#, index.ordered.first()),
    ] {
        let found = index.wrongly_typed_field(&row("k"), value.as_bytes());
        assert_eq!(found, expected, "{value}");
    }
}

#[test]
fn json_pointers_find_these_strings() {
    let cases: [(&str, &str, Option<&str>); 18] = [
        (r#" { "a" : "x" } "#, "/a", Some("x")),
        (r#"{"a":"first","a":"last"}"#, "/a", Some("last")),
        (r#"{"a":{"b":"x"},"a":{}}"#, "/a/b", None),
        (r#"{"z":{"a":"inner"},"a":"outer"}"#, "/a", Some("outer")),
        (
            r#"{"\u0061":"\u00e9\n\/\"\ud83d\ude00"}"#,
            "/a",
            Some("\u{e9}\n/\"\u{1f600}"),
        ),
        (r#"{"a":"\ud83d"}"#, "/a", None),
        (r#"{"a":"x","b":"\ud83d"}"#, "/a", Some("x")),
        (r#"{"a/b":{"~1":"x"}}"#, "/a~1b/~01", Some("x")),
        (r#"{"":{"":"x"}}"#, "//", Some("x")),
        (r#"{"a":[[1],"x"]}"#, "/a/1", Some("x")),
        (r#"{"a":[0,"x"]}"#, "/a/01", None),
        (r#"{"a":["x"]}"#, "/a/-", None),
        (r#"{"0":"x"}"#, "/0", Some("x")),
        (r#""x""#, "", Some("x")),
        (r#"{"a":""}"#, "/a", Some("")),
        (r#"{"a":1}"#, "/a", None),
        (r#"{"a":true}"#, "/a", None),
        (r#"{"a":"x"}"#, "/a/", None),
    ];
    for (value, pointer, expected) in cases {
        let found = extract(value.as_bytes(), pointer, FieldKind::String);
        assert_eq!(
            found.as_deref(),
            expected.map(str::as_bytes),
            "{pointer} in {value}"
        );
    }
}

#[test]
fn a_value_that_is_not_json_has_no_fields() {
    let with = |other: &[u8]| [br#"{"a":"x","b":"#, other, b"}"].concat();
    let nested = |depth: usize| with(&[vec![b'['; depth], vec![b']'; depth]].concat());
    let invalid: [&[u8]; 15] = [
        b"",
        b"01",
        b"1.",
        b".5",
        b"+1",
        b"1e",
        b"NaN",
        b"tru",
        b"[1,]",
        b"{1:2}",
        b"1}{",
        b"\"\\x\"",
        b"\"\\u12g4\"",
        b"\"\n\"",
        b"\"\xff\"",
    ];
    for value in invalid
        .map(with)
        .into_iter()
        .chain([nested(128), nested(500_000)])
    {
        assert_eq!(extract(&value, "/a", FieldKind::String), None);
    }
    for value in [with(b"-0.5E+3"), with(b"[null, false, {}]"), nested(127)] {
        assert_eq!(extract(&value, "/a", FieldKind::String).unwrap(), b"x");
    }
}

#[test]
fn numbers_have_these_encodings() {
    for zero in ["0", "-0", "0.000", "0e999"] {
        assert_eq!(number(zero).unwrap(), [2]);
    }
    for start in ["0e", "-0.0E+", "0e-"] {
        let zero = format!("{start}{}", "9".repeat(40));
        assert_eq!(
            extract(zero.as_bytes(), "", FieldKind::Number).unwrap(),
            [2]
        );
        assert_eq!(number(start), None);
        assert_eq!(number(&format!("{zero}x")), None);
    }
    assert_eq!(number(&format!("1e{}2", "0".repeat(40))), number("100"));
    for text in ["123", "123.0", "+0123", "1.23e2", "12300E-2"] {
        assert_eq!(number(text).unwrap(), [3, 132, 13, 31, 0]);
    }
    assert_eq!(number("-.5").unwrap(), [1, !129, !51, 255]);
    assert_eq!(extract(b"123", "", FieldKind::Number), number("123"));
    let nines = |count| "9".repeat(count);
    for valid in [
        "1e-130",
        "9.9e125",
        &nines(38),
        &format!("{}000", nines(38)),
    ] {
        assert!(number(valid).is_some(), "{valid}");
    }
    for invalid in [
        "",
        "-",
        ".",
        "1e",
        "--1",
        " 1",
        "0x10",
        "1e-131",
        "1e126",
        "1e99999999999",
        &nines(39),
    ] {
        assert_eq!(number(invalid), None, "{invalid}");
    }
}

#[test]
fn base64_is_decoded_and_long_fields_are_not_indexed() {
    assert_eq!(
        extract(br#""/wA=""#, "", FieldKind::Base64).unwrap(),
        [0xff, 0]
    );
    assert_eq!(extract(br#""/wA""#, "", FieldKind::Base64), None);
    let of_length = |bytes| {
        extract(
            format!("\"{}\"", "x".repeat(bytes)).as_bytes(),
            "",
            FieldKind::String,
        )
    };
    assert!(of_length(ORDER_BYTES_MAX).is_some());
    assert_eq!(of_length(ORDER_BYTES_MAX + 1), None);
}

#[test]
fn an_entry_has_this_storage_key() {
    let index = index(vec![], vec![json("/n", FieldKind::Number)]);
    // The key and the hash of the empty input are the first test vector of SipHash 2-4.
    let stored = StoredIndex::new(index, (0x0706_0504_0302_0100, 0x0f0e_0d0c_0b0a_0908));
    let entry = stored.entry_of(&row("k"), br#"{"n":5}"#).unwrap();
    let parts: [&[u8]; 4] = [
        &[0, 3, 0xff, 0xff, 0, 0, 0, 7],
        &0x726f_db47_dd0e_0e31_u64.to_be_bytes(),
        &[1, 3, 130, 51, 0, 0xff, 0, 1],
        &[0, 3, 0, 0, b'k', 0, 1, 0, 1],
    ];
    assert_eq!(entry, parts.concat());
    assert_eq!(stored.row_of(&entry), Some(row("k")));
    assert_eq!(Row::from_bytes(entry), None);
}

#[test]
fn an_index_covers_only_its_key_prefix_and_its_map_field() {
    let whole = IndexField {
        source: Source::Value,
        kind: FieldKind::Bytes,
    };
    let mut index = Index {
        key_prefix: "eu/".into(),
        ..index(vec![whole], vec![])
    };
    assert!(index.key_of(&row("eu/1"), b"x").is_some());
    assert_eq!(index.key_of(&row("us/1"), b"x"), None);
    assert_eq!(
        index.key_of(&Row::internal(row("k").shard(), b"eu/"), b"x"),
        None
    );
    index.map_field = Some("mail".into());
    let has_entry = |name: &'static str, field_type| {
        let field = crate::key::Field {
            name: name.into(),
            field_type,
            element: Bytes::new(),
        };
        let row = Row::new(KeyspaceId(3), 1, b"eu/1", b"", Some(&field.encode())).unwrap();
        index.key_of(&row, b"x").is_some()
    };
    assert!(has_entry("mail", FieldType::Register));
    assert!(!has_entry("name", FieldType::Register) && !has_entry("mail", FieldType::Flag));
}

#[test]
fn invalid_definitions_and_criteria_are_rejected() {
    let number = || json("/n", FieldKind::Number);
    for fields in [
        vec![],
        vec![number(); 5],
        vec![json("n", FieldKind::String)],
        vec![json("/~2", FieldKind::String)],
    ] {
        assert!(index(fields, vec![]).validate().is_err());
    }
    let index = index(vec![number()], vec![number()]);
    assert_eq!(index.validate(), Ok(()));
    let (one, word, two) = (["1".into()], ["x".into()], ["1".into(), "2".into()]);
    let valid = Criteria {
        matched: &one,
        fixed: &[],
        prefix: b"",
        bounds: (Bound::Unbounded, Bound::Unbounded),
    };
    let from = |text: &'static [u8]| (Bound::Included(text), Bound::Unbounded);
    for (criteria, part) in [
        (
            Criteria {
                matched: &two,
                ..valid
            },
            "match",
        ),
        (
            Criteria {
                matched: &word,
                ..valid
            },
            "match",
        ),
        (
            Criteria {
                fixed: &two,
                ..valid
            },
            "order",
        ),
        (
            Criteria {
                prefix: b"1",
                ..valid
            },
            "prefix",
        ),
        (
            Criteria {
                bounds: from(b"x"),
                ..valid
            },
            "range",
        ),
        (
            Criteria {
                bounds: from(b"1"),
                fixed: &one,
                ..valid
            },
            "range",
        ),
    ] {
        assert_eq!(index.select(criteria).unwrap_err().part, part);
    }
}

fn bound() -> impl Strategy<Value = Bound<i32>> {
    (0..3, -30..30).prop_map(|(kind, at)| {
        [Bound::Unbounded, Bound::Included(at), Bound::Excluded(at)][kind as usize]
    })
}

proptest! {
    #[test]
    fn encoded_numbers_sort_by_value(a in -2000_i128..2000, b in -2000_i128..2000, x in 0_u32..6, y in 0_u32..6) {
        let encoded = |digits: i128, exponent: u32| number(&format!("{digits}e{}", i64::from(exponent) - 3)).unwrap();
        prop_assert_eq!(encoded(a, x).cmp(&encoded(b, y)), (a * 10_i128.pow(x)).cmp(&(b * 10_i128.pow(y))));
    }

    #[test]
    fn a_selection_has_exactly_the_rows_within_its_bounds(lower in bound(), upper in bound(), value in -30..30, group in "a?b?") {
        let index = index(vec![], vec![json("/g", FieldKind::String), json("/n", FieldKind::Number)]);
        let texts = (lower.map(|it| it.to_string()), upper.map(|it| it.to_string()));
        let bounds = (texts.0.as_ref().map(String::as_bytes), texts.1.as_ref().map(String::as_bytes));
        let selection = index.select(Criteria { matched: &[], fixed: &["a".into()], prefix: b"", bounds }).unwrap();
        let key = index.key_of(&row("k"), format!(r#"{{"g":"{group}","n":{value}}}"#).as_bytes()).unwrap();
        prop_assert_eq!(selection.range.contains(&key.position), group == "a" && (lower, upper).contains(&value));
        prop_assert_eq!(index.position_of(&[group.into(), value.to_string().into()], &row("k")).unwrap(), key.position);
    }

    #[test]
    fn parsing_fragments_of_json_never_panics(text in r#"(\{|\}|\[|\]|"a"|"|:|,|\\u|\\|d83d|1|e|-| ){0,12}"#) {
        let found = extract(text.as_bytes(), "/a", FieldKind::String);
        let is_object = text.trim_start().starts_with('{');
        prop_assert!(found.is_none() || is_object);
    }
}
