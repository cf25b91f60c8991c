//! Access to the memory budget (`driver/budget.rs`).

use std::sync::Arc;

use hansa_consistency::request::{Reply, Request};

use crate::driver::{Budget, BudgetPart, Caller, Holder, RequestMemory};
use crate::failure::Failure;
use crate::limits::READ_CHARGE_BYTES_MAX;
use crate::service::Service;

impl Service {
    pub(crate) fn budget(&self) -> &Arc<Budget> {
        &self.base.budget
    }

    /// The memory of a request that has no body.
    pub(crate) fn memory_without_body(&self, holder: Holder) -> Arc<RequestMemory> {
        RequestMemory::new(self.budget().empty_charge(BudgetPart::Requests, holder))
    }

    /// Counts a rejection by the memory budget, and returns its error.
    pub(crate) fn out_of_memory(&self) -> Failure {
        self.metrics.memory_rejections.inc();
        Failure::out_of_memory()
    }

    /// Serves one of many concurrent reads of a call that keeps none of their values. The result is charged until `extract` has taken the
    /// small part that the call needs. If the result does not fit, the read waits for memory until its deadline, and runs again.
    pub(crate) async fn read_within_budget<T>(
        &self,
        request: Request,
        extract: impl FnOnce(Reply) -> T,
    ) -> Result<T, Failure> {
        let memory = self.memory_without_body(Holder::alone(Caller::current()));
        loop {
            memory.charge_results(READ_CHARGE_BYTES_MAX);
            let read = self.execute(request.clone());
            let result = Arc::clone(&memory).scope(read).await;
            let Some(needed) = memory.shortfall() else {
                return result.map(extract);
            };
            let left = request.deadline.saturating_sub(self.driver.monotonic());
            if !memory.reserve_results(needed, left).await {
                return Err(self.out_of_memory());
            }
        }
    }
}
