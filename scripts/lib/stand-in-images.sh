# shellcheck shell=bash
# Builds the base images of docker-compose.yml without a registry, from the packages of this machine's distribution.
: "${work:?a directory for temporary files}"

# The packages of Debian's image that the containers use, and those that the Dockerfiles can install.
base_packages=(bash dash coreutils grep libc-bin libgcc-s1)
optional_packages=(busybox ca-certificates git haproxy)

# Downloads the packages and their libraries. Nothing here needs Perl, which is large.
download_packages() {
    local wanted=("${base_packages[@]}" "${optional_packages[@]}") libraries
    # With an empty status file, apt also lists the libraries that this machine has. Both calls share one index.
    touch "$work/status"
    local apt=(apt-get -q -o "Dir::State::status=$work/status" -o "Dir::Cache::pkgcache=$work/index" -o APT::Sandbox::User=)
    mapfile -t libraries < <(
        "${apt[@]}" install --simulate --no-install-recommends "${wanted[@]}" |
            awk '$1 == "Inst" && $2 ~ /^z?lib/ && $2 !~ /perl/ { print $2 }'
    )
    [ "${#libraries[@]}" -gt 0 ] && (cd "$work" && "${apt[@]}" download "${wanted[@]}" "${libraries[@]}")
}

# Unpacks the downloaded packages in a directory. Optional ones go to /packages, from where `apt-get install` copies them.
unpack_packages() {
    local root=$1 file name destination directory
    for file in "$work"/*.deb; do
        name=${file##*/} && name=${name%%_*} destination=$root
        [[ " ${optional_packages[*]} " != *" $name "* ]] || destination=$root/packages/$name
        # Debian 12 has files in /bin and /lib. Ubuntu 24.04 and Debian 13 have them in /usr, and rely on the links.
        [ -d "$destination" ] || for directory in bin sbin lib lib64; do
            mkdir -p "$destination"/{etc,"usr/$directory"} && ln -s "usr/$directory" "$destination/$directory"
        done
        dpkg-deb --fsys-tarfile "$file" | tar -x --keep-directory-symlink -C "$destination" \
            --exclude={./usr/share/{doc,info,locale,man},gconv,./usr/lib/git-core}
    done
    # The package's installation script would create this bundle.
    (cd "$root/packages/ca-certificates" && cat usr/share/ca-certificates/*/* >etc/ssl/certs/ca-certificates.crt)
    mkdir -m 1777 "$root/tmp"
    install /dev/stdin "$root/usr/bin/apt-get" <<'SH'
#!/bin/sh -e
shift
for name; do case $name in -*) ;; *) cp -R "/packages/$name/etc" "/packages/$name/usr" / ;; esac; done
SH
}

# Imports the images and selects them. The build image has this binary, and a `cargo` that only links to it.
use_stand_in_images() {
    local binary=$1 root=$work/root program
    download_packages >/dev/null 2>&1 || { apt-get update -q >/dev/null 2>&1 || true; download_packages >/dev/null; }
    unpack_packages "$root"
    export QUORATE_RUN_IMAGE=quorate-test/run QUORATE_BUILD_IMAGE=quorate-test/build
    tar -C "$root" -c . | docker import - "$QUORATE_RUN_IMAGE" >/dev/null

    mkdir "$root/prebuilt"
    for program in "$binary" "${binary%/*}"/quorate-{guardian,haproxy}; do strip -o "$root/prebuilt/${program##*/}" "$program"; done
    install /dev/stdin "$root/usr/bin/cargo" <<<$'#!/bin/sh\nmkdir -p target && ln -s /prebuilt target/release'
    tar -C "$root" --exclude=./packages -c . | docker import - "$QUORATE_BUILD_IMAGE" >/dev/null
}
