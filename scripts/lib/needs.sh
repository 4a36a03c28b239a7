# shellcheck shell=bash
# Installs the test dependencies for scripts/test, and detects those that are unavailable on this machine.
: "${work:?a directory for temporary files}"
. scripts/lib/selection.sh

say() { printf '\n== %s\n' "$*"; }

# The needs in tests/needs.txt that this machine does not meet.
missing=()
lacks() {
    local need
    for need in "$@"; do
        [[ " ${missing[*]-} " == *" $need "* ]] && return 0
    done
    return 1
}

nothing_is_missing() {
    [ "${#missing[@]}" = 0 ] || { echo "required, but missing on this machine: ${missing[*]}"; return 1; }
}

install() { # Debian packages, when they can be installed.
    if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null 2>&1; then return 0; fi
    say "installing $*"
    local quietly=(env DEBIAN_FRONTEND=noninteractive apt-get -q -y -o Acquire::Retries=1 -o Acquire::http::Timeout=20)
    "${quietly[@]}" install --no-install-recommends "$@" >/dev/null 2>&1 ||
        { "${quietly[@]}" update >/dev/null 2>&1 && "${quietly[@]}" install --no-install-recommends "$@" >/dev/null 2>&1; }
}

# Installs the programs that are missing, each given as PROGRAM or PROGRAM:PACKAGE. One call of apt is much faster than many.
tools() {
    local tool packages=()
    for tool in "$@"; do command -v "${tool%:*}" >/dev/null 2>&1 || packages+=("${tool#*:}"); done
    [ "${#packages[@]}" -eq 0 ] || install "${packages[@]}" || for tool in "${packages[@]}"; do install "$tool"; done
    for tool in "$@"; do
        command -v "${tool%:*}" >/dev/null 2>&1 && continue
        missing+=("${tool%:*}")
        echo "${tool%:*} is missing: install the package ${tool#*:}"
    done
}

compilers() {
    command -v cargo >/dev/null 2>&1 || { echo "scripts/test needs cargo: see https://rustup.rs" >&2; exit 1; }
    command -v cc >/dev/null 2>&1 || install gcc libc6-dev
    command -v cc >/dev/null 2>&1 ||
        { echo "scripts/test needs a C compiler to link with: install the packages gcc and libc6-dev" >&2; exit 1; }
    clippy-driver --version >/dev/null || { echo "scripts/test needs clippy: rustup component add clippy" >&2; exit 1; }
    cargo nextest show-config version >/dev/null 2>&1 || PATH=$(scripts/fetch/nextest):$PATH || exit 1
}

# Puts the Python interpreter before a launcher such as pyenv's, which more than doubles the CPU time of each start.
skip_python_launcher() {
    local python
    python=$(python3 -c 'import sys; print(sys.executable)') || return 0
    [ "$python" -ef "$(command -v python3)" ] || PATH=${python%/*}:$PATH
}

# Installs nginx and sudo. Debian's package starts a server on port 80, which no test uses. An earlier installation is left alone.
nginx_without_service() {
    local earlier
    earlier=$(command -v nginx) || true
    tools nginx sudo
    if [ -n "$earlier" ] || lacks nginx; then return 0; fi
    { invoke-rc.d nginx stop; update-rc.d nginx disable; } >/dev/null 2>&1 || true
}

# Whether to fetch a large tool for the tier that `prepare` was called with.
is_wanted() {
    [ "$tier" = all ] || first_tier_needs "$1"
}

# Installs what the `first` tier or `all` tests need.
prepare() {
    local tier=$1
    [ "$(id -u)" = 0 ] || { missing+=(root); echo "not root: no network namespaces, no small file systems"; }
    tools curl git ip:iproute2 nft:nftables strace openssl perl python3 haproxy shellcheck systemd-analyze:systemd \
        dnsmasq:dnsmasq-base faketime man:man-db script:bsdutils
    if is_wanted chromium; then
        tools chromium chromedriver:chromium-driver
        # The browser tests prefer this smaller program, which Ubuntu does not package.
        command -v chromium-headless-shell >/dev/null || install chromium-headless-shell
    fi
    ! is_wanted nginx || nginx_without_service
    if is_wanted named; then
        tools named:bind9 dig:bind9-dnsutils nsupdate:bind9-dnsutils jq
    fi
    lacks python3 || skip_python_launcher
    if is_wanted /usr/bin/python3; then
        # The hosts of a test have only the system's programs.
        tools /usr/bin/python3:python3 /usr/bin/ssh:openssh-client
    fi
    if ! command -v terraform >/dev/null 2>&1 && ! command -v tofu >/dev/null 2>&1; then
        say "fetching OpenTofu"
        local dir
        if dir=$(scripts/fetch/opentofu); then export PATH=$dir:$PATH; else missing+=(terraform); fi
    fi
    if [ -z "${CONSUL:-}" ]; then
        say "fetching Consul"
        if CONSUL=$(scripts/fetch-consul); then export CONSUL; else missing+=(consul); fi
    fi
    if is_wanted promtool && [ -z "${PROMTOOL:-}" ]; then
        say "fetching promtool"
        if PROMTOOL=$(scripts/fetch/promtool); then export PROMTOOL; else missing+=(promtool); fi
    fi
    if ! lacks python3 && ! scripts/fetch/linters >/dev/null 2>&1; then
        install python3-pip
        scripts/fetch/linters >/dev/null || missing+=(python-linters)
    fi
    # The package test would fetch these tools while the browser tests wait for it. That test reports a tool that is unavailable.
    ! is_wanted helm || scripts/fetch/helm >/dev/null 2>&1 || missing+=(helm)
    ! is_wanted kubernetes-validate || scripts/fetch/kubernetes-validate >/dev/null 2>&1 || missing+=(kubernetes-validate)
    local package
    for package in actionlint biome docker-compose lychee mdbook nomad openssh vault opentofu \
        terraform-provider-archive terraform-provider-consul terraform-provider-dns terraform-provider-local terraform-provider-null; do
        ! is_wanted "$package" || scripts/fetch/conda "$package" >/dev/null || missing+=("$package")
    done
    ! is_wanted newest-terraform || scripts/fetch/conda terraform >/dev/null || missing+=(newest-terraform)
    # Without it, tests/dependencies.rs still checks licenses, sources and duplicates.
    ! is_wanted cargo-deny || scripts/deny --fetch >/dev/null 2>&1 ||
        { missing+=(cargo-deny); echo "cargo-deny is missing: scripts/deny builds it"; }
    ! is_wanted docker || docker info >/dev/null 2>&1 || { missing+=(docker); echo "Docker is not reachable"; }
    # A kernel or a container may forbid namespaces although the programs are installed.
    if ! lacks root ip nft && ! namespaces >"$work/namespaces" 2>&1; then
        missing+=(namespaces)
        echo "network namespaces cannot be created here: $(tail -n 1 "$work/namespaces")"
    fi
    if ! lacks root && ! small_disk >"$work/mount" 2>&1; then
        missing+=(mount)
        echo "file systems cannot be mounted here: $(tail -n 1 "$work/mount")"
    fi
    if ! lacks root && ! controllers >"$work/controllers" 2>&1; then
        missing+=(controllers)
        echo "cgroups with limits cannot be created here: $(tail -n 1 "$work/controllers")"
    fi
    if ! lacks strace && ! strace -qq -o /dev/null true >"$work/strace" 2>&1; then
        missing+=(strace)
        echo "strace cannot trace here: $(tail -n 1 "$work/strace")"
    fi
}

namespaces() {
    local name=quorate-test-$$
    ip netns add "$name" || return 1
    ip netns exec "$name" nft 'table inet probe { set cut { type ipv4_addr; }; }'
    local status=$?
    ip netns del "$name"
    return "$status"
}

# Looks for controllers like the guardian: version 1 below this process's cgroup, otherwise version 2.
controllers() {
    local own dir
    own=$(sed -n 's/^[0-9]*:memory://p' /proc/self/cgroup)
    if [ -n "$own" ] && [ -d "/sys/fs/cgroup/memory$own" ]; then
        dir=/sys/fs/cgroup/memory$own/quorate-test-$$
        mkdir "$dir" && echo 64M >"$dir/memory.limit_in_bytes"
        local status=$?
        rmdir "$dir"
        return "$status"
    fi
    dir=/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)
    grep -qw memory "$dir/cgroup.controllers" && [ -w "$dir/cgroup.procs" ]
}

small_disk() {
    mkdir -p "$work/disk"
    mount -t tmpfs -o size=1m tmpfs "$work/disk" && umount "$work/disk"
}
