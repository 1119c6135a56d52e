//! Collects a node's *vitals* for the admin port: whether it is ready, which services it offers, and how much CPU time,
//! memory and disk space it uses.

use super::proto::{Disk, Vitals};
use super::service::Service;
use waystation_config::StorageBackend;
use waystation_platform::usage::Usage;

impl Service {
    pub(super) fn vitals(&self) -> Vitals {
        let parts = &self.parts;
        // TURN may be enabled although an external server provides it, and then this node does not offer it.
        let is_offered = |service: &waystation_config::Service| {
            parts.config.services.has(*service)
                && (*service != waystation_config::Service::Turn || parts.turn.is_some())
        };
        let offered = waystation_config::Service::ALL.into_iter().filter(is_offered);
        let usage = Usage::own().ok();
        Vitals {
            // Readiness is read first, so that a drain which begins meanwhile explains it.
            ready: parts.readiness.is_ready(),
            draining: parts.readiness.is_draining(),
            services: offered.map(|service| service.name().to_owned()).collect(),
            uptime_secs: parts.metrics.uptime_secs(),
            cpu_secs: usage.map(|usage| usage.cpu.as_secs_f64()),
            memory_bytes: usage.map(|usage| usage.resident_bytes),
            admission: parts.config.admission(),
            disk: self.disk(),
        }
    }

    fn disk(&self) -> Option<Disk> {
        let config = &self.parts.config;
        if config.storage == StorageBackend::Memory {
            return None;
        }
        let stat = rustix::fs::statvfs(config.data_dir.path()).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        Some(Disk { bytes: bytes(stat.f_blocks), free_bytes: bytes(stat.f_bavail) })
    }
}
