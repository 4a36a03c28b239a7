//! `--minutes N | --seconds N`, `--seed N`, `--witnesses N`, `--shared 0|1`. Arguments of the test runner are ignored.

use std::time::Duration;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Options {
    pub(crate) length: Duration,
    pub(crate) seed: u64,
    /// Number of witnesses; they are the last agents.
    pub(crate) witnesses: usize,
    /// All members execute runs, not only the leader.
    pub(crate) shared: bool,
}

/// The name of this test in the test runner.
pub(crate) const NAME: &str = "chaos";
/// Length without arguments, short enough for CI.
const SHORT: Duration = Duration::from_mins(1);
/// Seed without arguments. It is even, so that runs are delegated too. `scripts/chaos` passes a new one.
const SEED: u64 = 2;

impl Options {
    /// Returns `None` if another test was asked for.
    pub(crate) fn parse(args: &[String]) -> Result<Option<Self>, String> {
        let mut shared = None;
        let mut options = Self { length: SHORT, seed: SEED, witnesses: 0, shared: false };
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let mut number = || {
                let text = args.next().ok_or(format!("{arg} needs a number"))?;
                text.parse::<u64>().map_err(|_| format!("{arg} needs a number, not {text:?}"))
            };
            match arg.as_str() {
                "--minutes" => options.length = Duration::from_secs(number()? * 60),
                "--seconds" => options.length = Duration::from_secs(number()?),
                "--seed" => options.seed = number()?,
                // Three of five witnesses could be a majority without a possible leader.
                "--witnesses" => options.witnesses = usize::try_from(number()?.min(2)).unwrap_or_default(),
                "--shared" => shared = Some(number()? != 0),
                "--skip" if args.next().is_some_and(|name| name == NAME) => return Ok(None),
                "--skip" => {}
                flag if flag.starts_with('-') => {}
                filter if NAME.contains(filter) => {}
                _ => return Ok(None),
            }
        }
        // Without `--shared`, every other seed shares the runs.
        options.shared = shared.unwrap_or(options.seed.is_multiple_of(2));
        Ok(Some(options))
    }
}
