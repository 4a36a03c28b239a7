# shellcheck shell=bash
# The part of scripts/test that shows where the time went.

# Prints the seconds, binary and name of each test in a file with nextest's output. The summary repeats some tests.
test_times() {
    sed -nE '/^ *Summary \[/q; s/^ *[A-Z][A-Z +-]* \[ *([0-9.]+)s\] \([ 0-9/]+\) /\1 /p' "$1"
}

# Prints the same for a file that record-cpu-time wrote. Bash uses the locale's decimal separator there.
cpu_times() {
    tr , . <"$1" | LC_ALL=C awk '$1 == "cpu" { print $2 + $3, $4, $5 }'
}

print_top_ten() {
    LC_ALL=C sort -rn | LC_ALL=C awk 'NR <= 10 { printf "%7.1f s  %s %s\n", $1, $2, $3 }'
}

# Takes the file with nextest's output, and the one with the CPU times.
print_timings() {
    [ -n "$(test_times "$1")" ] || return 0
    say "CPU time of each test binary (each test's is in $2)"
    cpu_times "$2" | LC_ALL=C awk '
        { seconds[$2] += $1; tests[$2]++ }
        END { for (binary in tests) printf "%7.1f s  %s (%d)\n", seconds[binary], binary, tests[binary] }' | LC_ALL=C sort -rn
    say "tests with the most CPU time"
    cpu_times "$2" | print_top_ten
    say "slowest tests"
    test_times "$1" | print_top_ten
}
