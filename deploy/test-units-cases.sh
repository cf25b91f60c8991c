#!/usr/bin/env bash
# The cases of test-units.sh, which runs each of them as root in one boot of its container. The files persist between the boots.
set -eEuo pipefail
[[ $0 = /test/* ]] || { echo "run deploy/test-units.sh instead: this script changes the system that it runs on" >&2; exit 2; }
trap 'echo "line $LINENO failed: $BASH_COMMAND"; journalctl --no-pager --lines 30 --unit hansa --unit hansa-sink' ERR

units=(hansa hansa-sink)
address=127.0.0.1

eventually() {
    local deadline=$((SECONDS + 90))
    until "$@"; do
        ((SECONDS < deadline)) || return 1
        sleep 0.2
    done
}

configure() {
    cat >/etc/hansa/topology.toml <<TOML
cluster_id = "units"
epoch = 1
regions = [{ name = "here", nodes = [{ name = "here-1", peer_address = "$address:7201", client_address = "$address:7101" }] }]
keyspaces = [{ name = "profiles", type = "register" }]
TOML
    cat >/etc/hansa/node.toml <<TOML
node = "here-1"
topology = "topology.toml"
data_dir = "/var/lib/hansa"
listen = "$address:7101"
peer_listen = "$address:7201"
TOML
    cat >/etc/hansa/sinks.toml <<TOML
format = 1
endpoints = { here = "http://$address:7101" }
backup = [{ name = "main", to = "file:///var/lib/hansa-sink/main", every = "1s" }]
TOML
}

# Stops the services, and deletes their data, their users and their disks.
start_from_scratch() {
    systemctl stop "${units[@]}" || true
    umount --quiet /var/lib/{,private/}hansa{,-sink} || true
    rm -rf /var/lib/{,private/}hansa{,-sink} /usr/local/lib/sysusers.d/hansa.conf /etc/fstab /etc/systemd/system/hansa.service.d
    sed -i -E '/^hansa(-sink)?:/d' /etc/passwd /etc/group
    rm -f /etc/shadow /etc/gshadow
    configure
}

install_0_4_0() {
    cp /test/old/* /usr/local/lib/systemd/system/
    systemctl daemon-reload
}

install_current() {
    cp /test/new/* /usr/local/lib/systemd/system/
    cp /test/sysusers.conf /usr/local/lib/sysusers.d/hansa.conf
    sh /test/postinst configure 0.4.0
}

kv() { hansa kv "$@" --level strong --timeout 30s --endpoint "$address:7101"; }
has_backup() { [[ -n $(find /var/lib/hansa-sink/main -type f -newer /test/mark -print -quit 2>/dev/null) ]]; }

await_backup() {
    touch /test/mark
    kv put profiles time "$SECONDS"
    eventually has_backup
}

start_and_write() {
    systemctl start "${units[@]}"
    kv put profiles ada Lyon
    await_backup
    touch /var/lib/hansa-sink/kept
}

check_data() {
    [[ $(kv get profiles ada) = Lyon ]]
    [[ -e /var/lib/hansa-sink/kept ]]
    await_backup
}

restart_and_check() {
    systemctl restart "${units[@]}"
    check_data
}

upgrade() {
    start_from_scratch
    install_0_4_0
    start_and_write
    local node
    node=$(systemctl show hansa --property MainPID)
    install_current
    check_data
    [[ $(systemctl show hansa --property MainPID) = "$node" ]]
    restart_and_check
}

# The layout that Terraform created up to version 0.4.0.
upgrade_on_private_disk() {
    start_from_scratch
    for unit in "${units[@]}"; do
        mkdir -p "/disks/$unit" "/var/lib/private/$unit"
        echo "/disks/$unit /var/lib/private/$unit none bind,nofail" >>/etc/fstab
        mount "/var/lib/private/$unit"
    done
    mkdir /etc/systemd/system/hansa.service.d
    printf '%s\n' '[Unit]' {RequiresMountsFor,AssertPathIsMountPoint}=/var/lib/private/hansa >/etc/systemd/system/hansa.service.d/volume.conf
    install_0_4_0
    start_and_write
    install_current
    check_data
}

reboot_after_upgrade() {
    restart_and_check
    [[ $(stat -c %U /disks/hansa/identity) = hansa ]]
    install_0_4_0
    restart_and_check
}

data_disk() {
    start_from_scratch
    install_current
    # Provisioning scripts often create the directories as root.
    mkdir /var/lib/hansa /var/lib/hansa-sink
    start_and_write
    systemctl stop "${units[@]}"

    for unit in "${units[@]}"; do
        mount --mkdir -t tmpfs -o mode=0755 disk "/mnt/$unit"
        mkdir -m 0700 "/mnt/$unit/lost+found"
        mount --bind "/mnt/$unit" "/var/lib/$unit"
    done
    start_and_write
    [[ -e /mnt/hansa/identity ]]

    # Version 0.4.0 left such files after `hansa serve --rebuild` as root.
    systemctl stop hansa
    chown -R root: /var/lib/hansa/{identity,store}
    restart_and_check

    # A disk in /etc/fstab that cannot be mounted keeps the node down.
    systemctl stop "${units[@]}"
    umount /var/lib/hansa
    rm -r /var/lib/hansa/*
    echo "missing /var/lib/hansa missing nofail" >/etc/fstab
    systemctl daemon-reload
    if systemctl start hansa; then false; fi
    [[ -z $(ls -A /var/lib/hansa) ]]
}

has_restarted_often() { (($(systemctl show hansa --property NRestarts --value) > 20)); }

late_address() {
    address=192.0.2.1
    start_from_scratch
    # This node has no certificates, and its address is not on loopback.
    echo 'insecure = true' >>/etc/hansa/node.toml
    mkdir /etc/systemd/system/hansa.service.d
    printf '[Service]\nRestartSec=10ms\n' >/etc/systemd/system/hansa.service.d/quick.conf
    install_current
    systemctl start --no-block hansa
    eventually has_restarted_often
    ip address add "$address/32" dev lo
    eventually systemctl --quiet is-active hansa
    kv put profiles ada Lyon
}

"$1"
echo passed
