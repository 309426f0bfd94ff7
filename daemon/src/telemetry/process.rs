//! The metrics of the process and its machine. A node with all roles reports them once.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// A gauge that has no series until it is set, because 0 would raise an alert.
#[derive(Debug, Default)]
pub struct OptionalGauge(Family<Vec<(&'static str, String)>, Gauge<u64, AtomicU64>>);

impl OptionalGauge {
    /// Sets the value, or removes the series if the value is unknown.
    pub fn set(&self, value: Option<u64>) {
        match value {
            Some(value) => {
                self.0.get_or_create(&Vec::new()).set(value);
            }
            None => self.0.clear(),
        }
    }
}

/// Handles to the metrics of the process and its machine.
#[derive(Debug, Default)]
pub struct ProcessMetrics {
    /// The resident memory, in bytes.
    pub resident_memory: OptionalGauge,
    /// The start of the process, in seconds since 1970.
    pub start_time: OptionalGauge,
    /// The memory that the process may use, in bytes.
    pub memory_budget: OptionalGauge,
    /// The free bytes on the disk of `DATA_DIR`.
    pub disk_free: OptionalGauge,
    /// The size of the disk of `DATA_DIR`, in bytes.
    pub disk_size: OptionalGauge,
    /// The maximum number of client connections.
    pub connections_limit: OptionalGauge,
    /// When this role last sent a whole backup, in seconds since 1970.
    pub last_backup: OptionalGauge,
}

impl ProcessMetrics {
    /// Registers the metrics that have Prometheus' usual names, without the prefix of dsync.
    pub(super) fn register_standard(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("process");
        registry.register(
            "resident_memory_bytes",
            "Resident memory",
            self.resident_memory.0.clone(),
        );
        registry.register(
            "start_time_seconds",
            "Start time of the process",
            self.start_time.0.clone(),
        );
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        for (name, help, gauge) in [
            ("memory_budget_bytes", "Memory that the process may use", &self.memory_budget),
            ("disk_free_bytes", "Free space on the disk of DATA_DIR", &self.disk_free),
            ("disk_size_bytes", "Size of the disk of DATA_DIR", &self.disk_size),
            ("connections_limit", "Maximum number of client connections", &self.connections_limit),
            (
                "last_backup_timestamp_seconds",
                "Time of the last backup from this node",
                &self.last_backup,
            ),
        ] {
            registry.register(name, help, gauge.0.clone());
        }
    }

    #[cfg(test)]
    pub(super) fn add_placeholder_series(&self) {
        let Self { memory_budget, disk_free, disk_size, connections_limit, last_backup, .. } = self;
        for gauge in [memory_budget, disk_free, disk_size, connections_limit, last_backup] {
            gauge.set(Some(1));
        }
    }
}
