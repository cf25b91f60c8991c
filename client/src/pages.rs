//! Pagination.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::task::JoinHandle;
use tokio_stream::{Stream, StreamExt};

use crate::call::Call;
use crate::error::Error;
use crate::reply::{Members, Page};
use crate::{token_text, wire};

/// A reply that is one page of a longer result.
pub trait Paged: sealed::Sealed + Unpin + 'static {
    /// Returns the token for the next page. It is empty on the last page.
    fn next(&self) -> &Bytes;

    /// Returns the token for the next page as text that is safe in a URL. It is empty on the last page.
    fn next_text(&self) -> String {
        token_text::encode(self.next())
    }
}

impl Paged for Page {
    fn next(&self) -> &Bytes {
        &self.next
    }
}

impl Paged for Members {
    fn next(&self) -> &Bytes {
        &self.next
    }
}

pub(crate) mod sealed {
    pub trait Sealed: Send {}
    impl Sealed for super::Page {}
    impl Sealed for super::Members {}
}

impl<R: Paged> Call<R> {
    /// Sets the maximum number of rows or elements per page.
    ///
    /// The server accepts 1 to 1000, or 0 for the default of 100. A page also ends when it reaches
    /// about 1 MiB.
    pub fn page_size(mut self, rows: u32) -> Call<R> {
        wire::set_page_size(&mut self.body, rows);
        self
    }

    /// Continues after an earlier page. Pass that page's `next` token.
    ///
    /// The token must come from a call with the same keyspace, key, prefix and range. Otherwise the
    /// server returns `PAGE_TOKEN_INVALID`.
    pub fn page_token(mut self, token: Bytes) -> Call<R> {
        wire::set_page_token(&mut self.body, token);
        self
    }

    /// Like [`page_token`](Call::page_token), for the text from [`Paged::next_text`].
    pub fn page_token_text(self, text: &str) -> Call<R> {
        match token_text::decode(text, "page_token") {
            Ok(token) => self.page_token(token),
            Err(error) => self.rejected(error),
        }
    }

    /// Returns a stream of all remaining pages. Each page is a separate call with its own deadline.
    pub fn pages(self) -> Pages<R> {
        Pages {
            call: Some(self),
            page: None,
        }
    }
}

/// The call for one page. It runs as a task because a call holds its session's lock. A stored future
/// would keep the lock for as long as the application does not poll the stream.
struct PageTask<R>(JoinHandle<Result<R, Error>>);

impl<R> Drop for PageTask<R> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A stream of the pages of a scan, an index query or a set, in order. It ends after the last page
/// or the first error.
///
/// The pages do not form a snapshot. Each page shows its rows as they were at some point while that
/// page was read.
pub struct Pages<R: Paged> {
    /// The call for the next page; `None` after the last page.
    call: Option<Call<R>>,
    page: Option<PageTask<R>>,
}

impl<R: Paged> fmt::Debug for Pages<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pages")
            .field("call", &self.call)
            .finish_non_exhaustive()
    }
}

impl<R: Paged> Pages<R> {
    /// Returns the next page, or `None` after the last page. This method is cancel safe: dropping
    /// the future does not lose a page or block the session.
    pub async fn next(&mut self) -> Option<Result<R, Error>> {
        StreamExt::next(self).await
    }
}

impl<R: Paged> Stream for Pages<R> {
    type Item = Result<R, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if this.page.is_none() {
            let Some(call) = &this.call else {
                return Poll::Ready(None);
            };
            this.page = Some(PageTask(tokio::spawn(call.clone().into_future())));
        }
        let Some(page) = &mut this.page else {
            return Poll::Ready(None);
        };
        let result = match ready!(Pin::new(&mut page.0).poll(cx)) {
            Ok(result) => result,
            Err(ended) if ended.is_panic() => std::panic::resume_unwind(ended.into_panic()),
            Err(_) => Err(Error::unreachable("the Tokio runtime was shut down")),
        };
        this.page = None;
        match &result {
            Ok(page) if !page.next().is_empty() => {
                let token = page.next().clone();
                this.call = this.call.take().map(|call| call.page_token(token));
            }
            _ => this.call = None,
        }
        Poll::Ready(Some(result))
    }
}
