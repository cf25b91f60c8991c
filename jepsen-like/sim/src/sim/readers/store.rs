//! Reads one page from a node's disk, and checks R4 and R12.

use hansa_consistency::changes::{self, ChangesError, Cursor, Filter, Kind, Page, RowChange};
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::record::Record;
use hansa_consistency::replica::Resolved;

use crate::sim::node::Node;

/// Reads a page, and adds its violations to `wrong`.
pub(super) fn read(
    node: &Node,
    resolved: &Resolved,
    cursor: &Cursor,
    filter: &Filter,
    room: usize,
    wrong: &mut Vec<String>,
) -> Result<Page, ChangesError> {
    let page = changes::read(&node.disk, resolved, (cursor, filter), None, room)?;
    check_order(&page, wrong);
    // A strong stream marks every change as current.
    for change in page.changes.iter().filter(|_| !resolved.is_strong) {
        if is_current(node, change).is_some_and(|it| it != change.current) {
            let id = node.id.0;
            wrong.push(format!(
                "R12: the row at node {id} contradicts the current flag of {change:?}"
            ));
        }
    }
    Ok(page)
}

/// Checks R4 for a page that is the result of one read.
pub(super) fn check_order(page: &Page, wrong: &mut Vec<String>) {
    if !page.changes.is_sorted_by_key(|it| it.logged) {
        wrong.push(format!("R4: {page:?} is not in timestamp order"));
    }
}

/// Whether a change describes its row as the node has it now. `None` if the row is damaged.
fn is_current(node: &Node, change: &RowChange) -> Option<bool> {
    let Some(stored) = node.disk.get(Family::Data, change.row.as_bytes()).ok()? else {
        return Some(matches!(change.kind, Kind::Delete | Kind::End));
    };
    let state = Record::from_record(&stored).ok()?.state;
    // The etag of an expired value has a suffix.
    Some(change.etag.starts_with(&state.etag_of_read(Hlc::ZERO)))
}
