//! Blocks requests that other websites make through the browser of a user who can reach this node.
//!
//! - Cross-site request forgery: a page can submit a plain form to any server. Calls must therefore have the content
//!   type `application/json`, for which a browser first sends a preflight request, which the node rejects.
//! - DNS rebinding: a page can point its own host name at this node, and the browser then treats both as one origin. A request from a
//!   page must therefore address the node by IP address or as `localhost`. Browsers add an `Origin` header to every request from a page,
//!   except a same-origin `GET`. For the `GET` paths `/v1/changes` and `/v1/rows`, the node cannot tell a page from other clients, so it
//!   requires an IP address or `localhost` from all of them.
//!
//! The settings `allowed_hosts` and `allowed_origins` add exceptions. Responses to an allowed origin have the headers of
//! [CORS](https://fetch.spec.whatwg.org/#http-cors-protocol).

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, CONTENT_TYPE, HOST, ORIGIN, VARY,
};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use serde_json::json;

use super::gateway::{Gateway, page};
use super::probes::Reserved;
use super::{body, events};
use crate::settings::HttpSettings;

/// The state of [`guard`].
pub(super) struct Guard {
    pub(super) allowed: HttpSettings,
    pub(super) gateway: Arc<Gateway>,
}

/// Rejects requests that may come from another website, and lets the pages of allowed origins read the responses.
pub(super) async fn guard(
    State(guard): State<Arc<Guard>>,
    request: Request,
    next: Next,
) -> Response {
    let origin = allowed_origin(&guard.allowed, request.headers()).cloned();
    let early = match origin.is_some() && request.method() == Method::OPTIONS {
        true => Some(preflight(request.headers())),
        false => guard.rejection(&request),
    };
    let mut response = match early {
        Some(response) => {
            body::discard(request).await;
            response
        }
        None => next.run(request).await,
    };
    let (headers, text) = (response.headers_mut(), HeaderValue::from_static);
    if !guard.allowed.allowed_origins.is_empty() {
        headers.append(VARY, text("origin"));
    }
    if let Some(origin) = origin {
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        // Let the page send credentials: a client certificate, or the cookies of a proxy.
        headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, text("true"));
        headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, text("etag, retry-after"));
    }
    response
}

impl Guard {
    fn rejection(&self, request: &Request) -> Option<Response> {
        let (uri, headers) = (request.uri(), request.headers());
        let is_stream = uri.path().starts_with("/v1/changes/") && events::are_accepted(headers);
        if let Some((status, why)) = refusal(&self.allowed, request.method(), uri, headers) {
            let error = json!({"reason": "INVALID", "applied": "no", "message": why});
            return Some(match is_stream {
                true => events::permanent_error(error),
                false => page(status, &error),
            });
        }
        request.extensions().get::<Reserved>()?;
        let failure = self.gateway.too_many_connections();
        Some(match is_stream {
            true => events::reject(&self.gateway, headers, failure),
            false => self.gateway.answer(Err(failure)),
        })
    }
}

/// Returns the request's `Origin` header if the setting `allowed_origins` lists it.
fn allowed_origin<'a>(allowed: &HttpSettings, headers: &'a HeaderMap) -> Option<&'a HeaderValue> {
    let origin = headers.get(ORIGIN)?;
    let mut listed = allowed.allowed_origins.iter();
    listed
        .any(|it| it.as_bytes() == origin.as_bytes())
        .then_some(origin)
}

/// Answers the request with which a browser checks whether a page may make a call.
fn preflight(request: &HeaderMap) -> Response {
    let (mut headers, text) = (HeaderMap::new(), HeaderValue::from_static);
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, text("GET, POST"));
    headers.insert(ACCESS_CONTROL_MAX_AGE, text("600"));
    if let Some(wanted) = request.get(ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
    }
    (StatusCode::NO_CONTENT, headers).into_response()
}

/// Checks the host name and the origin of a request.
pub(super) fn origin_refusal(
    allowed: &HttpSettings,
    uri: &Uri,
    headers: &HeaderMap,
) -> Option<(StatusCode, &'static str)> {
    let text = |name| headers.get(name).and_then(|it| it.to_str().ok());
    let server = |text: &str| text.parse::<Authority>().ok();
    // HTTP/2 has no `Host` header, and puts the server's name in the URI.
    let host = text(HOST).and_then(server);
    let host = host.or_else(|| uri.authority().cloned());
    let is_listed = |host: &str| {
        allowed
            .allowed_hosts
            .iter()
            .any(|it| it.eq_ignore_ascii_case(host))
    };
    let is_named = !host
        .as_ref()
        .is_some_and(|it| is_address(it.host()) || is_listed(it.host()));
    let reads = ["/v1/changes/", "/v1/rows/"];
    if is_named && reads.iter().any(|it| uri.path().starts_with(it)) {
        let why = "to prevent DNS rebinding, this endpoint rejects unknown host names; add the name \
                   to the node's `allowed_hosts` setting, use the node's IP address or localhost in \
                   the URL, or send the call as a POST request to /v1/kv/CALL";
        return Some((StatusCode::FORBIDDEN, why));
    }
    if let Some(origin) = text(ORIGIN) {
        let of = origin.split_once("://").and_then(|(_, of)| server(of));
        if (of.is_none() || of != host) && allowed_origin(allowed, headers).is_none() {
            return Some((
                StatusCode::FORBIDDEN,
                "cross-origin requests are not allowed; add the page's origin to the node's \
                 `allowed_origins` setting",
            ));
        }
        if is_named {
            let why = "to prevent DNS rebinding, browser requests cannot use an unknown host name; \
                       add the name to the node's `allowed_hosts` setting, or open this page with \
                       the node's IP address or localhost";
            return Some((StatusCode::FORBIDDEN, why));
        }
    }
    None
}

fn refusal(
    allowed: &HttpSettings,
    method: &Method,
    uri: &Uri,
    headers: &HeaderMap,
) -> Option<(StatusCode, &'static str)> {
    if let Some(refusal) = origin_refusal(allowed, uri, headers) {
        return Some(refusal);
    }
    let is_json = || {
        let kind = headers
            .get(CONTENT_TYPE)
            .and_then(|it| it.to_str().ok())
            .unwrap_or_default();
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
        status_with(&HttpSettings::default(), uri, lines)
    }

    fn status_with(
        allowed: &HttpSettings,
        uri: &'static str,
        lines: &[(&'static str, &str)],
    ) -> u16 {
        let uri = Uri::from_static(uri);
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.insert(*name, value.parse().unwrap());
        }
        refusal(allowed, &Method::POST, &uri, &headers).map_or(200, |(status, _)| status.as_u16())
    }

    const JSON: (&str, &str) = ("content-type", "application/json; charset=utf-8");

    #[test]
    fn guard_admits_a_browser_request_only_to_an_ip_address_or_localhost() {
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
            // A client that is not a browser sends no `Origin` header, and may use a host name.
            assert_eq!(status(&[("host", host), JSON]), 200);
        }
    }

    #[test]
    fn guard_rejects_change_streams_for_an_unknown_host_name() {
        for (host, is_refused) in [("127.0.0.1:9464", false), ("evil.example:9464", true)] {
            let headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
            let uri = Uri::from_static("/v1/changes/carts");
            let refused = refusal(&HttpSettings::default(), &Method::GET, &uri, &headers);
            assert_eq!(refused.is_some(), is_refused);
        }
    }

    #[test]
    fn guard_admits_exactly_the_listed_hosts_and_origins() {
        let allowed = HttpSettings {
            allowed_hosts: vec!["db.example".to_owned()],
            allowed_origins: vec!["https://shop.example".to_owned()],
        };
        for (host, origin, expected) in [
            ("DB.example:8080", "https://db.example:8080", 200),
            ("db.example", "https://shop.example", 200),
            ("127.0.0.1:9464", "https://shop.example", 200),
            ("db.example", "http://shop.example", 403),
            ("db.example", "https://shop.example:8443", 403),
            ("db.example", "https://shop.example.evil.example", 403),
            ("db.example", "null", 403),
            ("shop.example", "https://shop.example", 403),
            ("evil.db.example", "https://evil.db.example", 403),
        ] {
            let page = [("host", host), ("origin", origin), JSON];
            for path in ["/v1/kv/get", "/v1/changes/carts"] {
                assert_eq!(
                    status_with(&allowed, path, &page),
                    expected,
                    "{host} {origin}"
                );
            }
        }
    }

    #[test]
    fn guard_reads_the_host_from_the_uri_over_http_2() {
        let page = |origin| [("origin", origin), JSON];
        let address = "https://localhost:9464/v1/kv/get";
        assert_eq!(status_at(address, &page("https://localhost:9464")), 200);
        assert_eq!(status_at(address, &page("https://example.com")), 403);
    }

    #[test]
    fn guard_rejects_other_origins_and_plain_forms() {
        let host = ("host", "localhost:9464");
        for origin in ["http://localhost:1", "https://example.com", "null"] {
            assert_eq!(status(&[host, ("origin", origin), JSON]), 403, "{origin}");
        }
        assert_eq!(status(&[host, ("content-type", "text/plain")]), 415);
        assert_eq!(status(&[host]), 415);
    }
}
