//! The standard process metrics. They exclude the guardian and runs.

use std::fmt::Error;
use std::fs;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use quorate_base::clock;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

use super::scrape::gauge;

/// Collects the metrics of the agent's own process. Created when the process starts.
#[derive(Debug)]
pub(super) struct Process {
    /// The start of the process, in Unix seconds.
    start_time: f64,
}

impl Default for Process {
    fn default() -> Self {
        let milliseconds = u32::try_from(clock::wall().as_millisecond() % 1000).unwrap_or(0);
        Self { start_time: seconds(clock::wall().as_second()) + f64::from(milliseconds) / 1e3 }
    }
}

#[expect(clippy::cast_precision_loss, reason = "a gauge is a float; seconds and bytes fit it for ages")]
fn seconds(value: i64) -> f64 {
    value as f64
}

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let out = &mut encoder;
        gauge(out, "process_start_time_seconds", "Process start time, in Unix seconds", &self.start_time)?;
        let cpu_time = clock_gettime(ClockId::ProcessCPUTime);
        let nanoseconds = u32::try_from(cpu_time.tv_nsec).unwrap_or(0);
        let cpu_time = seconds(cpu_time.tv_sec) + f64::from(nanoseconds) / 1e9;
        out.encode_descriptor("process_cpu_seconds", "CPU time used by the process.", None, MetricType::Counter)?
            .encode_counter::<[(&str, &str); 0], f64, f64>(&cpu_time, None)?;
        if let Ok(memory) = procfs::process::Process::myself().and_then(|process| process.statm()) {
            gauge(
                out,
                "process_resident_memory_bytes",
                "Resident memory size",
                &(memory.resident * procfs::page_size()),
            )?;
        }
        if let Ok(open_fds) = fs::read_dir("/proc/self/fd") {
            gauge(out, "process_open_fds", "Open file descriptors", &open_fds.count())?;
        }
        if let Some(max_fds) = getrlimit(Resource::Nofile).current {
            gauge(out, "process_max_fds", "Maximum number of open file descriptors", &max_fds)?;
        }
        Ok(())
    }
}
