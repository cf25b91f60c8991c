//! The CPU time of the driver threads under one load.
//!
//! A node runs its core on a single thread, the driver. That thread's CPU time per operation limits the node's
//! throughput however many cores the machine has.

use serde::Serialize;

/// The CPU time of Hansa's driver threads in one run. The figures are `None` if a node has no driver thread, and the
/// figures per operation are also `None` if no operation finished.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct DriverCpu {
    /// The name of the load, as in the run.
    pub(crate) series: String,
    /// The CPU time of all drivers together, divided by the operations of the whole cluster.
    pub(crate) us_per_op: Option<f64>,
    /// The CPU time of the busiest driver, divided by the operations of the whole cluster.
    pub(crate) busiest_us_per_op: Option<f64>,
    /// The fraction of one core that the busiest driver used.
    pub(crate) busiest_utilization: Option<f64>,
}

impl DriverCpu {
    /// `drivers` has the CPU seconds that each driver used for `operations` within `seconds`.
    pub(crate) fn new(
        series: &str,
        drivers: Option<&[f64]>,
        operations: u64,
        seconds: f64,
    ) -> DriverCpu {
        let total = drivers.map(|all| all.iter().sum::<f64>());
        let busiest = drivers.and_then(|all| all.iter().copied().reduce(f64::max));
        let per_operation = |cpu: f64| (operations > 0).then(|| cpu * 1e6 / operations as f64);
        DriverCpu {
            series: series.to_owned(),
            us_per_op: total.and_then(per_operation),
            busiest_us_per_op: busiest.and_then(per_operation),
            busiest_utilization: busiest.map(|cpu| cpu / seconds.max(1e-9)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn driver_cpu_is_divided_by_the_operations_of_the_whole_cluster() {
        let cpu = DriverCpu::new("put", Some(&[1.0, 2.0, 1.0]), 100_000, 8.0);
        assert_eq!(cpu.us_per_op, Some(40.0));
        assert_eq!(cpu.busiest_us_per_op, Some(20.0));
        assert_eq!(cpu.busiest_utilization, Some(0.25));
        assert_eq!(DriverCpu::new("put", Some(&[1.0]), 0, 8.0).us_per_op, None);
        assert_eq!(
            DriverCpu::new("put", None, 5, 8.0).busiest_utilization,
            None
        );
    }
}
