//! Stored format 1 has no configuration, and keeps the default consistency levels in a row of the system keyspace. The first configuration
//! with default levels imports that row. Nothing writes the row any more, so it is absent in a newer cluster.

use hansa_consistency::request::Level;

use crate::defaults::Chosen;
use crate::failure::Failure;
use crate::service::Service;
use crate::wire;

const KEY: &str = "default-levels";

impl Service {
    pub(super) async fn levels_of_format_1(&self) -> Result<Chosen, Failure> {
        let within = wire::budget(0, None)?;
        let read = self.read_system_row(KEY, Level::Strong, within, Chosen::from_bytes);
        Ok(read.await?.0)
    }
}
