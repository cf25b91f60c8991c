//! Blocks requests that other websites make through the browser of a user who can reach this node.
//!
//! - Cross-site request forgery: a page can submit a plain form to any server. Calls must therefore have the content
//!   type `application/json`, for which a browser first sends a preflight request, which the node rejects.
//! - DNS rebinding: a page can point its own host name at this node, and the browser then treats both as one origin. A
//!   request from a page must therefore address the node by IP address or as `localhost`. Browsers mark every call that
//!   comes from a page, but not a same-origin `GET`. For changes and rows, the rule therefore applies to all clients.

use std::net::IpAddr;

use axum::extract::Request;
use axum::http::header::{CONTENT_TYPE, HOST, ORIGIN};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::Response;
use serde_json::json;

use super::gateway::page;

/// Refuses what may be meant by somebody else's page.
pub(super) async fn guard(request: Request, next: Next) -> Response {
    match refusal(request.method(), request.uri(), request.headers()) {
        None => next.run(request).await,
        Some((status, why)) => {
            let error = json!({"reason": "INVALID", "applied": "no", "message": why});
            page(status, &error)
        }
    }
}

fn refusal(method: &Method, uri: &Uri, headers: &HeaderMap) -> Option<(StatusCode, &'static str)> {
    let text = |name| headers.get(name).and_then(|it| it.to_str().ok());
    let server = |text: &str| text.parse::<Authority>().ok();
    // HTTP/2 names the server in the address, and has no such header.
    let host = text(HOST).and_then(server);
    let host = host.or_else(|| uri.authority().cloned());
    let is_named = !host.as_ref().is_some_and(|it| is_address(it.host()));
    let reads = ["/v1/changes/", "/v1/rows/"];
    if is_named && reads.iter().any(|it| uri.path().starts_with(it)) {
        let why = "to prevent DNS rebinding, this endpoint rejects host names; use the node's \
                   IP address or localhost in the URL, or send the call as a POST request to \
                   /v1/kv/CALL";
        return Some((StatusCode::FORBIDDEN, why));
    }
    if let Some(origin) = text(ORIGIN) {
        let of = origin.split_once("://").and_then(|(_, of)| server(of));
        if of.is_none() || of != host {
            return Some((
                StatusCode::FORBIDDEN,
                "cross-origin requests are not allowed; the page must be served by this node",
            ));
        }
        if is_named {
            let why = "to prevent DNS rebinding, browser requests cannot use a host name; open \
                       this page with the node's IP address or localhost";
            return Some((StatusCode::FORBIDDEN, why));
        }
    }
    let is_json = || {
        let kind = text(CONTENT_TYPE).unwrap_or_default();
        let kind = kind.split(';').next().unwrap_or_default().trim();
        kind.eq_ignore_ascii_case("application/json")
    };
    if *method == Method::POST && !is_json() {
        let why = "the request must have the header `content-type: application/json`; with \
                   curl, use --json";
        return Some((StatusCode::UNSUPPORTED_MEDIA_TYPE, why));
    }
    None
}

fn is_address(host: &str) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    host.eq_ignore_ascii_case("localhost") || bare.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(lines: &[(&'static str, &str)]) -> u16 {
        status_at("/v1/kv/get", lines)
    }

    fn status_at(uri: &'static str, lines: &[(&'static str, &str)]) -> u16 {
        let uri = Uri::from_static(uri);
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.insert(*name, value.parse().unwrap());
        }
        refusal(&Method::POST, &uri, &headers).map_or(200, |(status, _)| status.as_u16())
    }

    const JSON: (&str, &str) = ("content-type", "application/json; charset=utf-8");

    #[test]
    fn a_page_is_answered_that_names_the_server_by_its_address() {
        for (host, expected) in [
            ("localhost:9464", 200),
            ("127.0.0.1:9464", 200),
            ("[::1]:9464", 200),
            ("10.0.0.1:9464", 200),
            ("evil.example:9464", 403),
            ("127.0.0.1.example", 403),
        ] {
            let origin = format!("http://{host}");
            let page = [("host", host), ("origin", &origin), JSON];
            assert_eq!(status(&page), expected, "{host}");
            // A program does not say so, and may use a name.
            assert_eq!(status(&[("host", host), JSON]), 200);
        }
    }

    #[test]
    fn changes_are_sent_to_nobody_who_names_the_server() {
        for (host, is_refused) in [("127.0.0.1:9464", false), ("evil.example:9464", true)] {
            let headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
            let uri = Uri::from_static("/v1/changes/carts");
            assert_eq!(refusal(&Method::GET, &uri, &headers).is_some(), is_refused);
        }
    }

    #[test]
    fn http_2_names_the_server_in_the_address() {
        let page = |origin| [("origin", origin), JSON];
        let address = "https://localhost:9464/v1/kv/get";
        assert_eq!(status_at(address, &page("https://localhost:9464")), 200);
        assert_eq!(status_at(address, &page("https://example.com")), 403);
    }

    #[test]
    fn pages_of_others_and_plain_forms_are_refused() {
        let host = ("host", "localhost:9464");
        for origin in ["http://localhost:1", "https://example.com", "null"] {
            assert_eq!(status(&[host, ("origin", origin), JSON]), 403, "{origin}");
        }
        assert_eq!(status(&[host, ("content-type", "text/plain")]), 415);
        assert_eq!(status(&[host]), 415);
    }
}
