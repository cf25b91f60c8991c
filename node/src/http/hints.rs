//! Helpful errors for users who request an unknown path or use the wrong method, in a browser or with `curl`.

use axum::extract::{Path, Request};
use axum::http::header::ALLOW;
use axum::http::{HeaderValue, StatusCode, Uri, Version};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use serde_json::json;

use super::gateway::page;
use crate::limits::QUOTED_CHARS_MAX;

fn refusal(status: StatusCode, reason: &str, message: &str) -> Response {
    let error = json!({"reason": reason, "applied": "no", "message": message});
    page(status, &error)
}

/// The error for an unknown path.
pub(super) async fn nowhere(uri: Uri) -> Response {
    let path: String = uri.path().chars().take(QUOTED_CHARS_MAX).collect();
    let message = format!(
        "there is no endpoint at {path}. Available endpoints: /ui (the web console); POST \
         /v1/kv/CALL and /v1/admin/CALL (described in /openapi.json); GET /v1/changes/KEYSPACE \
         and /v1/rows/KEYSPACE/KEY; /metrics; /healthz"
    );
    refusal(StatusCode::NOT_FOUND, "NOT_SERVED", &message)
}

/// The error for a call with a method other than POST. The message shows an example request.
pub(super) async fn wrong_method(Path((service, call)): Path<(String, String)>) -> Response {
    let row = r#""keyspace": "KEYSPACE", "key": "KEY""#;
    let body = match (&*service, &*call) {
        ("kv", "put") => format!(r#"{{{row}, "value": "VALUE"}}"#),
        ("kv", "update") => format!(r#"{{{row}, "increment": 1}}"#),
        ("kv", "query_index") => {
            r#"{"keyspace": "KEYSPACE", "index": "INDEX", "match": ["VALUE"]}"#.to_owned()
        }
        ("kv", "scan" | "indexes") => r#"{"keyspace": "KEYSPACE"}"#.to_owned(),
        ("kv", _) => format!("{{{row}}}"),
        _ => "{}".to_owned(),
    };
    // Users of other key-value stores may put the key where the call's name belongs, so the example shows `get` for any unfamiliar name.
    let known = [
        "get",
        "put",
        "update",
        "scan",
        "delete",
        "members",
        "query_index",
        "indexes",
    ]
    .contains(&&*call);
    let call = match service == "kv" && !known {
        true => "get",
        false => &call,
    };
    let message = format!(
        "this endpoint requires a POST request with a JSON body, for example: curl --json \
         '{body}' http://HOST:PORT/v1/{service}/{call}. See /openapi.json for all calls. To view \
         a row in a browser, open /ui#KEYSPACE/KEY"
    );
    let mut answer = refusal(StatusCode::METHOD_NOT_ALLOWED, "INVALID", &message);
    let post = HeaderValue::from_static("POST");
    answer.headers_mut().insert(ALLOW, post);
    answer
}

/// Middleware for a gRPC port. A request that is not HTTP/2, typically from a browser or `curl`, gets an error that points to the HTTP
/// port. This also blocks requests from websites: gRPC needs HTTP/2, which browsers use only with TLS.
pub(crate) async fn only_grpc(request: Request, next: Next) -> Response {
    if request.version() == Version::HTTP_2 {
        return next.run(request).await;
    }
    let message = "this port serves only gRPC. For browsers and curl, use the node's HTTP port \
                   (`metrics_listen`, 9464 by default), where /ui is the web console and POST \
                   /v1/kv/get reads a row\n";
    (StatusCode::BAD_REQUEST, message).into_response()
}
