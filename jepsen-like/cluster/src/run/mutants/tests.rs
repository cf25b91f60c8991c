use std::collections::BTreeSet;

use hansa_consistency::mutants::Mutant;

use super::*;

#[test]
fn each_mutant_has_one_round_with_supported_faults() {
    let all = all();
    let names: BTreeSet<&str> = all.iter().map(|it| it.name.as_str()).collect();
    assert_eq!(names.len(), all.len(), "a rule is there twice");
    for candidate in &all {
        let destroying = candidate.cell.nemeses.iter().filter(|it| it.destroys());
        assert!(destroying.count() <= 1, "{}", candidate.name);
        assert!(!candidate.cell.nemeses.is_empty(), "{}", candidate.name);
        let cuts = candidate.stage.is_some() || candidate.cell.nemeses == [Nemesis::PowerCut];
        assert!(!candidate.cuts || cuts, "{}", candidate.name);
    }
}

#[test]
fn stages_are_ordered_fit_the_round_and_match_their_cells() {
    let all = all();
    let staged = all.iter().filter_map(|it| Some((it, it.stage.as_ref()?)));
    let mut count = 0;
    for (candidate, (stage, _)) in staged {
        count += 1;
        let name = &candidate.name;
        assert!(stage.is_sorted_by_key(|it| it.at), "{name}");
        assert!(stage.iter().all(|it| it.at < ROUND), "{name}");
        let begun = stage.iter().filter(|it| it.begins).map(|it| it.of);
        let begun: BTreeSet<Nemesis> = begun.collect();
        let kinds = candidate.cell.nemeses.iter().copied();
        assert_eq!(begun, kinds.collect(), "{name}");
        for (at, planned) in stage.iter().enumerate() {
            assert!(begun.contains(&planned.of), "{name}");
            let Action::Kill(node) = planned.action else {
                continue;
            };
            // A kill that cuts the power must be followed by a data fault on the same node.
            let then = stage[at + 1].action;
            assert!(matches!(then, Action::Data(of, _) if of == node), "{name}");
        }
    }
    assert!(count > 0);
}

/// The harness does not link the node, so this test builds the node's error from the node's source.
#[test]
fn mutants_that_the_node_lists_are_parsed_and_accepted() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../node/src/mutant.rs");
    let source = std::fs::read_to_string(path).unwrap();
    let between = |start: &str, end: &str| {
        let rest = source.split_once(start).unwrap().1;
        rest.split_once(end).unwrap().0
    };
    let variants = between("enum DiskMutant {", "\n}").lines().map(str::trim);
    let variants = variants.filter(|it| !it.starts_with("//"));
    let variants = variants.filter_map(|it| it.strip_suffix(','));
    let mut names: Vec<String> = variants.map(str::to_owned).collect();
    names.extend(Mutant::ALL.map(|mutant| format!("{mutant:?}")));
    let message = between("#[error(\"", "\"").replace("{}", &names.join(", "));
    let stderr = format!("error: HANSA_MUTANT: {message}\nnext: fix the variable\n");
    let known = listed_mutants(&stderr).unwrap();
    assert_eq!(known, names);
    check(&known).unwrap();
    let without_mutants =
        "error: unknown environment variable HANSA_MUTANT; did you mean HANSA_TOKEN?\n";
    assert_eq!(listed_mutants(without_mutants), None);
}

#[test]
fn a_binary_that_lacks_a_mutant_is_rejected_with_its_name() {
    let mut known: Vec<String> = all().into_iter().map(|it| it.name).collect();
    check(&known).unwrap();
    known.retain(|name| name != "SyncSkipped");
    let missing = check(&known).unwrap_err().to_string();
    assert!(missing.contains("SyncSkipped"), "{missing}");
}

#[test]
fn binary_without_mutants_is_rejected_with_build_instructions() {
    let refused = known_to(Path::new("/bin/true")).unwrap_err().to_string();
    assert!(refused.contains("--features mutants"), "{refused}");
}

#[test]
fn properties_are_listed_once_with_settling_last() {
    let finding = |property| Finding::new(property, String::new());
    let findings = ["settles", "durability", "settles"].map(finding);
    assert_eq!(properties(findings.into()), ["durability", "settles"]);
}
