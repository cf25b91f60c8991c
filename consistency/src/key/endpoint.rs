//! *Endpoint rows*: the internal rows in which the server of another protocol, such as DynamoDB's, keeps its state. Unlike other
//! internal rows, they can be as large and as numerous as the rows of clients.

use bytes::Bytes;

use super::{HEAD, Row, ShardId, unescape};

/// The start of an endpoint row's name. No other internal row's name starts with it.
const NAME_PREFIX: &[u8] = b"\0endpoint/";

/// The start of an endpoint row's storage key after the bytes of the shard: an empty partition key, and the escaped [`NAME_PREFIX`].
/// No escaped key of a client starts with it.
pub(crate) const KEY_PREFIX: &[u8] = b"\0\x01\0\xffendpoint/";

impl Row {
    /// Builds the key of an endpoint row.
    pub fn of_endpoint(shard: ShardId, name: &[u8]) -> Row {
        Row::internal(shard, &[NAME_PREFIX, name].concat())
    }

    /// Whether this is an endpoint row.
    pub(crate) fn is_of_endpoint(&self) -> bool {
        self.0
            .get(HEAD..)
            .is_some_and(|it| it.starts_with(KEY_PREFIX))
    }

    /// The name that was passed to [`Row::of_endpoint`], or `None` for any other row.
    pub fn endpoint_name(&self) -> Option<Bytes> {
        let (_, name, _) = self.split().filter(|_| self.is_of_endpoint())?;
        Some(unescape(name).slice(NAME_PREFIX.len()..))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyspaceId;

    #[test]
    fn only_endpoint_rows_have_an_endpoint_name() {
        let item = Row::new(KeyspaceId(3), 1, KEY_PREFIX, b"", None).unwrap();
        for name in [&b""[..], b"a", b"\0\x01\xff\0"] {
            let row = Row::of_endpoint(item.shard(), name);
            assert!(row.is_internal());
            assert_eq!(row.endpoint_name().as_deref(), Some(name));
        }
        assert_eq!(Row::internal(item.shard(), b"a").endpoint_name(), None);
        assert_eq!(item.endpoint_name(), None);
    }
}
