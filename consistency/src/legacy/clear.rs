//! The released interface for deleting a range of rows.

use bytes::Bytes;

use super::{Refusal, Reply, Request};
use crate::key::Row;
use crate::mutants::Rules;
use crate::request::Applied;
use crate::topology::ValueType;
use crate::unstable::clear as new;

#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Deletion {
    pub request: Request,
    pub rows: u64,
}

#[derive(Clone, Debug)]
pub struct Clear {
    inner: new::Clear,
    summary: Option<Reply>,
}

impl Clear {
    pub fn new(
        value_type: ValueType,
        key: Row,
        prefix: Bytes,
        template: Request,
    ) -> Result<Clear, Refusal> {
        let inner =
            new::Clear::new(value_type, key, prefix, template.into())?.without_strong_scans();
        Ok(Clear {
            inner,
            summary: None,
        })
    }

    #[must_use]
    pub fn with_test_settings(self, page_rows: usize, rules: Rules) -> Clear {
        Clear {
            inner: self.inner.with_test_settings(page_rows, rules),
            ..self
        }
    }

    pub fn resume_at(&mut self, position: Bytes) -> bool {
        self.inner.resume_at(position)
    }

    pub fn position(&self) -> Option<&Bytes> {
        self.inner.position()
    }

    pub fn listing(&self) -> Option<Request> {
        self.inner.listing()?.try_into().ok()
    }

    pub fn plan(&mut self, listing: &Reply) -> Vec<Deletion> {
        let planned = self.inner.plan(&listing.clone().into());
        self.copy_summary();
        let released = |it: new::Deletion| {
            let request = it.request.try_into().ok()?;
            Some(Deletion {
                request,
                rows: it.rows,
            })
        };
        planned.into_iter().filter_map(released).collect()
    }

    pub fn record(&mut self, deletion: &Deletion, outcome: Result<&Reply, Applied>) {
        let deletion = new::Deletion {
            request: deletion.request.clone().into(),
            rows: deletion.rows,
        };
        let outcome = outcome.map(|it| it.clone().into());
        self.inner
            .record(&deletion, outcome.as_ref().map_err(|it| *it));
        self.copy_summary();
    }

    pub fn deleted(&self) -> u64 {
        self.inner.deleted()
    }

    pub fn uncertain(&self) -> u64 {
        self.inner.uncertain()
    }

    pub fn applied(&self) -> Applied {
        self.inner.applied()
    }

    pub fn summary(&self) -> Option<&Reply> {
        self.summary.as_ref()
    }

    fn copy_summary(&mut self) {
        self.summary = self
            .inner
            .summary()
            .and_then(|it| it.clone().try_into().ok());
    }
}
