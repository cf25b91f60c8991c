//! The parts that all reports share: the HTML document, its header and its list of facts.

use super::escape::{short, text};

/// The maximum length of a command, in characters.
const COMMAND_MAX: usize = 1_000;

const STYLE: &str = include_str!("style.css");

/// Renders a complete HTML document, which loads no resources and permits no scripts.
pub fn page(title: &str, header: &str, main: &str, footer: &str) -> String {
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"/>\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\"/>\
         <meta name=\"color-scheme\" content=\"light dark\"/>\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\"/>\
         <title>{}</title><style>{STYLE}</style></head><body>{header}<main>{main}</main><footer>{footer}</footer></body></html>\n",
        text(title)
    )
}

/// Renders the header, with the kind of report and links to its sections.
pub fn header(kind: &str, links: &str) -> String {
    format!(
        "<header><p class=\"brand\">Hansa <span>{}</span></p><nav aria-label=\"Sections\">{links}</nav></header>",
        text(kind)
    )
}

/// Renders a list of names and values.
pub fn facts(facts: &[(&str, String)]) -> String {
    let shown = facts
        .iter()
        .map(|(name, value)| format!("<div><dt>{}</dt><dd>{}</dd></div>", text(name), text(value)));
    format!("<dl class=\"facts\">{}</dl>", shown.collect::<String>())
}

/// Renders the command that repeats the run.
pub fn repeat(command: &str) -> String {
    format!(
        "<p class=\"replay\">Repeat it:</p><pre tabindex=\"0\" aria-label=\"Command that repeats the run\">{}</pre>",
        short(command, COMMAND_MAX)
    )
}
