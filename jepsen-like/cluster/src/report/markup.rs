//! Checks of generated HTML and SVG, for the tests of run reports and benchmark reports.

use std::collections::BTreeSet;

/// Whether every element is closed in order, every attribute quoted, and every ampersand an escape.
pub fn well_formed(markup: &str) -> Result<(), String> {
    let mut open: Vec<&str> = Vec::new();
    let mut ids: BTreeSet<&str> = BTreeSet::new();
    let mut rest = markup.trim_start().trim_start_matches("<!DOCTYPE html>");
    while let Some(at) = rest.find('<') {
        escapes(&rest[..at])?;
        rest = &rest[at + 1..];
        let end = rest.find('>').ok_or("a tag without an end")?;
        let (tag, after) = (&rest[..end], &rest[end + 1..]);
        rest = after;
        if let Some(name) = tag.strip_prefix('/') {
            match open.pop() {
                Some(last) if last == name => continue,
                last => return Err(format!("</{name}> ends {last:?}")),
            }
        }
        let (tag, alone) = tag.strip_suffix('/').map_or((tag, false), |it| (it, true));
        let (name, mut attributes) = tag.split_once(' ').unwrap_or((tag, ""));
        if name.is_empty() || !name.chars().all(|it| it.is_ascii_alphanumeric()) {
            return Err(format!("no name of an element: {name}"));
        }
        while !attributes.trim().is_empty() {
            let (key, value) = attributes.trim().split_once("=\"").ok_or(tag)?;
            let (value, after) = value.split_once('"').ok_or(tag)?;
            escapes(value)?;
            if key == "id" && !ids.insert(value) {
                return Err(format!("two elements are {value}"));
            }
            if key.contains(|it: char| !it.is_ascii_alphanumeric() && it != '-') {
                return Err(format!("no attribute: {key} in {tag}"));
            }
            attributes = after;
        }
        if !alone {
            open.push(name);
        }
        if name == "style" {
            let end = rest.find("</style>").ok_or("a style without an end")?;
            rest = &rest[end..];
        }
    }
    escapes(rest)?;
    match open.is_empty() {
        true => Ok(()),
        false => Err(format!("never closed: {open:?}")),
    }
}

fn escapes(content: &str) -> Result<(), String> {
    for part in content.split('&').skip(1) {
        let known = ["amp;", "lt;", "gt;", "quot;", "#39;"];
        if !known.iter().any(|it| part.starts_with(it)) {
            return Err(format!("a bare ampersand before {part:.20}"));
        }
    }
    Ok(())
}

/// Asserts that every link within the page has a target.
pub fn links_lead_somewhere(page: &str) {
    let after = |mark: &str| -> BTreeSet<&str> {
        let parts = page.split(mark).skip(1);
        parts.filter_map(|it| it.split('"').next()).collect()
    };
    let (links, ids) = (after("href=\"#"), after(" id=\""));
    let lost: Vec<&&str> = links.difference(&ids).collect();
    assert_eq!(lost, [&""; 0]);
}
