//! Checks that each document has one title, and that links and file names refer to files that exist.

use super::tree::{TextFile, Tree};
use super::violation::Violation;

/// Checks the titles of the pages under `docs`, the relative links in every Markdown file, and the documents that
/// comments name.
pub(crate) fn check(tree: &Tree) -> Vec<Violation> {
    let others = tree.files.iter().filter(|file| !file.has_extension("md"));
    let mut violations: Vec<Violation> = others.flat_map(|file| named(tree, file)).collect();
    for file in tree.files.iter().filter(|file| file.has_extension("md")) {
        let prose = prose(&file.text);
        if file.path.starts_with("docs/") {
            violations.extend(title(file, &prose));
        }
        for (line, text) in &prose {
            let broken = targets(text)
                .into_iter()
                .filter(|target| !leads_somewhere(tree, file, target));
            violations.extend(broken.map(|target| {
                Violation::new(
                    &file.path,
                    *line,
                    "doc-link",
                    format!("the link target {target} does not exist in the repository"),
                )
            }));
            let lost = code_files(text).filter(|name| !is_there(tree, name));
            violations.extend(lost.map(|name| {
                let what = format!("{name}: no source file has this name");
                Violation::new(&file.path, *line, "doc-code", what)
            }));
        }
    }
    violations
}

/// Reports documents that a comment names but that do not exist in the tree.
fn named(tree: &Tree, file: &TextFile) -> Vec<Violation> {
    let comment = if file.has_extension("rs") || file.has_extension("proto") {
        "//"
    } else {
        "#"
    };
    let is_part = |letter: char| letter.is_alphanumeric() || "/._-".contains(letter);
    let mut violations = Vec::new();
    for (index, line) in file.text.lines().enumerate() {
        let is_comment = line.trim_start().starts_with(comment);
        let words = line.split(|letter| !is_part(letter)).filter(|_| is_comment);
        let words = words.map(|word| word.trim_end_matches('.'));
        for word in words.filter(|it| it.ends_with(".md") && !tree.paths.contains(*it)) {
            let what = format!(
                "{word} is not a file in the repository: state the reason here instead of referring to it"
            );
            violations.push(Violation::new(&file.path, index + 1, "doc-named", what));
        }
    }
    violations
}

/// The numbered lines outside of code fences.
fn prose(text: &str) -> Vec<(usize, &str)> {
    let mut fenced = false;
    let mut lines = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let is_fence = line.trim_start().starts_with("```") || line.trim_start().starts_with("~~~");
        if is_fence {
            fenced = !fenced;
        } else if !fenced {
            lines.push((index + 1, line));
        }
    }
    lines
}

fn title(file: &TextFile, prose: &[(usize, &str)]) -> Option<Violation> {
    let titles: Vec<usize> = prose
        .iter()
        .filter(|(_, text)| text.starts_with("# "))
        .map(|(line, _)| *line)
        .collect();
    let (line, what) = match titles.as_slice() {
        [_] => return None,
        [] => (
            1,
            "no title: a document must begin with one `# ` line".to_owned(),
        ),
        [_, second, ..] => (
            *second,
            format!(
                "{} titles: a document must have exactly one `# ` line",
                titles.len()
            ),
        ),
    };
    Some(Violation::new(&file.path, line, "doc-title", what))
}

/// The targets of the links in one line: `[text](target)` and `[name]: target`. Code spans are left
/// out.
fn targets(line: &str) -> Vec<&str> {
    // Every second piece between backticks is code.
    let pieces = line.split('`').step_by(2);
    let mut found: Vec<&str> = Vec::new();
    for piece in pieces {
        let inline = piece.split("](").skip(1);
        found.extend(inline.filter_map(|rest| rest.split([')', ' ']).next()));
    }
    // A link whose text is a code span is split at the backticks. The remaining `](target)` was found above.
    let definition = line
        .trim_start()
        .strip_prefix('[')
        .and_then(|rest| rest.split_once("]: "));
    found.extend(definition.and_then(|(_, target)| target.split_whitespace().next()));
    found
}

/// Returns the source files that a line names in backticks.
fn code_files(line: &str) -> impl Iterator<Item = &str> {
    let spans = line.split('`').skip(1).step_by(2);
    spans.filter(|span| span.ends_with(".rs") && !span.contains(' '))
}

/// Whether the tree has a file whose path ends with `name`.
fn is_there(tree: &Tree, name: &str) -> bool {
    let ends_so = |path: &String| {
        path.strip_suffix(name)
            .is_some_and(|it| it.is_empty() || it.ends_with('/'))
    };
    tree.paths.iter().any(ends_so)
}

/// Whether a target is an address, an anchor of the same page, or a file or folder of the tree.
fn leads_somewhere(tree: &Tree, file: &TextFile, target: &str) -> bool {
    let path = target.split('#').next().unwrap_or_default();
    let has_scheme = target.contains("://") || target.starts_with("mailto:");
    if has_scheme || path.is_empty() {
        return true;
    }
    let mut parts: Vec<&str> = file.path.split('/').collect();
    parts.pop();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                if parts.pop().is_none() {
                    return false;
                }
            }
            name => parts.push(name),
        }
    }
    // An absolute target refers to the root of a disk or a web site, not to the tree.
    !path.starts_with('/') && tree.paths.contains(&parts.join("/"))
}
