//! The standalone guardian binary. Equivalent to `quorate guardian`, but uses a fraction of the memory.

use std::process::ExitCode;

fn main() -> ExitCode {
    quorate_base::journal::report_panics();
    quorate_guardian::main()
}
