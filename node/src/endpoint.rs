//! The interface through which the DynamoDB endpoint uses its node.

pub use crate::audit::subject::AuditSubject;
pub use crate::dates::Dates;
pub use crate::driver::budget::{BudgetPart, Charge};
pub use crate::failure::{Failure, FailureKind};
pub use crate::http::endpoint::{Endpoint, EndpointBody, Rejection, StartEndpoint};
pub use crate::service::request::endpoint::{
    Access, Address, Admitted, Claim, Client, InternalPage, InternalValue, KeyspaceFacts,
    LocalNode, LoggedPage, LoggedValue, MERGED_ROW_PREFIX, Page, Query, Tables, level_name,
};
