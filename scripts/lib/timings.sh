# shellcheck shell=bash
# The part of scripts/test that shows where the time went.

# Prints the seconds, binary and name of each test in a file with nextest's output. The summary repeats some tests.
test_times() {
    sed -nE '/^ *Summary \[/q; s/^ *[A-Z][A-Z +-]* \[ *([0-9.]+)s\] \([ 0-9/]+\) /\1 /p' "$1"
}

print_timings() {
    [ -n "$(test_times "$1")" ] || return 0
    say "time for each test binary (summed; the tests run concurrently)"
    test_times "$1" | LC_ALL=C awk '
        { seconds[$2] += $1; tests[$2]++ }
        END { for (binary in tests) printf "%7.1f s  %s (%d)\n", seconds[binary], binary, tests[binary] }' | LC_ALL=C sort -rn
    say "slowest tests"
    test_times "$1" | LC_ALL=C sort -rn | LC_ALL=C awk 'NR <= 10 { printf "%7.1f s  %s %s\n", $1, $2, $3 }'
}
