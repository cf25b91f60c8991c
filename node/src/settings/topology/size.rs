//! Rejects a topology file that is too complex to be valid, before the parser builds a tree of several hundred times its size.

use toml_parser::Source;
use toml_parser::lexer::TokenKind;

use crate::limits::{KEYSPACES_MAX, NODES_MAX, TOPOLOGY_TABLES_MAX, TOPOLOGY_WORDS_MAX};
use crate::settings::Problem;

/// Counts the tokens of a file, which does not allocate memory.
pub(super) fn check(text: &str) -> Result<(), Problem> {
    let (mut tables, mut words) = (0, 0);
    for token in Source::new(text).lex() {
        match token.kind() {
            TokenKind::LeftSquareBracket | TokenKind::LeftCurlyBracket | TokenKind::Dot => {
                tables += 1
            }
            TokenKind::Atom
            | TokenKind::BasicString
            | TokenKind::LiteralString
            | TokenKind::MlBasicString
            | TokenKind::MlLiteralString => words += 1,
            _ => {}
        }
    }
    if tables <= TOPOLOGY_TABLES_MAX && words <= TOPOLOGY_WORDS_MAX {
        return Ok(());
    }
    Err(Problem::new(
        "",
        "the file has more tables or values than any valid topology",
        format!(
            "check that it is a topology file, with at most {NODES_MAX} nodes and {KEYSPACES_MAX} keyspaces"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use hansa_consistency::limits::REGIONS_MAX;

    use super::*;
    use crate::settings::TopologySpec;

    fn repeated(count: usize, item: impl Fn(usize) -> String) -> String {
        (0..count).map(item).collect()
    }

    fn problems(rest: &str) -> Vec<Problem> {
        let text = format!("cluster_id = 'c'\nepoch = 1\n{rest}");
        TopologySpec::from_text(Path::new("t"), &text)
            .unwrap_err()
            .problems
    }

    #[test]
    fn largest_topology_is_accepted_in_its_longest_form() {
        let node = |it: usize| {
            format!(
                "[[regions.nodes]] # {{[a.b]}}\nname='n{it}'\npeer_address='p.{it}:1'\nclient_address='c.{it}:1'\nzone='z'\n"
            )
        };
        let each = NODES_MAX / REGIONS_MAX;
        let regions = repeated(REGIONS_MAX, |region| {
            let nodes = repeated(each, |it| node(region * each + it));
            format!("[[regions]]\nname='r{region}'\nserves=true\n{nodes}")
        });
        let holders = repeated(REGIONS_MAX, |it| {
            format!("[[keyspaces.regions]]\nname='r{it}'\nread_only=false\n")
        });
        let fields = "type='register'\nresidency='restricted'\nreplicas=1\nshards=1\ndefault_level='eventual'\n\
                      mixing='strong_wins'\nquorum='global'\nttl='1d'\n";
        let keyspaces = repeated(KEYSPACES_MAX, |it| {
            format!("[[keyspaces]]\nname='k{it}'\n{fields}{holders}")
        });
        let text = format!("cluster_id='c'\nepoch=1\n{regions}{keyspaces}");
        let parsed = TopologySpec::from_text(Path::new("t"), &text).unwrap();
        assert_eq!(parsed.topology.nodes().count(), NODES_MAX);
        assert_eq!(check(&parsed.to_text().unwrap()), Ok(()));
    }

    #[test]
    fn file_with_too_many_tables_or_values_is_not_parsed() {
        for flood in [
            "{},".repeat(TOPOLOGY_TABLES_MAX),
            "{a.a.a.a=0},".repeat(TOPOLOGY_TABLES_MAX / 4),
            "0,".repeat(TOPOLOGY_WORDS_MAX),
        ] {
            let found = problems(&format!("x = [{flood}]"));
            assert!(found[0].what.contains("more tables or values"), "{found:?}");
        }
    }

    #[test]
    fn defaults_and_problems_do_not_multiply_an_oversized_list() {
        let keyspaces =
            |count| format!("keyspaces = [{}]\n", "{name='k',type='set'},".repeat(count));
        let regions = |name: &str, count| {
            format!(
                "regions = [{}]\n",
                format!("{{name='{name}'}},").repeat(count)
            )
        };
        for (rest, field) in [
            (regions("r", 100) + &keyspaces(100), "regions[16]"),
            (regions("r", 16) + &keyspaces(300), "keyspaces[256]"),
            (
                regions(&"r".repeat(1000), 1) + &keyspaces(100),
                "regions[0].name",
            ),
        ] {
            let fields = Vec::from_iter(problems(&rest).into_iter().map(|it| it.field));
            assert_eq!(fields, [field]);
        }
        let holders = format!(
            "keyspaces = [{{name='k',type='set',regions=[{}]}}]",
            "'x',".repeat(1000)
        );
        assert!(problems(&holders).len() < 3 * REGIONS_MAX);
    }
}
