//! Merges an `access.toml` into the cluster's rules.
//!
//! The file replaces the users and roles, so deleting a grant from it revokes the grant. The merge guards the changes that a wrong file
//! must not make:
//!
//! - A user with an unexpired token or access key is removed only if the command names the user, because no file can restore either.
//! - A certificate stays denied until the command names its fingerprint.
//! - A file that states a `version` changes only the rules of that version.
//!
//! The merge needs no record of earlier files. Only files define users and roles, so the last applied file equals the current rules.

use std::path::Path;

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::rules::{Rules, User, file_text};
use crate::settings::{Names, Problem, SettingsError, lines};

/// The fields of a file whose absence differs from their default value.
#[derive(Deserialize)]
struct StatedFields {
    version: Option<u64>,
    users: Option<IgnoredAny>,
}

impl User {
    fn has_unexpired_credentials(&self, now: u64) -> bool {
        self.tokens.iter().any(|it| it.until > now) || self.keys.iter().any(|it| it.until > now)
    }
}

impl Rules {
    /// Returns the rules that result from applying a file, and a warning for each denial that the file omits.
    ///
    /// `removed_users` and `allowed_certificates` are the values of `--remove-user` and `--allow-certificate`. Values that the rules do not
    /// have are ignored, so that a command can be repeated. `now` is Unix time in seconds.
    ///
    /// # Errors
    /// If the file is invalid or outdated, contradicts the options, or would destroy the credentials of a user that they do not name.
    pub fn merged_with_file(
        &self,
        path: &Path,
        names: &Names,
        removed_users: &[String],
        allowed_certificates: &[String],
        now: u64,
    ) -> Result<(Rules, Vec<String>), SettingsError> {
        let text = file_text(path)?;
        let mut next = self.replaced_by_text(path, &text, names)?;
        let (stated, lines) = lines::read::<StatedFields>(path, &text)?;
        let problem = |field: &str, what: &str, advice: &str| {
            Problem::new(field, what, advice).at(lines.place(field))
        };
        if stated.users.is_none() {
            let what = "the file does not define any users, so it may be empty or truncated";
            let advice = "nothing was changed; use the complete file, or add the line `[users]` to allow only root";
            return Err(problem("users", what, advice).into());
        }

        let listed = next.denied.clone();
        next.denied.extend(self.denied.iter().cloned());
        // A cluster without rules has no changes to undo, and accepts a file that was saved from another cluster.
        let current = self.version;
        if let Some(saved) = stated.version.filter(|it| current != 0 && *it != current)
            && next != self.without_empty_prefixes()
        {
            let what = format!(
                "the file is based on version {saved} of the access rules, but the cluster has version {current}, so the file could undo \
                 later changes"
            );
            let advice = format!(
                "nothing was changed; compare the file with `hansa access show`, copy the changes that you want to keep, and set \
                 `version = {current}`"
            );
            return Err(problem("version", &what, &advice).into());
        }

        let mut problems = Vec::new();
        let advice = "nothing was changed; delete it from the file, or omit the option";
        for name in removed_users {
            if next.users.contains_key(name) {
                let what = "the file defines a user that --remove-user names";
                problems.push(problem(&format!("users.{name}"), what, advice));
            }
        }
        for fingerprint in allowed_certificates {
            let fingerprint = fingerprint.to_lowercase();
            if listed.contains(&fingerprint) {
                let what =
                    format!("the file denies {fingerprint}, which --allow-certificate names");
                problems.push(problem("denied", &what, advice));
            }
            next.denied.remove(&fingerprint);
        }
        for (name, user) in &self.users {
            let is_named = next.users.contains_key(name) || removed_users.contains(name);
            if !is_named && user.has_unexpired_credentials(now) {
                let what = format!(
                    "user `{name}` has tokens or access keys, but the file omits that user"
                );
                let advice = format!(
                    "nothing was changed; add the user to the file, or destroy the user's tokens and keys by running \
                     `hansa access apply` with `--remove-user {name}`"
                );
                problems.push(problem("users", &what, &advice));
            }
        }
        SettingsError::none_of(problems)?;

        let omitted = next.denied.difference(&listed).map(|it| {
            format!(
                "denied: the file omits {it}, which stays denied; add it to the file, or lift the denial by running \
                 `hansa access apply` with `--allow-certificate {it}`"
            )
        });
        let warnings: Vec<String> = omitted.collect();
        Ok((next, warnings))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::keys::AccessKey;
    use crate::access::rules::Token;
    use crate::residency::tests::names;

    const FILE: &str = r#"
        roles.r = [{ may = ["get"] }]
        users.app.roles = ["r"]
        users.aws.roles = ["r"]
        users.certified.roles = ["r"]
        users.expired.roles = ["r"]
    "#;
    const NOW: u64 = 100;

    /// The rules of `FILE` at version 5, with credentials.
    fn current() -> Rules {
        let mut rules: Rules = toml::from_str(FILE).unwrap();
        rules.version = 5;
        for (name, until) in [("app", NOW + 1), ("expired", NOW)] {
            rules.users.get_mut(name).unwrap().tokens = vec![Token::fresh(name, until).0];
        }
        rules.users.get_mut("aws").unwrap().keys = vec![AccessKey::fresh(NOW + 1)];
        rules
    }

    fn merge(
        rules: &Rules,
        text: &str,
        removed: &[String],
        allowed: &[String],
    ) -> Result<(Rules, Vec<String>), String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let merged = rules.merged_with_file(file.path(), &names(), removed, allowed, NOW);
        merged.map_err(|it| it.to_string())
    }

    fn file_without(user: &str) -> String {
        FILE.replace(&format!("users.{user}.roles = [\"r\"]"), "")
    }

    #[test]
    fn merge_rejects_a_file_without_users() {
        for rules in [Rules::default(), current()] {
            for text in ["", "# Version 5.\n", r#"roles.r = [{ may = ["get"] }]"#] {
                let error = merge(&rules, text, &[], &[]).unwrap_err();
                assert!(error.contains("empty or truncated"), "{error}");
            }
        }
        merge(&Rules::default(), "[users]", &[], &[]).unwrap();
    }

    #[test]
    fn merge_destroys_credentials_only_if_the_command_names_their_user() {
        let rules = current();
        for name in ["app", "aws"] {
            let (text, removed) = (file_without(name), [name.to_owned()]);
            let error = merge(&rules, &text, &["other".to_owned()], &[]).unwrap_err();
            assert!(error.contains(&format!("--remove-user {name}")), "{error}");
            let error = merge(&rules, FILE, &removed, &[]).unwrap_err();
            assert!(error.contains("the file defines a user"), "{error}");

            let mut expected = rules.clone();
            expected.users.remove(name);
            assert_eq!(merge(&rules, &text, &removed, &[]).unwrap().0, expected);
            assert_eq!(merge(&expected, &text, &removed, &[]).unwrap().0, expected);
            let (restored, _) = merge(&expected, FILE, &[], &[]).unwrap();
            assert!(!restored.users[name].has_unexpired_credentials(0));
        }
    }

    #[test]
    fn merge_revokes_omitted_grants_and_users_without_unexpired_credentials() {
        let rules = current();
        for name in ["certified", "expired"] {
            let (next, _) = merge(&rules, &file_without(name), &[], &[]).unwrap();
            assert!(!next.users.contains_key(name));
        }
        let text = FILE.replace(r#"{ may = ["get"] }"#, "");
        let (next, _) = merge(&rules, &text, &[], &[]).unwrap();
        assert!(next.roles["r"].is_empty());
        assert_eq!(next.users, rules.users);
    }

    #[test]
    fn merge_lifts_a_denial_only_if_the_command_names_it() {
        let (fingerprint, before) = ("a".repeat(64), current());
        let text = format!("denied = [\"{fingerprint}\"]{FILE}");
        let (denying, warnings) = merge(&before, &text, &[], &[]).unwrap();
        assert!(denying.denied.contains(&fingerprint) && warnings.is_empty());

        let (next, warnings) = merge(&denying, FILE, &[], &[]).unwrap();
        assert_eq!(next, denying);
        assert!(warnings[0].contains(&format!("--allow-certificate {fingerprint}")));

        let allowed = [fingerprint.to_uppercase()];
        let error = merge(&denying, &text, &[], &allowed).unwrap_err();
        assert!(error.contains("the file denies"), "{error}");
        for rules in [&denying, &before] {
            let (next, warnings) = merge(rules, FILE, &[], &allowed).unwrap();
            assert!(next == before && warnings.is_empty());
        }
    }

    #[test]
    fn merge_lets_a_file_with_a_version_change_only_that_version() {
        let rules = current();
        let edited = |version: u64| format!("version = {version}{FILE}users.app.rate = 1");
        for version in [0, 4, 6] {
            let error = merge(&rules, &edited(version), &[], &[]).unwrap_err();
            assert!(error.contains("set `version = 5`"), "{error}");
        }
        merge(&Rules::default(), &edited(4), &[], &[]).unwrap();

        let (mut applied, _) = merge(&rules, &edited(5), &[], &[]).unwrap();
        assert_eq!(applied.users["app"].rate, Some(1));
        applied.version = 6;
        assert_eq!(merge(&applied, &edited(5), &[], &[]).unwrap().0, applied);
    }
}
