//! The raw blocks mirror the file: every value has its position, and nothing is resolved.
//!
//! They include all CTS keys, even those with no effect, so that types are checked and misspelled keys are detected.
//! `default.hcl` and `docs/configuration.md` document the keys, and `resolve/` interprets them.

pub(super) mod access;
pub(super) mod cluster;
pub(super) mod consul;
pub(super) mod inventory;
pub(super) mod task;

use std::collections::BTreeMap;
use std::time::Duration;

use super::diagnostic::Diagnostics;
use super::read::{Labeled, Read, Repeated, Spanned, raw};
use super::tree::{Kind, Value};

raw! {
    /// A whole file.
    RawRoot {
        log_level: String = "log_level",
        log_format: String = "log_format",
        port: u16 = "port",
        http_addr: String = "http_addr",
        id: String = "id",
        role: String = "role",
        working_dir: String = "working_dir",
        data_dir: String = "data_dir",
        client_type: String = "client_type",
        max_parallel: u16 = "max_parallel",
        labels: BTreeMap<String, Spanned<String>> = "labels",
        capacity: u16 = "capacity",
        run_env: task::RawRunEnv = "run_env",
        syslog: RawSyslog = "syslog",
        consul: consul::RawConsul = "consul",
        inventory: Repeated<Labeled> = "inventory",
        vault: consul::RawVault = "vault",
        tls: RawApiTls = "tls",
        limits: RawLimits = "limits",
        audit: RawAudit = "audit",
        runs: RawRuns = "runs",
        notify: Repeated<Labeled> = "notify",
        telemetry: RawTelemetry = "telemetry",
        access: access::RawAccess = "access",
        insecure: bool = "insecure",
        driver: Labeled = "driver",
        buffer_period: RawBuffer = "buffer_period",
        timezone: String = "timezone",
        warn_behind: std::time::Duration = "warn_behind",
        high_availability: cluster::RawHighAvailability = "high_availability",
        task: Repeated<task::RawTask> = "task",
        target: Repeated<Labeled> = "target",
        window: Repeated<Labeled> = "window",
        terraform_provider: Repeated<Value> = "terraform_provider",
        service: Repeated<consul::RawService> = "service",
        license: RawLicense = "license",
        license_path: String = "license_path",
    }
    /// `syslog`
    RawSyslog {
        enabled: bool = "enabled",
        facility: String = "facility",
        name: String = "name",
        path: String = "path",
    }
    /// `buffer_period`
    RawBuffer { enabled: bool = "enabled", min: Duration = "min", max: Duration = "max" }
    /// `tls` of the API.
    RawApiTls {
        enabled: bool = "enabled",
        cert: String = "cert",
        key: String = "key",
        verify_incoming: bool = "verify_incoming",
        ca_cert: String = "ca_cert",
        ca_path: String = "ca_path",
    }
    /// `audit`
    RawAudit {
        enabled: bool = "enabled",
        file: String = "file",
        rotate_bytes: u32 = "rotate_bytes",
        rotate_max_files: u16 = "rotate_max_files",
        syslog: bool = "syslog",
        required: bool = "required",
    }
    /// `notify "<name>"`
    RawNotify {
        on: Vec<Spanned<String>> = "on",
        webhook: String = "webhook",
        secret: String = "secret",
        format: String = "format",
        ca_cert: String = "ca_cert",
        command: Vec<Spanned<String>> = "command",
        timeout: Duration = "timeout",
    }
    /// `telemetry`
    RawTelemetry { otlp: RawOtlp = "otlp" }
    /// `otlp` in `telemetry`
    RawOtlp {
        enabled: bool = "enabled",
        endpoint: String = "endpoint",
        headers: BTreeMap<String, Spanned<String>> = "headers",
        service_name: String = "service_name",
        timeout: Duration = "timeout",
        ca_cert: String = "ca_cert",
    }
    /// `limits`
    RawLimits {
        http_max_conns: u16 = "http_max_conns",
        http_max_conns_per_client: u16 = "http_max_conns_per_client",
    }
    /// `runs`
    RawRuns { keep: u16 = "keep", max_size: Value = "max_size", max_age: Duration = "max_age" }
    /// `license`
    RawLicense { path: String = "path", auto_retrieval: RawEnabled = "auto_retrieval" }
    /// A block whose only key is `enabled`.
    RawEnabled { enabled: bool = "enabled" }
    /// `driver "terraform"`
    RawTerraformDriver {
        version: String = "version",
        path: String = "path",
        log: bool = "log",
        checksums: Vec<Spanned<String>> = "checksums",
        persist_log: bool = "persist_log",
        prepare_ahead: bool = "prepare_ahead",
        backend: Labeled = "backend",
        required_providers: BTreeMap<String, Spanned<RawRequirement>> = "required_providers",
        working_dir: String = "working_dir",
    }
    /// Source and version of a provider.
    RawRequiredProvider { source: String = "source", version: String = "version" }
}

/// One of `required_providers`. Terraform also accepts the version alone: `aws = "5.100.0"`.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct RawRequirement(pub(super) RawRequiredProvider);

impl Read for RawRequirement {
    fn read(value: &Value, path: &str, problems: &mut Diagnostics) -> Option<Self> {
        let Kind::Text(version) = &value.kind else {
            return RawRequiredProvider::read(value, path, problems).map(Self);
        };
        let version = Spanned { value: version.clone(), span: value.span.clone(), key: value.span.clone() };
        Some(Self(RawRequiredProvider { version: Some(version), ..RawRequiredProvider::default() }))
    }
}
