use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use super::*;
use crate::error::{Result, VALIDATION};
use crate::item::{Item, parse};
use crate::limits::{ATTRIBUTE_NAME_BYTES_MAX, EXPRESSION_DEPTH_MAX};

fn item() -> Item {
    parse(br#"{"n":{"N":"1"},"s":{"S":"amber"},"l":{"L":[{"N":"0"},{"N":"1"},{"N":"2"}]},"m":{"M":{"a.b":{"NS":["1","2"]}}}}"#).unwrap()
}

fn placeholders() -> Placeholders {
    let values = parse(br#"{":1":{"N":"1.0"},":9":{"N":"9"},":s":{"S":"am"},":set":{"NS":["2","1"]},":l":{"L":[]}}"#);
    let names = [("#dot".to_owned(), "a.b".to_owned())];
    Placeholders::new(Some(names.into()), values.ok(), &[("", true)]).unwrap()
}

fn holds(text: &str) -> Result<bool> {
    Condition::parse("ConditionExpression", text, &mut placeholders()).map(|it| it.holds(&item()))
}

fn updated(text: &str) -> Result<Item> {
    Update::parse(text, &mut placeholders())?.apply(&item())
}

fn projected(text: &str) -> Result<Item> {
    Projection::parse(text, &mut placeholders()).map(|it| it.apply(&item()))
}

const FACTS: [(&str, bool); 10] = [
    ("n = :1", true),
    ("gone <> :1", true),
    ("gone < :9", false),
    ("s > :1", false),
    ("size(s) BETWEEN :1 and :9", true),
    ("(n) IN (:9, l[1])", true),
    ("m.#dot = :set", true),
    ("contains(l, :9)", false),
    ("begins_with(s, :s)", true),
    ("attribute_exists(l[3])", false),
];

/// A random condition that relies on precedence, and its value.
fn random_condition(random: &mut StdRng, depth: u32) -> (String, bool) {
    let (mut text, mut any, mut all) = (String::new(), false, true);
    for position in 0..random.random_range(2..4) {
        if position > 0 && random.random() {
            (text, any, all) = (text + " OR ", any || all, true);
        } else if position > 0 {
            text += " AND ";
        }
        let (negates, (fact, mut value)) =
            (random.random::<bool>(), *FACTS.choose(random).unwrap());
        text += if negates { "NOT " } else { "" };
        if depth > 0 && random.random() {
            let inner = random_condition(random, depth - 1);
            (text, value) = (format!("{text}({})", inner.0), inner.1);
        } else {
            text += fact;
        }
        all &= value != negates;
    }
    (text, any || all)
}

#[test]
fn conditions_follow_the_precedence_of_their_operators() {
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..500 {
        let (text, value) = random_condition(&mut random, 2);
        assert_eq!(holds(&text), Ok(value), "{text}");
    }
}

#[test]
fn updates_refer_to_the_item_before_the_update() {
    let new = updated(
        "REMOVE l[0], l[2], l[3] SET l[7] = :9, l[5] = s, s = n, n = n - :9 DELETE m.#dot :set ADD z :1",
    );
    let expected = json!({"l": {"L": [{"N": "1"}, {"S": "amber"}, {"N": "9"}]}, "m": {"M": {}}, "n": {"N": "-8"}, "s": {"N": "1"}, "z": {"N": "1"}});
    assert_eq!(json!(new.unwrap()), expected);
}

#[test]
fn updates_that_only_remove_do_not_create_an_item() {
    let update = |text: &str| Update::parse(text, &mut placeholders()).unwrap();
    for (text, creates) in [
        ("REMOVE a, b", false),
        ("REMOVE m.a, l[0]", false),
        ("DELETE a :set", false),
        ("DELETE m.a :set", false),
        ("REMOVE a DELETE b :set", false),
        ("REMOVE a SET b = :1", true),
        ("DELETE a :set ADD b :1", true),
    ] {
        assert_eq!(update(text).creates_item(), creates, "{text}");
    }
    for (json, creates) in [
        ("{}", true),
        (r#"{"a":{"Action":"DELETE"}}"#, false),
        (r#"{"a":{"Action":"DELETE","Value":{"NS":["1"]}}}"#, false),
        (r#"{"a":{"Action":"DELETE"},"b":{"Value":{"N":"1"}}}"#, true),
    ] {
        let converted = parameters::update(parse(json.as_bytes()).unwrap()).unwrap();
        assert_eq!(converted.creates_item(), creates, "{json}");
    }
    // An item that exists must have the parent of the path.
    assert!(update("REMOVE m.a").apply(&Item::new()).is_err());
}

#[test]
fn updated_values_are_selected_by_position() {
    let list = |number: &str| json!({"l": {"L": [{"N": number}]}});
    for (text, old, new) in [
        ("REMOVE l[0]", list("0"), list("1")),
        ("REMOVE l[2]", list("2"), json!({})),
        ("REMOVE n", json!({"n": {"N": "1"}}), json!({})),
    ] {
        let update = Update::parse(text, &mut placeholders()).unwrap();
        let after = update.apply(&item()).unwrap();
        assert_eq!(json!(update.changed_parts(&item())), old, "{text}");
        assert_eq!(json!(update.changed_parts(&after)), new, "{text}");
    }
}

#[test]
fn update_functions_accept_functions_as_operands() {
    for (text, numbers) in [
        ("list_append(list_append(l, :l), l)", "012012"),
        ("list_append(:l, list_append(l, l))", "012012"),
        ("list_append(if_not_exists(z, :l), l)", "012"),
        ("if_not_exists(z, list_append(l, :l))", "012"),
    ] {
        let new = updated(&format!("SET z = {text}")).unwrap();
        let elements = Vec::from_iter(numbers.chars().map(|it| json!({"N": it})));
        assert_eq!(json!(new["z"]), json!({"L": elements}), "{text}");
    }
}

#[test]
fn projections_keep_the_order_of_lists_and_omit_empty_parents() {
    assert_eq!(
        json!(projected("l[2], l[0], l[9], m.gone, s[0]").unwrap()),
        json!({"l": {"L": [{"N": "0"}, {"N": "2"}]}})
    );
}

#[test]
fn invalid_expressions_name_their_problem() {
    for (error, problem) in [
        (holds("((n = :1))").err(), "redundant parentheses"),
        (holds("name = :1").err(), "reserved keyword: name"),
        (holds("name = ").err(), "Syntax error; token: \"<EOF>\""),
        (holds("n BETWEEN :9 AND :1").err(), "upper bound"),
        (holds("size(n)").err(), "used this way"),
        (holds("n < :l").err(), "operand type: L"),
        (updated("SET l[0] = :1, n = :1 REMOVE l").err(), "overlap"),
        (updated("SET n = :1 SET s = :1").err(), "only be used once"),
        (updated("SET gone.x = :1").err(), "invalid for update"),
        (updated("SET n = s + :1").err(), "incorrect data type"),
        (updated("ADD l :l").err(), "operand type: LIST"),
        (projected("l[0], l.a").err(), "conflict"),
        (
            projected("l[99999999999999999999]").err(),
            "allowable range",
        ),
    ] {
        assert!(
            error
                .as_ref()
                .is_some_and(|it| it.message.contains(problem)),
            "{problem}: {error:?}"
        );
    }
}

#[test]
fn attribute_names_have_the_same_limit_in_every_parameter() {
    for bytes in [ATTRIBUTE_NAME_BYTES_MAX, ATTRIBUTE_NAME_BYTES_MAX + 1] {
        let name = "a".repeat(bytes);
        let names = Names::from([("#a".to_owned(), name.clone())]);
        let filter = format!(r#"{{"{name}":{{"ComparisonOperator":"NULL"}}}}"#);
        let filter = parse(filter.as_bytes()).unwrap();
        let updates = format!(r#"{{"{name}":{{"Action":"DELETE"}}}}"#);
        let listed: parameters::AttributeNames = serde_json::from_value(json!([name])).unwrap();
        for error in [
            Placeholders::new(Some(names), None, &[("", true)]).err(),
            parameters::condition("scanFilter", Some(filter), &None).err(),
            parameters::update(parse(updates.as_bytes()).unwrap()).err(),
            parameters::projection(Some(&listed)).err(),
        ] {
            assert_eq!(
                error.map(|it| it.message.contains("name is too large")),
                (bytes > ATTRIBUTE_NAME_BYTES_MAX).then_some(true)
            );
        }
    }
}

#[test]
fn deep_expressions_do_not_exhaust_the_stack() {
    // Query builders nest each further term, up to the limit on operators.
    let chain = format!("{}n=:1{}", "(".repeat(149), " AND n=:1)".repeat(149));
    assert_eq!(holds(&chain), Ok(true));
    for opening in ["(", "NOT ", "size("] {
        let error = holds(&opening.repeat(4 * EXPRESSION_DEPTH_MAX)).unwrap_err();
        assert!(error.message.contains("nesting levels"), "{error:?}");
    }
}

/// `HANSA_EXPRESSIONS` raises the number of cases.
#[test]
fn damaged_expressions_are_evaluated_or_rejected() {
    let seeds = [
        "NOT ( n IN ( :1 , l [ 1 ] ) OR size ( s ) BETWEEN :1 AND :9 ) AND attribute_type ( m . #dot , :s )",
        "SET n = if_not_exists ( z , :1 ) + n , l = list_append ( l , :l ) ADD m . #dot :set",
        "REMOVE l [ 0 ] , s SET l [ 1 ] = ( :9 - n ) DELETE m . #dot :set",
        "contains ( s , :s ) OR n <> :1",
        "l [ 0 ] , m . #dot",
    ];
    let tokens: Vec<&str> = seeds
        .iter()
        .flat_map(|it| it.split(' '))
        .chain(["", "#", ":", "\u{e9}", "\u{1f600}", "\0"])
        .collect();
    let (mut random, mut accepted) = (StdRng::seed_from_u64(2), 0);
    let cases = std::env::var("HANSA_EXPRESSIONS").map_or(3000, |it| it.parse().unwrap());
    for _ in 0..cases {
        let mut words: Vec<&str> = seeds.choose(&mut random).unwrap().split(' ').collect();
        for _ in 0..random.random_range(1..3) {
            let at = random.random_range(0..words.len());
            words.splice(
                at..words.len().min(at + random.random_range(0..3)),
                [*tokens.choose(&mut random).unwrap()],
            );
        }
        let text = words.join(if random.random_ratio(1, 8) { "" } else { " " });
        for error in [
            holds(&text).err(),
            updated(&text).err(),
            projected(&text).err(),
        ] {
            accepted += usize::from(error.is_none());
            assert!(error.is_none_or(|it| it.kind == VALIDATION), "{text}");
        }
    }
    assert!(accepted > cases / 100, "{accepted}");
}
