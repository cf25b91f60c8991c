#!/usr/bin/env bash
# Boots systemd in a container, and tests how the units treat their directories: on a data disk, with a late disk or address, and
# through an upgrade from 0.4.0 and a reboot. The container has this machine's /usr, read-only, and no network.
#
#   deploy/test-units.sh --binary target/debug/hansa [--sink-binary FILE] [--require]
#
# The script needs root, systemd-nspawn, libnss-systemd and the Git history. All units run the given binaries.
# Exit code: 0 passed or not run, 1 failed, 2 wrong arguments, 3 not run with --require.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
release_0_4_0=f209ddd222838978a9d2d8fa20a3687c18c2100d
binary='' sink_binary='' require=no
# shellcheck source=deploy/arguments.sh
. "$here/arguments.sh"
not_run() {
    printf 'not run: units: %s\n' "$*"
    [[ $require = no ]] || exit 3
    exit 0
}

parse "binary sink-binary" "require" "$@"
[[ -x $binary ]] || { say "--binary names no program: build one with cargo build --release --package hansa"; exit 2; }
find_sink
[[ -n $sink_binary ]] || not_run "there is no hansa-sink next to the hansa binary, so pass --sink-binary"
((EUID == 0)) || not_run "needs root"
command -v systemd-nspawn >/dev/null || not_run "systemd-nspawn is missing (Debian: systemd-container)"
compgen -G '/usr/lib*/libnss_systemd.so*' >/dev/null || compgen -G '/usr/lib/*/libnss_systemd.so*' >/dev/null ||
    not_run "libnss-systemd is missing"
git -C "$here" cat-file -e "$release_0_4_0" 2>/dev/null || not_run "the Git history lacks release 0.4.0"

work=$(mktemp -d)
root=$work/root
groups=()
clean_up() {
    local group
    for group in "${groups[@]}"; do find "$group" -depth -type d -delete || true; done
    rm -rf --one-file-system "$work"
}
trap clean_up EXIT

# The container's systemd manages the control group in which it starts, so give it a new one below this script's.
while IFS=: read -r _ controller path; do
    case $controller in
    name=systemd) hierarchy=/sys/fs/cgroup/systemd ;;
    '') hierarchy=/sys/fs/cgroup/unified && [[ -d $hierarchy ]] || hierarchy=/sys/fs/cgroup ;;
    *) continue ;;
    esac
    mkdir "$hierarchy${path%/}/hansa-units-$$" || not_run "cannot create a control group"
    groups+=("$hierarchy${path%/}/hansa-units-$$")
done </proc/self/cgroup

umask 022
mkdir -p "$root"/{usr,var/lib,etc/{hansa,systemd/system},test/{old,new}} "$work"/local/{bin,lib/{sysusers.d,systemd/system}}
for link in bin sbin lib lib64; do ln -s "usr/$link" "$root/$link"; done
cp /etc/os-release "$root/etc/"
systemd-id128 new >"$root/etc/machine-id"
printf 'root:x:0:0::/:/bin/sh\n' >"$root/etc/passwd"
printf 'root:x:0:\nhansa-certs:x:990:\nhansa-sink-secrets:x:989:\n' >"$root/etc/group"
printf 'passwd: files systemd\ngroup: files systemd\n' >"$root/etc/nsswitch.conf"
install -m 0755 "$binary" "$work/local/bin/hansa"
install -m 0755 "$sink_binary" "$work/local/bin/hansa-sink"
for unit in hansa.service hansa-sink.service; do
    git -C "$here" show "$release_0_4_0:deploy/systemd/$unit" >"$root/test/old/$unit"
    cp "$here/systemd/$unit" "$root/test/new/"
done
cp "$here"/{systemd/sysusers.conf,debian/postinst,test-units-cases.sh} "$root/test/"

# boot CASE: boots the container, runs the function CASE of test-units-cases.sh in it, and shuts the container down.
boot() {
    cat >"$root/etc/systemd/system/test.service" <<UNIT
[Unit]
SuccessAction=poweroff
FailureAction=poweroff
[Service]
ExecStart=bash /test/test-units-cases.sh $1
StandardOutput=truncate:/test/output
UNIT
    : >"$root/test/output"
    (
        for group in "${groups[@]}"; do echo "$BASHPID" >"$group/cgroup.procs"; done
        # A /run of its own keeps systemd-nspawn from leaving files on this machine.
        exec timeout --kill-after=30 600 unshare --mount sh -c 'mount -t tmpfs tmpfs /run && exec "$@"' - \
            systemd-nspawn --quiet --directory="$root" --bind-ro=/usr --bind="$work/local:/usr/local" --private-network \
            --register=no --keep-unit --link-journal=no --console=passive --boot -- --unit=test.service
    ) >"$work/boot.out" 2>&1 || true
    if [[ $(tail -n 1 "$root/test/output") != passed ]]; then
        tail -n 5 "$work/boot.out"
        cat "$root/test/output"
        say "FAILED at $1"
        exit 1
    fi
    say "$1: ok"
}

boot upgrade
boot upgrade_on_private_disk
boot reboot_after_upgrade
boot data_disk
boot late_address
say ok
