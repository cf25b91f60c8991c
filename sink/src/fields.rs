//! The fields that a sink requests, and the field limits that it cannot work with.
//!
//! The nodes limit each change to the sink's `fields` and to the grants of its user, and report the result as a *projection*.

use std::sync::{Arc, Mutex};

use anyhow::{bail, ensure};

use crate::lock::lock;

#[derive(Clone, Default)]
pub(crate) struct Fields {
    /// The setting `fields`. `None` for all fields that the grants allow.
    pub(crate) requested: Option<Vec<String>>,
    /// The fields that `match` or `by` reads. Without one of them, the sink would silently skip every change.
    required: Vec<String>,
    /// The requested fields for which a warning has been returned.
    reported: Arc<Mutex<Vec<String>>>,
}

impl Fields {
    pub(crate) fn new(
        requested: Option<Vec<String>>,
        required: Vec<String>,
    ) -> anyhow::Result<Fields> {
        ensure!(
            requested.as_ref().is_none_or(|it| !it.is_empty()),
            "`fields` is empty: name at least one field, or remove `fields`"
        );
        let fields = Fields {
            requested,
            required,
            reported: Arc::default(),
        };
        if let Some(name) = fields.missing_from(fields.requested.as_deref()) {
            bail!("`match` or `by` uses the field {name:?}, which is not in `fields`: add it");
        }
        Ok(fields)
    }

    /// Checks the projection that a node has reported.
    pub(crate) fn check(&self, projection: Option<&[String]>) -> anyhow::Result<()> {
        if let Some(name) = self.missing_from(projection) {
            bail!(
                "`match` or `by` uses the field {name:?}, which the sink's user may not read: add \
                 the field to the user's grant"
            );
        }
        Ok(())
    }

    /// Returns a warning if the projection lacks requested fields. Each field is reported once.
    pub(crate) fn warning(&self, projection: Option<&[String]>) -> Option<String> {
        let (requested, projection) = (self.requested.as_ref()?, projection?);
        let mut reported = lock(&self.reported);
        let mut missing = requested.clone();
        missing.retain(|it| !projection.contains(it) && !reported.contains(it));
        if missing.is_empty() {
            return None;
        }
        reported.extend_from_slice(&missing);
        Some(format!(
            "warning: `fields` lists {missing:?}, which the sink's user may not read, so the \
             destination does not receive them: add them to the user's grant, or remove them from \
             `fields`"
        ))
    }

    fn missing_from(&self, projection: Option<&[String]>) -> Option<&String> {
        let projection = projection?;
        self.required.iter().find(|it| !projection.contains(it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_requested_field_that_is_not_granted_is_reported_once() {
        let both = vec!["town".to_owned(), "email".to_owned()];
        let fields = Fields::new(Some(both.clone()), Vec::new()).unwrap();
        assert_eq!(fields.warning(Some(&both[..])), None);
        let warning = fields.warning(Some(&both[..1])).unwrap();
        assert!(warning.contains(r#"["email"]"#), "{warning}");
        assert_eq!(fields.warning(Some(&both[..1])), None);
    }

    #[test]
    fn a_required_field_must_be_requested_and_granted() {
        let (town, email) = (vec!["town".to_owned()], vec!["email".to_owned()]);
        assert!(Fields::new(Some(Vec::new()), Vec::new()).is_err());
        assert!(Fields::new(Some(town.clone()), email.clone()).is_err());
        let fields = Fields::new(None, email.clone()).unwrap();
        assert!(fields.check(None).is_ok());
        assert!(fields.check(Some(&email[..])).is_ok());
        assert!(fields.check(Some(&town[..])).is_err());
    }
}
