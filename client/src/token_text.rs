//! The text form of page tokens and session tokens, for links and cookies: URL-safe base64 without padding.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;

use crate::error::Error;

pub(crate) fn encode(token: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(token)
}

/// `field` is the name of the token in `kv.proto`.
pub(crate) fn decode(text: &str, field: &str) -> Result<Bytes, Error> {
    URL_SAFE_NO_PAD.decode(text).map(Bytes::from).map_err(|_| {
        let token = field.trim_start_matches("options.").replace('_', " ");
        let why = format!("the text is not a {token}: pass the whole text that the SDK returned");
        Error::invalid(why).with_field(field)
    })
}
