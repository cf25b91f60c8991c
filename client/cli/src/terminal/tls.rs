//! Classifies TLS errors. The SDK reports the causes of a failed connection only as text.

/// The way in which TLS prevented a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TlsProblem {
    ClientExpired,
    ClientInPlaintext,
    ClientRejected,
    /// The node closed the connection. In TLS 1.3, a node rejects a certificate after the client has finished its handshake, so the
    /// client can miss the alert. An outage looks the same.
    Closed,
    NodeExpired,
    NodeInPlaintext,
    NodeUntrusted,
}

impl TlsProblem {
    /// Classifies an error message. If it combines the failures of several endpoints, the first match below counts.
    pub(crate) fn of(message: &str) -> Option<TlsProblem> {
        let mentions = |text: &str| message.contains(text);
        Some(if mentions(" expired on ") {
            TlsProblem::ClientExpired
        } else if mentions("this node requires TLS") {
            TlsProblem::ClientInPlaintext
        } else if mentions("answered in plaintext") {
            TlsProblem::NodeInPlaintext
        } else if mentions("received fatal alert") {
            TlsProblem::ClientRejected
        } else if mentions("https://") && mentions("canceled: connection closed") {
            TlsProblem::Closed
        } else if !mentions("invalid peer certificate") {
            return None;
        } else if mentions("expired") {
            TlsProblem::NodeExpired
        } else {
            TlsProblem::NodeUntrusted
        })
    }

    /// Whether the problem is certainly in this command's options. No client can use a node whose own certificate has expired.
    pub(crate) fn is_setup_mistake(self) -> bool {
        matches!(
            self,
            TlsProblem::ClientRejected | TlsProblem::NodeInPlaintext | TlsProblem::NodeUntrusted
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_possible_outage_is_not_a_setup_mistake() {
        for (message, is_mistake) in [
            (
                "https://a:1: received fatal alert: DecryptError",
                Some(true),
            ),
            (
                "https://a:1: invalid peer certificate: UnknownIssuer",
                Some(true),
            ),
            (
                "https://a:1: invalid peer certificate: certificate expired",
                Some(false),
            ),
            ("https://a:1: canceled: connection closed", Some(false)),
            ("http://a:1: canceled: connection closed", None),
            ("https://a:1: tcp connect error: Connection refused", None),
        ] {
            let found = TlsProblem::of(message).map(TlsProblem::is_setup_mistake);
            assert_eq!(found, is_mistake, "{message}");
        }
    }
}
