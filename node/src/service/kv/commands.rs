//! Validates a write of one row, and converts it to a command for the core. Values are moved out of the request.

use hansa_consistency::register::Expect;
use hansa_consistency::request::Command;
use hansa_proto::v1;
use hansa_proto::v1::compare_and_set_request::Expect as WireExpect;
use hansa_proto::v1::update_request::Change;

use crate::failure::Failure;
use crate::wire::{self, Target};

/// Whether the reply to a command has a total.
pub(super) fn has_total(command: &Command) -> bool {
    matches!(command, Command::Increment(..) | Command::AddItem(..))
}

impl Target {
    pub(super) fn put_command(&self, request: &mut v1::PutRequest) -> Result<Command, Failure> {
        let row = self.row(&request.key, &request.sort, None, request.field.as_ref())?;
        let value = wire::value("value", std::mem::take(&mut request.value))?;
        Ok(match &request.context {
            Some(context) => Command::Replace(row, self.seen(context)?, Some(value)),
            None => self.within(&request.sort, Command::Put(row, value)),
        })
    }

    pub(super) fn delete_command(&self, request: &v1::DeleteRequest) -> Result<Command, Failure> {
        let row = self.row(&request.key, &request.sort, None, request.field.as_ref())?;
        Ok(match &request.context {
            Some(context) => Command::Replace(row, self.seen(context)?, None),
            None => self.within(&request.sort, Command::Delete(row)),
        })
    }

    pub(super) fn compare_and_set_command(
        &self,
        request: &mut v1::CompareAndSetRequest,
    ) -> Result<Command, Failure> {
        let row = self.row(&request.key, &request.sort, None, request.field.as_ref())?;
        let expect = match request.expect.take() {
            Some(WireExpect::ExpectAbsent(true)) => Expect::Absent,
            Some(WireExpect::ExpectEtag(etag)) => Expect::Etag(wire::etag(etag)?),
            Some(WireExpect::ExpectValue(bytes)) => {
                Expect::Value(wire::value("expect_value", bytes)?)
            }
            Some(WireExpect::ExpectAbsent(false)) | None => {
                let message = "a compare-and-set requires a condition; set `expect_etag` or \
                               `expect_value`, or set `expect_absent` to true";
                return Err(Failure::invalid("expect", message));
            }
        };
        if request.keep_ttl && request.value.is_none() {
            let message = "a delete has no expiry to keep; omit `keep_ttl`, or set `value`";
            return Err(Failure::invalid("keep_ttl", message));
        }
        let value = request
            .value
            .take()
            .map(|v| wire::value("value", v))
            .transpose()?;
        let command = Command::CompareAndSet(row, expect, value);
        Ok(self.within(&request.sort, command))
    }

    pub(super) fn update_command(&self, request: &v1::UpdateRequest) -> Result<Command, Failure> {
        let row = |element| self.row(&request.key, &request.sort, element, request.field.as_ref());
        Ok(match &request.change {
            Some(Change::Increment(amount)) => Command::Increment(row(None)?, *amount),
            Some(Change::Add(added)) => {
                self.add(&request.key, &request.sort, added, request.field.as_ref())?
            }
            Some(Change::Remove(element)) => Command::RemoveElement(row(Some(element))?),
            // A flag is stored as a set whose only possible element is the flag itself.
            Some(Change::Turn(true)) => Command::AddElement(row(None)?),
            Some(Change::Turn(false)) => Command::RemoveElement(row(None)?),
            None => {
                let message =
                    "an update requires an operation; set `increment`, `add`, `remove` or `turn`";
                return Err(Failure::invalid("change", message));
            }
        })
    }
}
