//! Signs requests, following the sections "Signature scheme" and "Webhook headers" of Standard Webhooks.

use std::ops::RangeInclusive;
use std::path::Path;

use anyhow::{Context as _, ensure};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_PAD_INDIFFERENT};

use crate::file::read_text;

/// The length of a secret in bytes, as the specification requires.
const SECRET_BYTES: RangeInclusive<usize> = 24..=64;

/// The maximum number of secrets. A rotation needs two, and each secret makes the header longer.
const SECRETS_MAX: usize = 4;

/// The secrets of one webhook.
pub(crate) struct Secrets(Vec<hmac::Key>);

impl Secrets {
    pub(crate) fn read(file: &Path) -> anyhow::Result<Secrets> {
        // The error omits the path, because a user may have entered the secret itself instead of a path.
        let secrets = read_text(file).and_then(|it| Secrets::parse(&it));
        secrets.context("`secret_file`")
    }

    fn parse(text: &str) -> anyhow::Result<Secrets> {
        let (least, most) = SECRET_BYTES.into_inner();
        let form = format!(
            "write `whsec_` followed by the Base64 encoding of {least} to {most} random bytes"
        );
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if line.is_empty() {
                continue;
            }
            let secret = line
                .strip_prefix("whsec_")
                .and_then(|it| STANDARD_PAD_INDIFFERENT.decode(it).ok())
                .filter(|it| SECRET_BYTES.contains(&it.len()))
                .with_context(|| format!("line {number} is not a valid secret: {form}"))?;
            keys.push(hmac::Key::new(hmac::HMAC_SHA256, &secret));
        }
        ensure!(!keys.is_empty(), "the file is empty: {form}");
        ensure!(
            keys.len() <= SECRETS_MAX,
            "the file has more than {SECRETS_MAX} secrets: remove the old secrets"
        );
        Ok(Secrets(keys))
    }

    /// The header `webhook-signature`: one signature for each secret.
    pub(super) fn sign(&self, id: &str, seconds: i64, body: &[u8]) -> String {
        let sign = |key| {
            let mut signed = hmac::Context::with_key(key);
            signed.update(format!("{id}.{seconds}.").as_bytes());
            signed.update(body);
            format!("v1,{}", STANDARD.encode(signed.sign()))
        };
        self.0.iter().map(sign).collect::<Vec<_>>().join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(bytes: usize) -> String {
        format!("whsec_{}\n", STANDARD.encode(vec![7; bytes]))
    }

    /// The test vector of the Standard Webhooks libraries.
    #[test]
    fn each_signature_matches_the_known_test_vector() {
        let known = concat!("whsec", "_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw");
        let secrets = Secrets::parse(&format!("{}\r\n {known} ", secret(32))).unwrap();
        let body = br#"{"test": 2432232314}"#;
        let header = secrets.sign("msg_p5jXN8AQM9LWM0D4loKWxJek", 1_614_265_330, body);
        let (other, known) = header.split_once(' ').unwrap();
        assert_eq!(known, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
        assert!(other.starts_with("v1,") && other != known);
    }

    #[test]
    fn secrets_are_bounded_in_length_and_number() {
        let is_taken = |text: String| Secrets::parse(&text).is_ok();
        assert_eq!(
            [23, 24, 64, 65].map(secret).map(is_taken),
            [false, true, true, false]
        );
        assert_eq!(
            [0, 4, 5].map(|it| is_taken(secret(32).repeat(it))),
            [false, true, false]
        );
    }
}
