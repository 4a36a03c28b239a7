//! Arguments and parts of the failover benchmark.

use clap::{Args, ValueEnum};

/// The failover time and the tolerated pauses of each profile, and idle resource usage
///
/// Each agent has its own network namespace on a bridge (needs root, iproute2, nftables). Prints tables, then JSON
/// lines.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Parts to measure
    #[arg(long, value_delimiter = ',', default_values_t = Part::ALL.to_vec(), value_enum)]
    pub(crate) only: Vec<Part>,
    /// Host failures per profile
    #[arg(long, default_value_t = 10)]
    pub(crate) rounds: usize,
    /// How long to watch idle agents
    #[arg(long, default_value_t = 60.0)]
    pub(crate) seconds: f64,
    /// gossip { profile } of the idle agents
    #[arg(long, default_value = "lan")]
    pub(crate) profile: String,
    /// 2 rounds, 15 seconds
    #[arg(long)]
    pub(crate) quick: bool,
}

/// A part of the benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// Median failover time versus the longest tolerated pause, per profile
    Curve,
    /// CPU, memory and traffic per agent in a three-agent cluster
    Idle,
}

impl Part {
    pub(crate) const ALL: [Self; 2] = [Self::Idle, Self::Curve];
}

impl std::fmt::Display for Part {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let value = self.to_possible_value();
        f.write_str(value.as_ref().map_or("", |value| value.get_name()))
    }
}
