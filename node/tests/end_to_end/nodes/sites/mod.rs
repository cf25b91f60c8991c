//! Slow tests of an edge site and its hub.

#[path = "../../../integration/nodes/sites/fixture.rs"]
mod fixture;
mod limits;
