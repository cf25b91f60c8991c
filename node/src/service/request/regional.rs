//! Keeps the levels `strong` and `regional` apart. The core and the handlers treat both as one level, and use the keyspace's quorum.

use hansa_consistency::key::{KeyspaceId, RegionId};
use hansa_consistency::request::{Reason, Refusal};
use hansa_proto::v1;
use hansa_proto::v1::pipe_request::Body;

use super::command::ImplicitLevel;
use super::description::Description;
use crate::failure::Failure;
use crate::limits::NAME_BYTES_MAX;
use crate::settings::Names;

/// Rejects a request for one of the two levels in a keyspace that offers the other.
pub(super) fn check_level(
    names: &Names,
    keyspace: KeyspaceId,
    request: &Description,
    body: &Body,
) -> Result<(), Failure> {
    if request.command.implicit_level() == ImplicitLevel::Unrelated {
        return Ok(());
    }
    let (level, options) = (request.level, request.options.as_ref());
    let prefers = |level| options.is_some_and(|it| it.wishes.iter().any(|it| it.level() == level));
    let has_strong_items = || {
        options.is_none_or(|it| it.level() == v1::Level::Unspecified)
            && matches!(body, Body::BatchWrite(it) if it.items.iter().any(|it| it.expect.is_some()))
    };
    let name = || names.keyspace_name(keyspace);
    let message = match names.topology().is_regional(keyspace) {
        true if level == v1::Level::Strong || prefers(v1::Level::Strong) || has_strong_items() => {
            format!(
                "keyspace `{}` has regional quorums, so it offers neither level strong nor locks; request level regional, which is \
             linearizable only within one region, or use another keyspace",
                name()
            )
        }
        false if level == v1::Level::Regional || prefers(v1::Level::Regional) => format!(
            "keyspace `{}` does not offer level regional; request level strong, or use a keyspace that was created with \
             `quorum = \"region\"`",
            name()
        ),
        _ => return Ok(()),
    };
    Err(Failure::level_not_supported(message))
}

/// Rejects a regional request in a region that does not store the keyspace. Unlike other `NOT_HERE` errors, this one is permanent.
pub(super) fn check_region(
    names: &Names,
    keyspace: KeyspaceId,
    region: RegionId,
) -> Result<(), Failure> {
    let regions = || names.topology().voting_regions(keyspace);
    if !names.topology().is_regional(keyspace) || regions().any(|it| it == region) {
        return Ok(());
    }
    let regions: Vec<_> = regions().map(|it| names.region_name(it)).collect();
    let message = format!(
        "level regional needs a region that stores the keyspace; set the client's region to {}",
        regions.join(" or ")
    );
    let mut failure = Failure::from_refusal(
        names.cluster(),
        Refusal::not_applied(Reason::NotHere, message),
    );
    failure.retry_after = None;
    Err(failure)
}

/// Rejects a regional request outside its client's home region, whose writes this region may lack. A client that names no level cannot
/// know that it must not fail over.
pub(super) fn check_home(
    names: &Names,
    region: RegionId,
    request: &Description,
) -> Result<(), Failure> {
    let home = request.options.as_ref().map_or("", |it| &it.home_region);
    if home.is_empty() || home == names.region_name(region) {
        return Ok(());
    }
    let message = format!(
        "the request runs at level regional, which does not fail over from the home region `{home:.NAME_BYTES_MAX$}`; send it to that \
         region, or request level eventual or session"
    );
    let refusal = Refusal::not_applied(Reason::NotHere, message);
    // The field lets a client distinguish this error from the others with the same reason.
    Err(Failure::from_refusal(names.cluster(), refusal).at("options.home_region"))
}

/// Rejects the retry of a regional write whose first attempt went to another region. This region would apply it again.
pub(super) fn check_retry(
    names: &Names,
    region: RegionId,
    request: &Description,
) -> Result<(), Failure> {
    let options = request.options.as_ref();
    let options = options.filter(|_| request.level == v1::Level::Regional);
    let retry = options
        .and_then(|it| it.request_id.as_ref())
        .filter(|it| it.attempt > 0);
    let first = retry.and_then(|it| names.topology().region_of(names.node(&it.first_node)?));
    let Some(first) = first.filter(|it| *it != region) else {
        return Ok(());
    };
    let message = format!(
        "only region `{}` knows whether it has applied the first attempt; send the retry there, or read the key to check",
        names.region_name(first)
    );
    Err(Failure::from_refusal(
        names.cluster(),
        Refusal::maybe_applied(Reason::UnknownOutcome, message),
    ))
}

/// Makes a reply from a regional keyspace name its level, and no bound on the writes of other regions.
pub(super) fn name_level(names: &Names, keyspace: KeyspaceId, header: &mut v1::ReplyHeader) {
    if header.level() == v1::Level::Strong && names.topology().is_regional(keyspace) {
        header.set_level(v1::Level::Regional);
        if let Some(receipt) = &mut header.receipt {
            receipt.staleness_ms = None;
        }
    }
}
