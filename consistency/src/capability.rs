//! The differences between the previous release's stored format and the current one.
//!
//! A cluster uses a new record, message or rule only after all of its nodes read the format that introduces it. Code names the
//! [`Capability`] that it needs instead of a format number. A capability and its guards are deleted in the release after the one that
//! introduces it.

use crate::configuration::FORMAT_7;

macro_rules! capabilities {
    ($($format:ident { $($variant:ident = $description:literal,)* })*) => {
        /// A change that a stored format introduces. Every later format also allows it.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Capability {
            $($(#[doc = concat!("Allows ", $description, ".")] $variant,)*)*
        }

        impl Capability {
            /// The oldest stored format that allows the capability.
            pub const fn first_format(self) -> u8 {
                match self {
                    $($(Capability::$variant)|* => $format,)*
                }
            }

            /// A noun phrase that describes the capability.
            pub const fn description(self) -> &'static str {
                match self {
                    $($(Capability::$variant => $description,)*)*
                }
            }
        }
    };
}

capabilities! {
    FORMAT_7 {
        RegionalDefault = "the default level regional, which a regional keyspace has unless it sets another `default_level`,",
        ExpiryInPrepare = "a transaction's check of a row's expiration time",
        OmittedValues = "messages that omit the values which their receiver has",
        VotesInRows = "votes that refer to their row for its value",
    }
}

impl Capability {
    /// Whether a cluster that writes this stored format allows the capability.
    pub fn is_in(self, format: impl Into<u64>) -> bool {
        format.into() >= u64::from(self.first_format())
    }
}
