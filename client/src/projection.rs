//! Reads that are limited to some fields, by the request or by the caller's grants.

use std::time::SystemTime;

use bytes::Bytes;
use hansa_proto::v1::pipe_reply::Body as ReplyBody;

use crate::call::Call;
use crate::etag::Etag;
use crate::fence::{self, Fenced};
use crate::key::{Field, Key};
use crate::pages::{Paged, sealed};
use crate::reply::{Batch, Checked, Got, Page, Receipt, Row, Value};
use crate::wire::{self, CallSummary, Decode};

/// A reply with the fields to which it was limited.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Projected<R> {
    /// The call's ordinary reply.
    pub reply: R,
    /// The fields to which [`fields`](Call::fields) or the caller's grants limited the reply.
    /// `None` if the values are whole.
    ///
    /// Do not write a limited value back to its register. The write would delete the other fields.
    pub projection: Option<Vec<String>>,
}

/// One page of a scan in which values may be withheld.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ProjectedPage {
    /// The rows, in key order within each shard. A page can be empty even if more pages follow.
    pub rows: Vec<ProjectedRow>,
    /// The token for the next page. Empty on the last page.
    pub next: Bytes,
    /// The scan's progress in thousandths, as in [`Page`].
    pub read_permille: u32,
    /// The fields to which the page was limited, as in [`Projected`].
    pub projection: Option<Vec<String>>,
    /// How the request was served.
    pub receipt: Receipt,
}

/// One row of a [`ProjectedPage`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ProjectedRow {
    /// The row's key.
    pub key: Key,
    /// The element, if the row belongs to a set.
    pub element: Option<Bytes>,
    /// The field, if the row belongs to a map.
    pub field: Option<Field>,
    /// The row's contents. `None` if the node has withheld the value, because the scan is limited
    /// to some fields and the value is not a JSON object. Such a row exists.
    pub value: Option<Value>,
    /// The row's version.
    pub etag: Etag,
    /// The time at which the value expires. `None` if it never expires.
    pub expires_at: Option<SystemTime>,
}

impl ProjectedRow {
    /// Returns the row with its value, or `None` if the value is withheld.
    pub fn to_row(&self) -> Option<Row> {
        Some(Row {
            value: self.value.clone()?,
            key: self.key.clone(),
            element: self.element.clone(),
            field: self.field.clone(),
            etag: self.etag.clone(),
            expires_at: self.expires_at,
        })
    }
}

impl sealed::Sealed for ProjectedPage {}

impl Paged for ProjectedPage {
    fn next(&self) -> &Bytes {
        &self.next
    }
}

impl<R> Call<R> {
    /// Limits a get, a batch get, a scan or an index query to these fields of a map, or to these
    /// top-level members of a register that holds a JSON object.
    ///
    /// ```no_run
    /// # async fn example(client: hansa_client::Client) -> Result<(), hansa_client::Error> {
    /// let got = client.get("profiles", "ada").fields(["town", "segment"]).await?;
    /// println!("{:?}", got.bytes());
    ///
    /// let page = client.scan("profiles").fields(["town"]).projected().await?;
    /// for row in &page.rows {
    ///     match &row.value {
    ///         Some(value) => println!("{:?} {value:?}", row.key),
    ///         None => println!("{:?} is withheld", row.key),
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// The call fails with one of these reasons:
    ///
    /// * `INVALID`: the list is empty, or the call is another operation.
    /// * `NOT_JSON_OBJECT`: a register does not hold a JSON object. A scan with `projected` returns
    ///   such a row without its value instead.
    pub fn fields(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Call<R> {
        let names = names.into_iter().map(Into::into).collect();
        match wire::fields::set(&mut self.body, names) {
            Ok(()) => self,
            Err(error) => self.rejected(error),
        }
    }
}

fn projected<R>(body: ReplyBody, about: CallSummary, decode: Decode<R>) -> Option<Projected<R>> {
    let projection = wire::fields::projection(wire::header(&body));
    let reply = decode(body, about)?;
    Some(Projected { reply, projection })
}

impl Call<Got> {
    /// Also returns the fields to which the reply was [limited](Projected).
    pub fn projected(self) -> Call<Projected<Got>> {
        self.decoded_by(|body, about| projected(body, about, wire::got))
    }
}

impl Call<Fenced<Got>> {
    /// Also returns the fields to which the reply was [limited](Projected).
    pub fn projected(self) -> Call<Projected<Fenced<Got>>> {
        self.decoded_by(|body, about| projected(body, about, fence::got))
    }
}

impl Call<Checked> {
    /// Also returns the fields to which the reply was [limited](Projected).
    pub fn projected(self) -> Call<Projected<Checked>> {
        self.decoded_by(|body, about| projected(body, about, wire::checked))
    }
}

impl Call<Batch> {
    /// Also returns the fields to which the reply was [limited](Projected).
    pub fn projected(self) -> Call<Projected<Batch>> {
        self.decoded_by(|body, about| projected(body, about, wire::batch))
    }
}

impl Call<Page> {
    /// Also returns the fields to which the scan was limited, and the rows whose values are
    /// [withheld](ProjectedRow::value). Without this method, a page that has such a row fails with
    /// `NOT_JSON_OBJECT`.
    pub fn projected(self) -> Call<ProjectedPage> {
        self.decoded_by(projected_page)
    }
}

fn projected_page(body: ReplyBody, about: CallSummary) -> Option<ProjectedPage> {
    let ReplyBody::Scan(reply) = &body else {
        return None;
    };
    let withheld: Vec<bool> = reply.rows.iter().map(|it| it.withheld).collect();
    let projection = wire::fields::projection(reply.header.as_ref());
    let page = wire::unchecked_page(body, about)?;
    let row = |(row, is_withheld): (Row, bool)| ProjectedRow {
        key: row.key,
        element: row.element,
        field: row.field,
        value: (!is_withheld).then_some(row.value),
        etag: row.etag,
        expires_at: row.expires_at,
    };
    Some(ProjectedPage {
        rows: page.rows.into_iter().zip(withheld).map(row).collect(),
        next: page.next,
        read_permille: page.read_permille,
        projection,
        receipt: page.receipt,
    })
}
