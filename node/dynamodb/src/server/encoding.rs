//! Compressed request bodies.

use std::borrow::Cow;
use std::io::{self, Read as _, Write};

use flate2::bufread::MultiGzDecoder;
use hansa_node::endpoint::Rejection;
use http::HeaderMap;
use http::header::CONTENT_ENCODING;
use tokio::task::block_in_place;

use super::error_of;
use crate::call::Call;
use crate::error::{Error, Result, SERIALIZATION, ensure, invalid};
use crate::limits::DECOMPRESSED_BODY_BYTES_MAX;
use crate::operations::Handler;

/// Estimates the memory of the parsed form of the JSON that is written to it.
struct Estimator {
    handler: Handler,
    parsed_bytes: usize,
}

impl Write for Estimator {
    fn write(&mut self, json: &[u8]) -> io::Result<usize> {
        self.parsed_bytes += self.handler.parsed_bytes(json);
        Ok(json.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reverses the header `Content-Encoding`, and charges the request. Authenticate it first, because a small body can cause much work.
pub(super) async fn decode<'a>(
    headers: &HeaderMap,
    body: &'a [u8],
    handler: Handler,
    call: &Call<'_>,
) -> Result<Cow<'a, [u8]>> {
    if !is_gzip(headers)? {
        handler
            .charge(call, body.len(), handler.parsed_bytes(body))
            .await?;
        return Ok(Cow::Borrowed(body));
    }
    // The first pass only measures the JSON. The request then waits once for all of its memory, because it cannot wait while it holds much.
    let mut estimator = Estimator {
        handler,
        parsed_bytes: 0,
    };
    let bytes = block_in_place(|| decompress(body, DECOMPRESSED_BODY_BYTES_MAX, &mut estimator))?;
    handler
        .charge(call, bytes, bytes + estimator.parsed_bytes)
        .await?;
    let mut json = Vec::with_capacity(bytes);
    block_in_place(|| decompress(body, bytes, &mut json))?;
    Ok(Cow::Owned(json))
}

fn is_gzip(headers: &HeaderMap) -> Result<bool> {
    let codings: Vec<String> = headers
        .get_all(CONTENT_ENCODING)
        .iter()
        .flat_map(|it| it.as_bytes().split(|byte| *byte == b','))
        .map(|it| String::from_utf8_lossy(it).trim().to_ascii_lowercase())
        .filter(|it| !it.is_empty() && it != "identity")
        .collect();
    match codings.join(", ").as_str() {
        "" => Ok(false),
        "gzip" | "x-gzip" => Ok(true),
        other => Err(invalid(format!(
            "The Content-Encoding '{other}' is not supported, and the request was not processed; use gzip, or send the body uncompressed"
        ))),
    }
}

/// Returns the number of bytes that it has written to `json`.
fn decompress(body: &[u8], limit: usize, json: &mut impl Write) -> Result<usize> {
    let mut decoder = MultiGzDecoder::new(body).take(limit as u64 + 1);
    let bytes = io::copy(&mut decoder, json).map_err(|error| {
        Error::new(
            SERIALIZATION,
            format!(
                "The request body is not valid gzip ({error}), and was not processed; compress it, or remove the header Content-Encoding"
            ),
        )
    })? as usize;
    ensure!(bytes <= limit, error_of(Rejection::TooLarge(limit)));
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::Compression;
    use flate2::write::GzEncoder;
    use http::header::CONTENT_ENCODING;
    use http::{HeaderMap, HeaderValue};

    use super::{Estimator, decompress, is_gzip};
    use crate::error::{Result, SERIALIZATION, VALIDATION};
    use crate::operations;

    const LIMIT: usize = 100_000;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    fn decoded(codings: &[&'static str], body: &[u8]) -> Result<Vec<u8>> {
        let mut headers = HeaderMap::new();
        for coding in codings {
            headers.append(CONTENT_ENCODING, HeaderValue::from_static(coding));
        }
        if !is_gzip(&headers)? {
            return Ok(body.to_vec());
        }
        let mut json = Vec::new();
        assert_eq!(decompress(body, LIMIT, &mut json)?, json.len());
        Ok(json)
    }

    #[test]
    fn encoding_is_gzip_or_identity() {
        let json = Ok(b"{}".to_vec());
        assert_eq!(decoded(&[], b"{}"), json);
        assert_eq!(decoded(&["identity"], b"{}"), json);
        for coding in ["gzip", "GZip", "x-gzip", "identity, gzip"] {
            assert_eq!(decoded(&[coding], &gzip(b"{}")), json, "{coding}");
        }
        assert_eq!(decoded(&["gzip"], &[gzip(b"{"), gzip(b"}")].concat()), json);
        for codings in [&["br"][..], &["gzip, deflate"], &["gzip", "gzip"]] {
            let error = decoded(codings, &gzip(b"{}")).unwrap_err();
            assert_eq!(error.kind, VALIDATION);
            assert!(error.message.contains(&codings.join(", ")), "{error:?}");
        }
    }

    #[test]
    fn compressed_json_gets_the_estimate_of_its_plain_form() {
        let handler = operations::handler("DynamoDB_20120810.PutItem").unwrap();
        let json = br#"{"N":"1234567890"},"#.repeat(LIMIT / 20);
        let mut estimator = Estimator {
            handler,
            parsed_bytes: 0,
        };
        decompress(&gzip(&json), LIMIT, &mut estimator).unwrap();
        let plain = handler.parsed_bytes(&json);
        assert!((plain - plain / 100..=plain).contains(&estimator.parsed_bytes));
    }

    #[test]
    fn damaged_gzip_is_rejected() {
        let valid = gzip(b"{}");
        let mut wrong_checksum = valid.clone();
        wrong_checksum[valid.len() - 8] ^= 1;
        let truncated = valid[..valid.len() - 1].to_vec();
        let extended = [&valid[..], b"trailing bytes"].concat();
        for body in [b"{}".to_vec(), wrong_checksum, truncated, extended] {
            assert_eq!(decoded(&["gzip"], &body).unwrap_err().kind, SERIALIZATION);
        }
    }

    #[test]
    fn decompressed_size_is_limited() {
        let spaces = |bytes: usize| decoded(&["gzip"], &gzip(&b" ".repeat(bytes)));
        assert_eq!(spaces(LIMIT).unwrap().len(), LIMIT);
        assert_eq!(spaces(LIMIT + 1).unwrap_err().kind, "RequestEntityTooLarge");
    }
}
