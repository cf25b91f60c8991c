//! Checks that the caller of an index query has all fields of the index. Otherwise the caller could find hidden values by querying for them.

use hansa_consistency::index::Source;

use super::{OPTION, Projection};
use crate::access::fields::Fields;
use crate::access::grant::Verb;
use crate::failure::Failure;

impl Projection<'_> {
    pub(super) fn check_index(&self) -> Result<(), Failure> {
        let queried = self
            .index
            .ok_or_else(|| Failure::internal("internal error: an index query has no index"))?;
        let (index, granted) = (&queried.index, self.granted(Verb::Scan, queried.keys()));
        let mut fields = index.matched.iter().chain(&index.ordered);
        let is_granted = match &index.map_field {
            Some(name) => granted.includes(name),
            None => fields.all(|it| shows_source(&granted, &it.source)),
        };
        if !is_granted {
            let consequence = "and this index depends on another field; query another index, or ask an administrator to add the \
                               index's fields to the grant";
            return Err(self.denied(Verb::Scan, consequence).at("index"));
        }
        match &index.map_field {
            Some(name) if !self.requested.includes(name) => Err(Failure::invalid(
                OPTION,
                "the list does not include the indexed map field; add it, or omit the list",
            )),
            _ => Ok(()),
        }
    }
}

/// Whether a caller with these members of a register can read a source.
fn shows_source(members: &Fields<'_>, source: &Source) -> bool {
    match source {
        _ if !members.is_limited() => true,
        Source::Key | Source::Sort => true,
        Source::Value => false,
        Source::Json(pointer) => pointer.split('/').nth(1).is_some_and(|token| {
            // A number also selects an element of an array, and such a caller cannot read values that are arrays.
            let is_number = token.bytes().all(|it| it.is_ascii_digit());
            let name = token.replace("~1", "/").replace("~0", "~");
            !is_number && members.includes(name.as_bytes())
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_source_is_shown_only_within_a_granted_member() {
        let members = Fields::Only(["town", "a/b", "~1", "0"].into());
        let shows = |pointer: &str| shows_source(&members, &Source::Json(pointer.to_owned()));
        assert!(["/town", "/town/0", "/a~1b", "/~01"].into_iter().all(shows));
        let hidden = ["", "/", "/email/town", "/a/b", "/~1", "/0"];
        assert!(!hidden.into_iter().any(shows));
        assert!(!shows_source(&members, &Source::Value));
        assert!(shows_source(&members, &Source::Sort));
        assert!(shows_source(&Fields::All, &Source::Value));
    }
}
