//! `GET /v1/rows/KEYSPACE/KEY`: `Kv.Get` for HTTP caches, with `ETag`, `If-None-Match` and status 304 ([RFC
//! 9110](https://www.rfc-editor.org/rfc/rfc9110#section-13.1.2)).

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::header::{CACHE_CONTROL, ETAG, IF_NONE_MATCH};
use axum::http::{Extensions, HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use serde_json::{Value, json};

use super::events::{option_value, pairs};
use super::gateway::{Gateway, page};
use crate::access::Credentials;
use crate::failure::Failure;
use crate::service::request::serve::RequestContext;

pub(super) async fn get(
    State(gateway): State<Arc<Gateway>>,
    Path((keyspace, key)): Path<(String, String)>,
    uri: Uri,
    extensions: Extensions,
    headers: HeaderMap,
) -> Response {
    let shown = Credentials::of(&extensions, &headers);
    let got = async {
        let request = request(json!({"keyspace": keyspace, "key": key}), &uri)?;
        gateway
            .kv("get", request, RequestContext::alone(&shown, None))
            .await
    };
    let row = match got.await {
        Ok(row) if row["found"] == true => row,
        Ok(nothing) => {
            return (
                [(CACHE_CONTROL, "no-store")],
                page(StatusCode::NOT_FOUND, &nothing),
            )
                .into_response();
        }
        Err(failure) => return gateway.answer(Err(failure)),
    };
    // The same version has different contents if the caller's fields change.
    let mut version = row["etag"].to_string();
    let projection = &row["header"]["receipt"]["projection"];
    if projection.is_object() {
        version.push_str(&projection.to_string());
    }
    let version = xxhash_rust::xxh3::xxh3_128(version.as_bytes());
    let tag = format!("\"{version:032x}\"");
    let known = headers.get_all(IF_NONE_MATCH).into_iter();
    let mut known = known.flat_map(|it| it.to_str().unwrap_or_default().split(','));
    let is_known = known.any(|it| it.trim() == "*" || it.trim().trim_start_matches("W/") == tag);
    // The etag is weak, because two replies for the same version of a row differ in their metadata, such as the reported staleness. A
    // cache must revalidate each time, or the consistency level would not hold.
    let head = [
        (ETAG, format!("W/{tag}")),
        (CACHE_CONTROL, "private, no-cache".to_owned()),
    ];
    match is_known {
        true => (StatusCode::NOT_MODIFIED, head).into_response(),
        false => (head, page(StatusCode::OK, &row)).into_response(),
    }
}

fn request(mut request: Value, uri: &Uri) -> Result<Value, Failure> {
    for (name, value) in pairs(uri.query().unwrap_or_default())? {
        match name {
            "sort" => request["sort"] = value.into(),
            "level" | "fields" => request["options"][name] = option_value(name, &value),
            _ => {
                return Err(Failure::invalid(
                    "query",
                    "unknown query parameter; this endpoint accepts only sort, level and fields, \
                     so use POST /v1/kv/get for other options",
                ));
            }
        }
    }
    Ok(request)
}
