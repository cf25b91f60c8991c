//! Escapes text and formats numbers for HTML and SVG. All data from a run must pass through this module, because keys
//! and values are untrusted.

/// Escapes text for element content and quoted attributes. Keeps line breaks. Spells out other control characters and
/// bidirectional overrides, so that they cannot disguise the text.
pub fn text(raw: &str) -> String {
    let mut out = String::with_capacity(raw.len());
    for character in raw.chars() {
        match character {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            '\'' => out.push_str("&#39;"),
            '\n' | '\t' => out.push(character),
            hidden if is_hidden(hidden) => out.extend(hidden.escape_unicode()),
            plain => out.push(plain),
        }
    }
    out
}

/// Truncates text to `most` characters with an ellipsis, and escapes it like [`text`].
pub fn short(raw: &str, most: usize) -> String {
    text(&cut(raw, most))
}

/// Truncates text to `most` characters with an ellipsis, without escaping it.
pub fn cut(raw: &str, most: usize) -> String {
    if raw.chars().nth(most).is_none() {
        return raw.to_owned();
    }
    let mut kept: String = raw.chars().take(most.saturating_sub(1)).collect();
    kept.push('\u{2026}');
    kept
}

/// Formats a coordinate with at most one decimal. A non-finite value becomes 0, so that it cannot break a figure.
pub fn number(value: f64) -> String {
    if !value.is_finite() {
        return "0".to_owned();
    }
    let rounded = format!("{value:.1}");
    let trimmed = rounded.strip_suffix(".0").unwrap_or(&rounded);
    match trimmed {
        "-0" => "0".to_owned(),
        other => other.to_owned(),
    }
}

fn is_hidden(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{200b}'..='\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}'
                | '\u{feff}'
                | '\u{fffe}'
                | '\u{ffff}'
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_in_keys_is_escaped() {
        assert_eq!(
            text("<a href=\"x\" b='&'>"),
            "&lt;a href=&quot;x&quot; b=&#39;&amp;&#39;&gt;"
        );
        assert_eq!(text("a\u{0}\u{202e}b\nc"), "a\\u{0}\\u{202e}b\nc");
        assert_eq!(text("r\u{e9}gion"), "r\u{e9}gion");
    }

    #[test]
    fn truncation_counts_characters_and_precedes_escaping() {
        assert_eq!(short("abcd", 4), "abcd");
        assert_eq!(short("abcde", 4), "abc\u{2026}");
        assert_eq!(short("\u{e9}<\u{e9}\u{e9}", 3), "\u{e9}&lt;\u{2026}");
        assert_eq!(short("", 0), "");
    }

    #[test]
    fn a_coordinate_is_always_a_number() {
        assert_eq!(number(12.34), "12.3");
        assert_eq!(number(-0.01), "0");
        assert_eq!(number(7.0), "7");
        assert_eq!(number(f64::NAN), "0");
        assert_eq!(number(f64::INFINITY), "0");
    }
}
