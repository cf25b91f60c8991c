//! Compressed request bodies.

use std::borrow::Cow;
use std::io::{self, Read as _, Write};

use flate2::bufread::MultiGzDecoder;
use hansa_node::unstable::endpoint::Rejection;
use http::HeaderMap;
use http::header::CONTENT_ENCODING;
use tokio::task::block_in_place;

use super::error_of;
use crate::error::{Error, Result, SERIALIZATION, ensure, invalid};
use crate::limits::DECOMPRESSED_BODY_BYTES_MAX;
use crate::memory::Memory;

/// Reverses the header `Content-Encoding`. Authenticate the request first, because a small body can cause much work.
pub(super) async fn decode<'a>(
    headers: &HeaderMap,
    body: &'a [u8],
    memory: &Memory,
) -> Result<Cow<'a, [u8]>> {
    if !is_gzip(headers)? {
        return Ok(Cow::Borrowed(body));
    }
    // The first pass only measures the JSON, so that the request holds none of it while it waits for memory.
    let bytes = block_in_place(|| decompress(body, DECOMPRESSED_BODY_BYTES_MAX, &mut io::sink()))?;
    memory.wait_for(bytes).await?;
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

    use super::{decompress, is_gzip};
    use crate::error::{Result, SERIALIZATION, VALIDATION};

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
