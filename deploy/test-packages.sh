#!/usr/bin/env bash
# Makes what users install, and uses it as they do, outside of the checkout:
#
#   cargo xtask dist    makes the packages around ready binaries
#   .deb                is installed into a folder and removed again, by dpkg
#   .tar.gz             holds the same files
#   manual, completions, unit, example configuration
#                       are read by the programs that they are for
#   hansa               starts a node from there
#   hansa-sink          backs up that node, and restores a row
#   hansa-jepsen        runs the self-check on that node, if it is next to the hansa binary
#   Cargo.toml          as docs/build/rust-sdk.md begins with it, from git and from the packaged crates, builds a
#                       program that asks this node
#   cargo install       gives the binary, from git
#
#   deploy/test-packages.sh --binary target/debug/hansa [--sink-binary FILE] [--all | --skip-builds] [--require]
#
#   --binary FILE   the hansa binary
#   --sink-binary FILE
#                   the hansa-sink binary; by default the one next to the hansa binary
#   --all           compile the binary of the packaged crates, too: before a release
#   --skip-builds   skip the program and `cargo install`, which take most of the time
#   --require       exit 3 when something could not be run, instead of 0
#
# Git gives what is committed. Cargo compiles in the checkout's target folder, where most libraries are ready.
# What was not run is said in a line that starts with "not run:". Exit code: 0 all that was run passed, 1 something
# failed, 2 wrong arguments, 3 see --require.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
checkout=$(dirname "$here")
binary='' sink_binary='' all=no skip_builds=no require=no missing=no work='' node='' backup='' step=arguments
target=$(realpath "${CARGO_TARGET_DIR:-$checkout/target}")

# shellcheck source=deploy/arguments.sh
. "$here/arguments.sh"
fail() { say "FAILED at $step: $*"; exit 1; }
not_run() { printf 'not run: packages: %s\n' "$*"; missing=yes; return 1; }

parse "binary sink-binary" "all skip-builds require" "$@"
[[ $all = no || $skip_builds = no ]] || { say "--all and --skip-builds exclude each other"; exit 2; }
[[ -x $binary ]] || { say "--binary names no program: build one with cargo build --release --package hansa"; exit 2; }
binary=$(realpath "$binary")
find_sink
harness=$(dirname "$binary")/hansa-jepsen
[[ -x $harness ]] || harness=''

clean_up() {
    local code=$? process
    trap - EXIT
    for process in $backup $node; do
        kill -KILL "$process" 2>/dev/null || true
        wait "$process" 2>/dev/null || true
    done
    # These libraries lack uncommitted changes, although they are newer than the files in the checkout.
    [[ ! -e $work/installing ]] || forget 'hansa[a-z-]*' -newer "$work/installing"
    ((code == 0)) || tail -n 20 "$work"/*.out
    rm -rf --one-file-system "$work"
    exit "$code"
}
work=$(mktemp -d)
trap clean_up EXIT

make_packages() {
    step="cargo xtask dist"
    # Compressing unoptimized binaries is slow, and the size of the packages is not tested.
    (cd "$checkout" && DPKG_DEB_COMPRESSOR_TYPE=none GZIP=-1 \
        cargo xtask dist --binary "$binary" ${sink_binary:+--sink-binary "$sink_binary"} --out "$work/packages") >"$work/dist.out" 2>&1 ||
        fail "it makes no packages"
    (cd "$work/packages" && sha256sum --quiet --check SHA256SUMS) || fail "SHA256SUMS does not fit"
    say "made $(cd "$work/packages" && echo *)"
}

# dpkg on a system of its own in a folder, on which nothing else is installed.
debian() { dpkg --root="$work/system" --force-not-root --force-depends --force-script-chrootless "$@" >"$work/dpkg.out" 2>&1; }

install_package() {
    step="the .deb"
    mkdir -p "$work"/system/var/lib/dpkg/{info,updates}
    touch "$work/system/var/lib/dpkg/status"
    debian --install "$work"/packages/*.deb || fail "dpkg does not install it"
    echo mine >"$work/system/etc/hansa/node.toml"
    debian --install "$work"/packages/*.deb || fail "dpkg does not install it again"
    cp -r "$work/system/usr" "$work/usr"
    debian --purge hansa || fail "dpkg does not remove it"
    [[ $(find "$work/system" -path '*/var' -prune -o -type f -print) = "$work/system/etc/hansa/node.toml" ]] ||
        fail "what is left is not the configuration alone"
    step="the .tar.gz"
    mkdir "$work/local"
    tar -xzf "$work"/packages/*.tar.gz --strip-components=1 -C "$work/local"
    [[ $(diff -rq "$work/usr" "$work/local") = "Only in "*zsh:*$'\n'"Only in "*zsh:* ]] ||
        fail "it differs from the .deb in more than where zsh looks: $(diff -rq "$work/usr" "$work/local")"
    say "installed, installed again, removed"
}

# What lies beside the binary, by the programs that read it.
read_files() {
    local page said
    step="manual"
    if command -v man >/dev/null; then
        for page in hansa hansa-kv-put; do
            said=$(MANWIDTH=80 man --warnings --local-file "$work/usr/share/man/man1/$page.1.gz" 2>&1) || fail "$said"
            [[ $said = *SYNOPSIS* && $said != *warning:* ]] || fail "$said"
        done
    else
        not_run "man is missing" || true
    fi
    step="completions"
    # shellcheck disable=SC2016
    said=$(bash -uc '. "$1"; COMP_WORDS=(hansa kv pu) COMP_CWORD=2; _hansa hansa pu kv; echo "${COMPREPLY[@]}"' - \
        "$work/usr/share/bash-completion/completions/hansa") || fail "bash: $said"
    [[ $said = put ]] || fail "bash completes 'hansa kv pu' to '$said'"
    step="unit"
    if command -v systemd-analyze >/dev/null; then
        # It wants the units and the shell that every system has.
        cp -n /usr/lib/systemd/system/*.{target,slice,mount,socket} "$work/usr/lib/systemd/system/"
        cp /bin/sh "$work/usr/bin/"
        said=$(systemd-analyze --root="$work" verify hansa.service ${sink_binary:+hansa-sink.service} ${harness:+hansa-self-check.service} 2>&1) || fail "$said"
        [[ -z $said ]] || fail "$said"
    else
        not_run "systemd-analyze is missing" || true
    fi
    step="users"
    if command -v systemd-sysusers >/dev/null; then
        said=$(systemd-sysusers --root="$work" --dry-run hansa.conf 2>&1) || fail "$said"
        [[ $said = *"user 'hansa'"* && $said = *"group 'hansa-certs'"* ]] || fail "$said"
    else
        not_run "systemd-sysusers is missing" || true
    fi
    step="example configuration"
    local examples=$work/usr/share/doc/hansa/examples
    said=$("$work/usr/bin/hansa" certs create --topology "$examples/topology.toml" "$examples/certs" 2>&1) || fail "$said"
    said=$("$work/usr/bin/hansa" config check --config "$examples/node.toml" 2>&1) || fail "$said"
    say "manual, completions, unit and examples: ok"
}

start_node() {
    step="node"
    port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
    {
        printf 'cluster_id = "test-packages"\nepoch = 1\n[[regions]]\nname = "here"\n'
        printf 'nodes = [{ name = "here-1", peer_address = "127.0.0.1:1", client_address = "127.0.0.1:%s" }]\n' "$port"
        sed -n '/^\[\[keyspaces\]\]/,$p' "$work/usr/share/doc/hansa/examples/topology.toml"
    } >"$work/topology.toml"
    env -i "$work/usr/bin/hansa" serve --node here-1 --topology "$work/topology.toml" --data-dir "$work/data" \
        --listen "127.0.0.1:$port" --peer-listen 127.0.0.1:0 --metrics-listen off >"$work/node.out" 2>&1 &
    node=$!
    env -i "$work/usr/bin/hansa" kv put profiles ada Lyon --level strong --timeout 30s --endpoint "http://127.0.0.1:$port" \
        >"$work/put.out" 2>&1 || fail "it takes no write"
}

# is_restorable KEYSPACE: whether the list of a backup on standard input has a restorable time for the keyspace.
is_restorable() {
    python3 -c 'import json, sys
sys.exit(not any(it["name"] == sys.argv[1] and it["restorable"] for it in json.load(sys.stdin)["keyspaces"]))' "$1"
}

run_self_check() {
    step=self-check
    env -i "$work/usr/bin/hansa" keyspace create self_check --type map --ttl 1h --timeout 30s --endpoint "127.0.0.1:$port" \
        >"$work/keyspace.out" 2>&1 || fail "its keyspace cannot be created"
    env -i "$work/usr/bin/hansa-jepsen" run --target remote --self-check --endpoint "127.0.0.1:$port" --time 4 \
        --metrics-listen 127.0.0.1:0 --out "$work/self-check" >"$work/self-check.out" 2>&1 || fail "it does not pass"
    say "self-check: $(tail -n 1 "$work/self-check.out")"
}

check_sink() {
    step=hansa-sink
    local sink=$work/usr/bin/hansa-sink url=http://127.0.0.1:$port depends library said deadline=$((SECONDS + 120))
    depends=$(dpkg-deb --field "$work"/packages/*.deb Depends)
    [[ $depends = *librdkafka1* ]] || fail "the .deb does not depend on librdkafka: $depends"
    for library in lsm-tree delta_kernel rdkafka; do
        grep -q "^  $library [0-9]" "$work/usr/share/doc/hansa/copyright" || fail "the license of $library is missing"
    done
    printf 'format = 1\nendpoints = { here = "%s" }\n[[backup]]\nname = "main"\nto = "file://%s"\nevery = "1s"\n' \
        "$url" "$work/archive" >"$work/sinks.toml"
    env -i "$sink" run "$work/sinks.toml" >"$work/sink.out" 2>&1 &
    backup=$!
    until env -i "$sink" backup list "$work/archive" --json 2>/dev/null | is_restorable profiles 2>/dev/null; do
        kill -0 "$backup" 2>/dev/null && ((SECONDS < deadline)) || fail "its backup does not become restorable"
        sleep 0.2
    done
    env -i "$sink" restore "$work/archive" profiles --at now --into restored --endpoints "$url" >"$work/restore.out" 2>&1 ||
        fail "it does not restore the backup"
    said=$(env -i "$work/usr/bin/hansa" kv get restored ada --level strong --timeout 30s --endpoint "$url" 2>&1) || fail "$said"
    [[ $said = Lyon ]] || fail "the restored row is '$said'"
    say "hansa-sink has backed up and restored a row"
}

# Cargo for what lies outside of the checkout. It finds libraries there that are ready; what it makes for itself it need not
# optimise, and leaves the checkout's programs alone.
outside() {
    (cd "$work" && CARGO_TARGET_DIR="$work/target" CARGO_BUILD_BUILD_DIR="$target" \
        CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_INCREMENTAL=false CARGO_PROFILE_DEV_LTO=off cargo "$@" >"$work/cargo.out" 2>&1)
}

# forget PACKAGE TEST...: makes Cargo rebuild those builds of a package whose time stamp passes the tests of find.
forget() {
    [[ -d $target/debug/.fingerprint ]] || return 0
    find "$target/debug/.fingerprint" -regextype posix-extended -regex ".*/$1-[0-9a-f]{16}/invoked.timestamp" "${@:2}" -printf '%h\0' |
        xargs -0 -r rm -rf
}

# `cargo install --git` shares its libraries with the checkout, but assumes that sources from Git never change. So remove the
# libraries that are older than their sources.
forget_stale_libraries() {
    local manifest folder newest
    while read -r manifest; do
        folder=$checkout/${manifest%Cargo.toml}
        [[ -f ${folder}src/lib.rs || -f ${folder}src/main.rs ]] || continue
        newest=$(find "${folder}src" -type f -printf '%T@ %p\n' | sort -n | sed -n '$s/^[^ ]* //p')
        forget "$(awk -F '"' '/^name = / { print $2; exit }' "$checkout/$manifest")" ! -newer "$newest"
    done < <(git -C "$checkout" ls-files '*Cargo.toml')
}

install_binary() {
    step="cargo install"
    forget_stale_libraries
    touch "$work/installing"
    outside install --git "file://$checkout" hansa --locked --debug --root "$work/installed" || fail "it gives no binary"
    [[ $("$work/installed/bin/hansa" --version) = "$("$binary" --version)" ]] || fail "it gives another version"
    say "$step --git: ok"
}

# block N: the N-th lines for Cargo.toml in the guide.
block() { awk -v n="$1" '/^```toml$/ { on = ++seen == n; next } /^```$/ { on = 0 } on' "$checkout/docs/build/rust-sdk.md"; }

# program NAME: a program, with the dependencies that are its input.
program() {
    mkdir -p "$work/$1/src"
    { printf '[package]\nname = "uses-%s"\nedition = "2024"\n\n' "$1"; cat; } >"$work/$1/Cargo.toml"
    cat >"$work/$1/src/main.rs" <<'RUST'
use hansa_client::{Client, Consistency};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).ok_or("no address")?;
    let client = Client::builder().region("here").endpoint("here", &url).build().await?;
    let got = client.get("profiles", "ada").level(Consistency::Strong).await?;
    println!("{}", String::from_utf8_lossy(got.bytes().ok_or("no value")?));
    Ok(())
}
RUST
}

run_programs() {
    step="a program with hansa-client"
    local name said file version members='"git"'
    read -r _ version _ < <("$binary" --version)
    block 1 | sed "s,path = \"../hansa/client\",git = \"file://$checkout\"," | program git
    [[ $all = no ]] || members+=", \"hansa-$version\""
    {
        block 2
        # The guide patches only the crates of the SDK.
        for file in "$work"/packages/hansa-*-"$version".crate; do
            name=$(basename "$file" "-$version.crate")
            [[ $(block 2) = *"$name = { path"* ]] || printf '%s = { path = "%s-%s" }\n' "$name" "$name" "$version"
        done
        printf '\n[workspace]\nmembers = [%s]\n' "$members"
    } | program crates
    mv "$work/git" "$work/crates/"
    cp "$checkout/Cargo.lock" "$work/crates/"
    for file in "$work"/packages/*.crate; do tar -xzf "$file" -C "$work/crates"; done
    outside build --workspace --manifest-path crates/Cargo.toml || fail "it is not built"
    for name in git crates; do
        said=$("$work/target/debug/uses-$name" "http://127.0.0.1:$port" 2>&1) || fail "from $name: $said"
        [[ $said = Lyon ]] || fail "from $name: it reads '$said'"
        say "$step from $name: ok"
    done
}

make_packages
install_package
read_files
start_node
if [[ -n $sink_binary ]]; then
    check_sink
else
    not_run "hansa-sink: there is none next to the hansa binary, so pass --sink-binary" || true
fi
if [[ -n $harness ]]; then
    run_self_check
else
    not_run "the self-check: there is no hansa-jepsen next to the hansa binary" || true
fi
if [[ $skip_builds = yes ]]; then
    not_run "cargo install, and the programs that use the SDK: left to \`cargo xtask release-check\`" || true
else
    install_binary
    run_programs
fi
say ok
[[ $missing = no || $require = no ]] || exit 3
