# shellcheck shell=bash
# The part of scripts/test that reads tests/long.txt and tests/needs.txt.

# Converts lines with a test binary and one of its tests or modules (`*`: all of them) to a nextest filter.
to_filter() {
    awk '/^[^#]/ { printf "(binary(=%s) & %s) | ", $1, ($2 == "*" ? "all()" : "test(/^" $2 "(::|$)/)") }
        END { print "none()" }'
}

# Prints the nextest filter for the long tier.
long_tests() {
    to_filter <tests/long.txt
}

# Prints the nextest filter for the tests that have one of these needs.
tests_that_need() {
    awk -v needs=" $* " '/^[^#]/ && index(needs, " " $1 " ") { print $2, $3 }' tests/needs.txt | to_filter
}

# Prints each test binary that only the long tier builds.
long_binaries() {
    awk '/^[^#]/ && $2 == "*" { print $1 }' tests/long.txt
}

# Prints Cargo's arguments for the integration test binaries of the first tier.
first_tier_targets() {
    cargo metadata --no-deps --format-version 1 | grep -o '"kind":\["test"\][^}]*' | grep -o '"name":"[^"]*' | cut -d '"' -f 4 |
        grep -vxFf <(long_binaries) | sed 's/^/--test=/'
}

# Succeeds if a test of the first tier has this need.
first_tier_needs() {
    awk -v need="$1" '
        !/^[^#]/ { next }
        NR == FNR { long[$1 "::" ($2 == "*" ? "" : $2 "::")]; next }
        $1 == need {
            for (prefix in long) if (index($2 "::" $3 "::", prefix) == 1) next
            found = 1
        }
        END { exit !found }' tests/long.txt tests/needs.txt
}
