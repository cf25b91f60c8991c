//! Converts between the core's types for the link and their encoded forms.

use std::collections::BTreeMap;

use hansa_consistency::request::Reason;
use hansa_consistency::sites::{self, Content, Description, Fault, KeyspaceOrigin};
use hansa_proto::v1;
use hansa_proto::v1::site_row;

use crate::failure::Failure;

/// Like `Into`, but for two types of other crates, and for collections of them.
pub(in crate::service) trait Convert<T> {
    fn convert(self) -> T;
}

impl<A: Convert<B>, B> Convert<Option<B>> for Option<A> {
    fn convert(self) -> Option<B> {
        self.map(A::convert)
    }
}

impl<A: Convert<B>, B> Convert<Vec<B>> for Vec<A> {
    fn convert(self) -> Vec<B> {
        self.into_iter().map(A::convert).collect()
    }
}

impl<A: Convert<B>, B> Convert<BTreeMap<String, B>> for BTreeMap<String, A> {
    fn convert(self) -> BTreeMap<String, B> {
        self.into_iter()
            .map(|(key, value)| (key, value.convert()))
            .collect()
    }
}

/// Implements [`Convert`] in both directions for two structs with the same fields. The first list has the fields with equal types, and
/// the second has those that need a conversion. A field that the lists omit does not compile.
macro_rules! mirror {
    (@into $from:ty, $to:ty, [$($equal:ident),*], [$($converted:ident),*]) => {
        impl Convert<$to> for $from {
            fn convert(self) -> $to {
                type To = $to;
                To {
                    $($equal: self.$equal,)*
                    $($converted: self.$converted.convert(),)*
                }
            }
        }
    };
    ($left:ty, $right:ty, $equal:tt, $converted:tt) => {
        mirror!(@into $left, $right, $equal, $converted);
        mirror!(@into $right, $left, $equal, $converted);
    };
}
pub(in crate::service) use mirror;

mirror!(
    v1::SiteCounter,
    sites::SiteCounter,
    [increments, decrements, others, deleted],
    []
);
mirror!(
    v1::SiteRow,
    sites::SiteRow,
    [key, sort, element, expires_at_ms, joins_previous],
    [content]
);
mirror!(
    v1::UploadPage,
    sites::Page,
    [id, keyspace, instance, hlc, is_resent],
    [rows]
);
mirror!(
    v1::UploadPosition,
    sites::UploadPosition,
    [keyspace, pages],
    []
);
mirror!(
    v1::HubKeyspace,
    sites::HubKeyspace,
    [
        id,
        predecessor,
        restored_to_ms,
        finished_ms,
        replaces,
        former_id
    ],
    [origin, earlier]
);
mirror!(
    v1::EarlierHubRestore,
    sites::EarlierRestore,
    [cluster, keyspace, to_ms, finished_ms],
    []
);
mirror!(
    v1::EarlierRestore,
    sites::EarlierRestore,
    [cluster, keyspace, to_ms, finished_ms],
    []
);
mirror!(
    v1::KeyspaceRestore,
    sites::RestoreRecord,
    [id, cluster, keyspace, to_ms, finished_ms, is_merge],
    [earlier]
);
mirror!(
    v1::DownloadReply,
    sites::DownloadReply,
    [
        cursor,
        more,
        listing,
        lost,
        complete_after_ms,
        server_ms,
        rewound_cursor,
        hub_keyspace_id
    ],
    [rows]
);

impl Convert<Content> for site_row::Content {
    fn convert(self) -> Content {
        match self {
            Self::Value(value) => Content::Value(value),
            Self::Member(is_member) => Content::Member(is_member),
            Self::Counter(counter) => Content::Counter(counter.convert()),
        }
    }
}

impl Convert<site_row::Content> for Content {
    fn convert(self) -> site_row::Content {
        match self {
            Self::Value(value) => site_row::Content::Value(value),
            Self::Member(is_member) => site_row::Content::Member(is_member),
            Self::Counter(counter) => site_row::Content::Counter(counter.convert()),
        }
    }
}

impl Convert<KeyspaceOrigin> for i32 {
    fn convert(self) -> KeyspaceOrigin {
        match v1::KeyspaceOrigin::try_from(self) {
            Ok(v1::KeyspaceOrigin::Created) => KeyspaceOrigin::Created,
            Ok(v1::KeyspaceOrigin::Restored) => KeyspaceOrigin::Restored,
            Ok(v1::KeyspaceOrigin::Resumed) => KeyspaceOrigin::Resumed,
            _ => KeyspaceOrigin::Unspecified,
        }
    }
}

impl Convert<i32> for KeyspaceOrigin {
    fn convert(self) -> i32 {
        i32::from(match self {
            Self::Unspecified => v1::KeyspaceOrigin::Unspecified,
            Self::Created => v1::KeyspaceOrigin::Created,
            Self::Restored => v1::KeyspaceOrigin::Restored,
            Self::Resumed => v1::KeyspaceOrigin::Resumed,
        })
    }
}

/// The part of a hub's description that concerns one keyspace.
pub(super) fn description(hub: &v1::DescribeSiteReply, keyspace: &str) -> Description {
    let link = hub.links.iter().find(|it| it.keyspace == keyspace);
    let usable = link.filter(|it| it.problem.is_empty());
    Description {
        cluster_id: hub.cluster_id.clone(),
        name: hub.name.clone(),
        server_hlc: hub.server_hlc,
        link: usable.map(|it| sites::KeyspaceLink {
            uploads: it.uploads.clone(),
            hub_keyspace: it.hub_keyspace.clone().convert(),
        }),
    }
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Failure {
        match fault {
            Fault::Invalid(field, message) => Failure::invalid(field, message),
            Fault::Diverged(message) => Failure::site_diverged(message),
            Fault::Overloaded(message) => Failure::rejected(Reason::Overloaded, message),
            Fault::ClockAhead(message) => {
                Failure::rejected(Reason::ClockOutOfBounds, message).at("page")
            }
            Fault::Waiting(message) => Failure::invalid("keyspace", message),
            Fault::Internal(message) => Failure::internal(message),
        }
    }
}
