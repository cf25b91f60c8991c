#!/usr/bin/env bash
# Collects the files that hansa-sink needs in the container image: the binary, librdkafka with its dependencies, and the system's
# certificate authorities. The image copies them, so that its base needs neither a shell nor a package manager.
#
#   deploy/container/bundle-sink.sh BINARY DIR
#
# Run it on Debian, with the packages binutils, ca-certificates and librdkafka1 installed.
set -euo pipefail
(($# == 2)) || { echo "usage: $0 BINARY DIR" >&2; exit 2; }
binary=$1 out=$2
umask 022
mkdir -p "$out"/{usr/local/bin,usr/lib/ssl,etc/ssl/certs,var/lib/dpkg/status.d}
strip --strip-debug -o "$out/usr/local/bin/hansa-sink" "$binary"
chmod 0755 "$out/usr/local/bin/hansa-sink"

libraries=$(ldd "$binary")
while read -r name arrow path _; do
    [[ $arrow = '=>' ]] || continue
    [[ -f $path ]] || { echo "$binary needs $name, which is not installed" >&2; exit 1; }
    owner=$(dpkg-query --search "*/$(uname -m)-linux-gnu/$name")
    package=${owner%%:*}
    # The base image provides these libraries.
    [[ $package != libc6 && $package != libgcc-s1 ]] || continue
    # The loader searches /usr/lib last, so a library of the base image takes precedence.
    install -m 0644 "$path" "$out/usr/lib/$name"
    install -D -m 0644 "/usr/share/doc/$package/copyright" "$out/usr/share/doc/hansa/libraries/$package"
    # Vulnerability scanners read this directory.
    dpkg-query --status "${owner%%: *}" >"$out/var/lib/dpkg/status.d/$package"
done <<<"$libraries"

install -m 0644 /etc/ssl/certs/ca-certificates.crt "$out/etc/ssl/certs/"
# librdkafka finds the certificate authorities through OpenSSL's default path.
ln -sf /etc/ssl/certs/ca-certificates.crt "$out/usr/lib/ssl/cert.pem"
