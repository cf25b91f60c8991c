//! Creates the saved secondary indexes in the new cluster. Its nodes then index the rows as they arrive.

use hansa_backup::indexes::SavedIndex;
use hansa_client::IndexSpec;

use crate::archive::indexes::SavedIndexes;
use crate::connect::ConnectionOptions;

/// A rejected index does not stop the restore of the rows, because an index can be created at any time.
pub(super) async fn create(
    saved: &SavedIndexes,
    connection: &ConnectionOptions,
) -> anyhow::Result<()> {
    if saved.is_unknown {
        eprintln!(
            "warning: the backup could not list the indexes at this time; create them with `hansa index create`"
        );
    }
    if saved.indexes.is_empty() {
        return Ok(());
    }
    let client = connection.client().await?;
    for index in saved.indexes.iter().map(SavedIndex::of) {
        let (keyspace, name, spec) = (&index.keyspace, &index.name, IndexSpec::from(index.spec()));
        match client.create_index(keyspace, name, &spec).await {
            Ok(_) => println!("created index `{name}` of `{keyspace}`"),
            Err(error) => eprintln!(
                "warning: cannot create index `{name}` of `{keyspace}`: {error}; create it later with:\n  {}",
                index.command()
            ),
        }
    }
    Ok(())
}
