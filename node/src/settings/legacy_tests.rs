//! Tests of the released settings.

#![allow(deprecated, reason = "these tests cover the released types")]

use super::{Partial, ServerSettings, Settings};

#[test]
fn released_settings_reject_a_site_instead_of_dropping_its_hub() {
    let (dir, none) = (tempfile::tempdir().unwrap(), Partial::default);
    let (_, token) = crate::access::Token::fresh("shop", 0);
    std::fs::write(dir.path().join("token"), token).unwrap();
    let text = "hub = 'http://127.0.0.1:7001'\ntoken_file = 'token'\ndata_dir = 'data'";
    let file = || Partial::file_text(&dir.path().join("node.toml"), text).unwrap();
    for error in [
        Settings::load(none(), none(), file()).unwrap_err(),
        ServerSettings::load(none(), none(), file()).unwrap_err(),
    ] {
        assert!(error.to_string().contains("cannot represent"), "{error}");
    }
}
