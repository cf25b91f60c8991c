//! The option `keep_ttl`. An older node would ignore it and store the wrong expiry, so the client
//! checks the node's handshake before it sends the write.

use hansa_proto::v1;
use hansa_proto::v1::pipe_request::Body;

use crate::error::{Applied, Error, ErrorKind};

/// Sets the option. Returns false if the request does not support it.
pub(crate) fn set(body: &mut Body) -> bool {
    match body {
        Body::Put(request) => request.keep_ttl = true,
        Body::Atomic(request) => request.keep_ttl = true,
        Body::CompareAndSet(request) if request.value.is_some() => request.keep_ttl = true,
        _ => return false,
    }
    true
}

fn is_set(body: &Body) -> bool {
    match body {
        Body::Put(request) => request.keep_ttl,
        Body::Atomic(request) => request.keep_ttl,
        Body::CompareAndSet(request) => request.keep_ttl,
        Body::BatchWrite(request) => request.items.iter().any(|it| it.keep_ttl),
        Body::Transact(request) => request.items.iter().any(|it| it.keep_ttl),
        _ => false,
    }
}

/// Fails if the node that sent this handshake would ignore the option in this request.
pub(crate) fn check_supported(hello: &v1::Hello, body: &Body) -> Result<(), Error> {
    if hello.supports_keep_ttl || !is_set(body) {
        return Ok(());
    }
    let message =
        "this node does not support `keep_ttl`: upgrade it, or connect to an upgraded node";
    Err(Error::new(ErrorKind::Invalid, Applied::No, "NOT_SERVED", message).with_field("keep_ttl"))
}
