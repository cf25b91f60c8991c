//! The rules for keys, indexes, capacity settings and streams that `CreateTable` and `UpdateTable` share.

use std::collections::BTreeSet;

use hansa_node::endpoint::LocalNode;

use super::request::{
    IndexRequest, KeyElement, StreamSpecification, TableRequest, Throughput, Units, text,
};
use crate::call::Call;
use crate::catalog::rows::Settings;
use crate::error::{Result, ensure, index_error, invalid, invalid_parameter};
use crate::future_times::is_future;
use crate::limits::{PROJECTED_ATTRIBUTES_MAX, STREAM_RETENTION};
use crate::table::{Capacity, Index, KeyAttribute, KeySchema, Status, Stream, Table};

/// The streams that a table keeps readable, including disabled ones. The definition must fit in a row.
const STREAMS_MAX: usize = 100;

/// The warm throughput that DynamoDB gives a new on-demand table.
pub(super) const WARM_DEFAULT: [i64; 2] = [12_000, 4000];

/// The parameter `AttributeDefinitions`.
pub(super) struct Attributes(pub(super) Vec<KeyAttribute>);

pub(super) fn names<'a>(attributes: impl IntoIterator<Item = &'a KeyAttribute>) -> String {
    attributes
        .into_iter()
        .map(|it| it.name.as_str())
        .collect::<Vec<_>>()
        .join(", ")
}

impl Attributes {
    pub(super) fn of(request: &TableRequest) -> Result<Attributes> {
        let given = request.attribute_definitions.iter().flatten();
        let all: Vec<_> = given
            .map(|it| KeyAttribute {
                name: text(&it.attribute_name).to_owned(),
                type_name: text(&it.attribute_type).to_owned(),
            })
            .collect();
        let mut seen = BTreeSet::new();
        for KeyAttribute { name, .. } in &all {
            ensure!(
                seen.insert(name),
                invalid_parameter(format!(
                    "Duplicate AttributeName in AttributeDefinitions: {name}"
                ))
            );
        }
        Ok(Attributes(all))
    }

    /// `parts_max` is the most attributes that each of the two keys may have.
    pub(super) fn key_schema(
        &self,
        elements: &Option<Vec<KeyElement>>,
        parts_max: usize,
    ) -> Result<KeySchema> {
        let (mut schema, elements) = (
            KeySchema::default(),
            elements.as_deref().unwrap_or_default(),
        );
        for element in elements {
            let Some(attribute) = self
                .0
                .iter()
                .find(|it| it.name == text(&element.attribute_name))
                .cloned()
            else {
                let keys: Vec<&str> = elements.iter().map(|it| text(&it.attribute_name)).collect();
                return Err(invalid_parameter(format!(
                    "Some index key attributes are not defined in AttributeDefinitions. Keys: [{}], AttributeDefinitions: [{}]",
                    keys.join(", "),
                    names(&self.0)
                )));
            };
            ensure!(
                !schema.has(&attribute.name),
                invalid(
                    "Both the Hash Key and the Range Key element in the KeySchema have the same name"
                )
            );
            let problem = match (
                text(&element.key_type),
                schema.partition.len(),
                schema.sort.len(),
            ) {
                ("HASH", count, 0) if count < parts_max => {
                    schema.partition.push(attribute);
                    continue;
                }
                ("RANGE", 1.., count) if count < parts_max => {
                    schema.sort.push(attribute);
                    continue;
                }
                ("RANGE", 0, _) => "The first KeySchemaElement is not a HASH key type",
                ("HASH", 1, 0) => "The second KeySchemaElement is not a RANGE key type",
                _ => {
                    "An index can have up to four HASH elements, followed by up to four RANGE elements"
                }
            };
            return Err(invalid(format!("Invalid KeySchema: {problem}")));
        }
        Ok(schema)
    }
}

impl Capacity {
    pub(super) fn apply(&mut self, given: &Throughput) {
        let merge = |[read, write]: [Option<i64>; 2], units: &Option<Units>| {
            units
                .as_ref()
                .map_or([read, write], |it| [it.read.or(read), it.write.or(write)])
        };
        self.provisioned = given
            .provisioned
            .as_ref()
            .and_then(|it| Some([it.read?, it.write?]))
            .or(self.provisioned);
        self.on_demand =
            merge(self.on_demand, &given.on_demand).map(|it| it.filter(|it| *it != -1));
        self.warm = merge(self.warm, &given.warm);
    }
}

/// Applies the settings that a new and an existing table have in common.
pub(super) fn apply_settings(
    table: &mut Table,
    request: &TableRequest,
    is_provisioned: bool,
    node: &LocalNode,
) -> Result<()> {
    let given = &request.throughput;
    ensure!(
        is_provisioned || given.provisioned.is_none(),
        invalid_parameter(
            "Neither ReadCapacityUnits nor WriteCapacityUnits can be specified when BillingMode is PAY_PER_REQUEST"
        )
    );
    ensure!(
        !is_provisioned || given.on_demand.is_none(),
        invalid_parameter("OnDemandThroughput cannot be specified when BillingMode is PROVISIONED")
    );
    for capacity in table
        .indexes
        .iter_mut()
        .map(|it| &mut it.capacity)
        .chain([&mut table.capacity])
    {
        match is_provisioned {
            true => capacity.on_demand = [None; 2],
            false => capacity.provisioned = None,
        }
    }
    table.capacity.apply(given);
    ensure!(
        table.capacity.provisioned.is_some() == is_provisioned,
        invalid_parameter(
            "ReadCapacityUnits and WriteCapacityUnits must both be specified when BillingMode is PROVISIONED"
        )
    );
    if let Some(warm) = &given.warm {
        let [read, write] = table.capacity.provisioned.unwrap_or(WARM_DEFAULT);
        let floor = if is_provisioned {
            "ProvisionedThroughput"
        } else {
            "initial throughput for OnDemand"
        };
        for (kind, units, least) in [("Read", warm.read, read), ("Write", warm.write, write)] {
            ensure!(
                units.is_none_or(|it| it >= least),
                invalid_parameter(format!(
                    "Requested {kind}UnitsPerSecond for WarmThroughput for table is lower than {floor}"
                ))
            );
        }
    }
    table.class = request.table_class.clone().or(table.class.take());
    table.is_protected = request
        .deletion_protection_enabled
        .unwrap_or(table.is_protected);
    request
        .stream_specification
        .as_ref()
        .map_or(Ok(()), |it| apply_stream(table, it, node))
}

fn apply_stream(table: &mut Table, given: &StreamSpecification, node: &LocalNode) -> Result<()> {
    let now_ms = node.now_ms();
    match (given.stream_enabled == Some(true), &given.stream_view_type) {
        (true, None) => {
            return Err(invalid_parameter(
                "Stream StreamEnabled is true but StreamViewType is null",
            ));
        }
        (false, Some(_)) => {
            return Err(invalid_parameter(
                "StreamViewType cannot be specified when StreamEnabled is false",
            ));
        }
        (false, None) => table
            .streams
            .iter_mut()
            .for_each(|it| it.is_enabled = false),
        (true, Some(view)) => {
            ensure!(
                table.enabled_stream().is_none(),
                invalid(format!(
                    "Table already has an enabled stream: TableName: {}",
                    table.name
                ))
            );
            let created_ms = table
                .streams
                .last()
                .map_or(now_ms, |it| now_ms.max(it.created_ms + 1));
            table.streams.retain(|it| {
                it.closed_ms
                    .is_none_or(|it| now_ms < it + STREAM_RETENTION.as_millis() as u64)
            });
            ensure!(
                table.streams.len() < STREAMS_MAX,
                invalid(format!(
                    "A table can have at most {STREAMS_MAX} streams within 24 hours"
                ))
            );
            table.streams.push(Stream {
                created_ms,
                view: view.clone(),
                is_enabled: true,
                closed_ms: None,
                is_postdated: is_future(created_ms, now_ms),
                paged_from_ms: Some(0),
            });
        }
    }
    Ok(())
}

/// The attributes that an index projects besides the keys, or `None` if it projects all.
fn included_attributes(request: &IndexRequest) -> Result<Option<Vec<String>>> {
    let included = match request
        .projection
        .as_ref()
        .and_then(|it| Some((it.projection_type.as_deref()?, &it.non_key_attributes)))
    {
        None => return Err(invalid_parameter("Unknown ProjectionType: null")),
        Some(("INCLUDE", Some(listed))) => {
            ensure!(
                BTreeSet::from_iter(listed).len() == listed.len(),
                invalid_parameter("Duplicate element in NonKeyAttributes")
            );
            Some(listed.clone())
        }
        Some(("INCLUDE", None)) => {
            return Err(invalid_parameter(
                "ProjectionType is INCLUDE, but NonKeyAttributes is not specified",
            ));
        }
        Some((kind, Some(_))) => {
            return Err(invalid_parameter(format!(
                "ProjectionType is {kind}, but NonKeyAttributes is specified"
            )));
        }
        Some((kind, None)) => (kind == "KEYS_ONLY").then(Vec::new),
    };
    Ok(included)
}

pub(super) fn add_index(
    table: &mut Table,
    request: &IndexRequest,
    attributes: &Attributes,
    is_local: bool,
) -> Result<()> {
    let name = text(&request.index_name);
    ensure!(
        !is_local || !table.keys.sort.is_empty(),
        invalid_parameter(
            "Table KeySchema does not have a range key, which is required when specifying a LocalSecondaryIndex"
        )
    );
    let keys = attributes.key_schema(&request.key_schema, if is_local { 1 } else { 4 })?;
    ensure!(
        table.indexes.iter().all(|it| it.name != name),
        invalid_parameter(format!("Duplicate index name: {name}"))
    );
    if is_local {
        ensure!(
            !keys.sort.is_empty(),
            invalid_parameter(format!(
                "Index KeySchema does not have a range key for index: {name}"
            ))
        );
        ensure!(
            keys.partition == table.keys.partition,
            invalid_parameter(format!(
                "Index KeySchema does not have the same leading hash key as table KeySchema for index: {name}. index hash key: {}, table hash key: {}",
                names(&keys.partition),
                names(&table.keys.partition)
            ))
        );
    }
    let included = included_attributes(request)?;
    let mut capacity = Capacity::default();
    capacity.apply(&request.throughput);
    let native_name = format!("{}{:08x}", table.index_prefix(), rand::random::<u32>());
    table.indexes.push(Index {
        name: name.to_owned(),
        native_name,
        is_local,
        status: Status::Creating,
        keys,
        included,
        capacity,
    });
    let projected = table
        .live_indexes()
        .flat_map(|it| &it.included)
        .flatten()
        .count();
    ensure!(
        projected <= PROJECTED_ATTRIBUTES_MAX,
        invalid_parameter(format!(
            "Number of projected attributes in all indexes exceeds limit of {PROJECTED_ATTRIBUTES_MAX}, number of projected attributes: {projected}"
        ))
    );
    Ok(())
}

/// Checks that every global index has the billing mode of its table.
pub(super) fn check_billing(table: &Table) -> Result<()> {
    for Index { name, capacity, .. } in table.live_indexes().filter(|it| !it.is_local) {
        let problem = match (table.capacity.provisioned, capacity.provisioned) {
            (Some(_), None) => format!("ProvisionedThroughput must be specified for index: {name}"),
            (None, Some(_)) => format!(
                "ProvisionedThroughput should not be specified for index: {name} when BillingMode is PAY_PER_REQUEST"
            ),
            (Some(_), _) if capacity.on_demand != [None; 2] => format!(
                "OnDemandThroughput should not be specified for index: {name} when BillingMode is PROVISIONED"
            ),
            _ => continue,
        };
        return Err(invalid_parameter(problem));
    }
    Ok(())
}

/// Checks that the node can create the table's new indexes.
pub(super) fn check_native_indexes(
    call: &Call<'_>,
    table: &Table,
    settings: &Settings,
) -> Result<()> {
    let new = table
        .indexes
        .iter()
        .filter(|it| it.status == Status::Creating);
    let specs: Vec<_> = new
        .map(|it| table.native_index(it, settings.plain_index_keys))
        .collect();
    let checked = call.service.node.check_indexes(&table.keyspace, &specs);
    checked.map_err(index_error)
}
