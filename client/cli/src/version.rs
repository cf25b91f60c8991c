//! The text of `hansa --version`.

use std::sync::LazyLock;

use hansa_node::format;

/// The version, the commit and the supported versions of the on-disk format, on one line that starts with the version.
pub(crate) fn text() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        format!(
            "{} (commit {}, reads stored formats {} to {newest}, writes format {newest})",
            env!("CARGO_PKG_VERSION"),
            env!("BUILD_COMMIT"),
            format::FIRST,
            newest = format::newest(),
        )
    });
    &TEXT
}

#[cfg(test)]
mod tests {
    #[test]
    fn version_names_the_commit_and_the_stored_formats() {
        let start = concat!(env!("CARGO_PKG_VERSION"), " (commit ");
        let rest = super::text().strip_prefix(start).unwrap();
        let (commit, formats) = rest.split_once(", ").unwrap();
        let is_hash = commit.len() == 12 && commit.bytes().all(|it| it.is_ascii_hexdigit());
        assert!(is_hash || commit == "unknown", "{commit}");
        assert_eq!(formats, "reads stored formats 1 to 7, writes format 7)");
    }
}
