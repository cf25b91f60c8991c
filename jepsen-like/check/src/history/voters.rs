//! The regions that vote on a request's key. A line holds them in its `voting_regions` field if the history is too short to show them.

use super::Record;

const VOTING_REGIONS: &str = "voting_regions";

impl Record {
    /// Stores the voting regions. An empty list means that they are unknown.
    pub fn set_voting_regions(&mut self, regions: &[String]) {
        self.extra
            .insert(VOTING_REGIONS.to_owned(), regions.to_vec().into());
    }

    /// The voting regions, or `None` if the line leaves them to the rest of the history.
    pub(crate) fn voting_regions(&self) -> Option<Vec<&str>> {
        let regions = self.extra.get(VOTING_REGIONS)?.as_array()?;
        Some(regions.iter().filter_map(|it| it.as_str()).collect())
    }
}
