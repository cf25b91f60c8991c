#!/usr/bin/env bash
# Asks three regions on this machine as others would who are no Rust programs:
#
#   client.py   over gRPC, with what server reflection tells
#   client.mts  over HTTP, compiled strictly and run by Node.js
#   curl        does what docs/build/http.md shows
#   a browser   uses the console, and follows changes through nginx across a restart (browser.test.mts)
#   Prometheus  scrapes the nodes, and answers all that the dashboard and the alerts ask
#
# Then the nodes start again, with certificates: who shows one is answered over TLS, who shows none is refused, and openssl gets
# TLS 1.3 only. Under access rules the same clients show a token, which console.mts types into the console.
#
#   deploy/test-client.sh --binary target/release/hansa [--python FILE] [--shot FILE] [--skip PART] [--require]
#
# It starts three nodes (`hansa serve`) on free loopback ports with the keyspaces of
# compose/topology.toml, in a temporary folder; runs the clients from each region to
# the next; stops the nodes by their process ids and looks at their exit codes.
#
#   --binary FILE   the hansa binary
#   --python FILE   a Python 3 that has grpcio and grpcio-reflection; without it python3
#                   is taken, and when that has not got them, a virtual environment
#                   in the temporary folder into which pip installs them
#   --shot FILE     keep a picture of the console here, a PNG
#   --skip PART     leave out `browser`, which is browser.test.mts, or `security`, which is
#                   everything with certificates and tokens
#   --require       exit 3 when something could not be run, instead of 0
#
# What was not run is said in a line that starts with "not run:". Exit code: 0 all
# that was run passed, 1 something failed, 2 wrong arguments, 3 see --require.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
regions=(us-east eu-central ap-northeast)
binary='' python='' shot='' skip='' require=no missing=no work='' step=arguments
browser='' prometheus='' fetching='' nodes=() clients=() peers=() pages=()
# What the binary, and curl, are told of certificates: nothing at first.
secured=() shown=()

# shellcheck source=deploy/arguments.sh
. "$here/arguments.sh"
fail() { say "FAILED at $step: $*"; exit 1; }
# Says that a part can not be run; the others may.
not_run() {
    printf 'not run: %s: %s\n' "$step" "$*"
    missing=yes
    return 1
}
finish() {
    [[ $missing = no || $require = no ]] || exit 3
    exit 0
}

# Ends the nodes by their own process ids and removes what was made, whatever
# happened before.
clean_up() {
    local code=$? node
    trap - EXIT
    set +e
    for node in "${nodes[@]}" $prometheus $fetching; do
        kill -KILL "$node" 2>/dev/null
        wait "$node" 2>/dev/null
    done
    if ((code == 1)); then
        say "the nodes' last warnings, if any:"
        grep -hE ' (WARN|ERROR) ' "$work"/*.log | tail -n 10
    fi
    rm -rf --one-file-system "$work"
    exit "$code"
}

tools() {
    step=tools
    [[ -n $binary ]] || not_run "no --binary given; build one with: cargo build --release --package hansa" || finish
    [[ -f $binary && -x $binary ]] || not_run "$binary is not an executable file" || finish
    command -v "${python:-python3}" >/dev/null || not_run "${python:-python3} is missing" || finish
    binary=$(realpath "$binary")
    work=$(mktemp -d)
    trap clean_up EXIT
}

# A Python with grpcio, or the reason why there is none.
grpc_python() {
    if [[ -n $python ]]; then
        has_grpc || not_run "$python has no grpcio with grpcio-reflection" || return 1
    else
        python=python3
        has_grpc || virtual_environment || return 1
    fi
    say "$("$python" -c 'import grpc, sys; print("Python", sys.version.split()[0] + ", grpcio", grpc.__version__)')"
}

has_grpc() { "$python" -c 'import grpc, grpc_reflection.v1alpha' 2>/dev/null; }

virtual_environment() {
    python3 -m venv "$work/venv" >"$work/venv.out" 2>&1 ||
        not_run "python3 makes no virtual environment: $(tail -n 1 "$work/venv.out")" || return 1
    python=$work/venv/bin/python
    "$python" -m pip install --quiet --disable-pip-version-check grpcio grpcio-reflection \
        >"$work/pip.out" 2>&1 || not_run "pip: $(tail -n 1 "$work/pip.out")" || return 1
    has_grpc || not_run "pip installed something that cannot be imported"
}

# free_ports COUNT: prints free ports from 21000 to 21899, which no other test uses.
# They are below the ephemeral range, so no outgoing connection can take one.
free_ports() {
    "${python:-python3}" - "$1" <<'PYTHON'
import random, socket, sys
ports = []
for port in random.sample(range(21000, 21900), 900):
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        continue
    ports.append(port)
    if len(ports) == int(sys.argv[1]):
        break
else:
    sys.exit(f"fewer than {sys.argv[1]} ports from 21000 to 21899 are free")
print(*ports)
PYTHON
}

# The shipped keyspaces, and regions of our own.
write_topology() {
    local at
    {
        printf 'cluster_id = "test-client"\nepoch = 1\n'
        for at in "${!regions[@]}"; do
            printf '\n[[regions]]\nname = "%s"\nnodes = [{ name = "%s-1", %s, %s }]\n' \
                "${regions[at]}" "${regions[at]}" \
                "peer_address = \"${peers[at]}\"" "client_address = \"${clients[at]}\""
        done
        sed -n '/^\[\[keyspaces\]\]/,$p' "$here/compose/topology.toml"
    } >"$work/topology.toml"
}

choose_addresses() {
    local ports at
    read -ra ports <<<"$(free_ports $((3 * ${#regions[@]})))"
    for at in "${!regions[@]}"; do
        clients+=("127.0.0.1:${ports[3 * at]}")
        peers+=("127.0.0.1:${ports[3 * at + 1]}")
        pages+=("127.0.0.1:${ports[3 * at + 2]}")
    done
    write_topology
}

start_nodes() {
    step="start of the nodes"
    local at
    for at in "${!regions[@]}"; do
        # Without this shell's HANSA_ variables.
        env -i "${secured[@]}" "$binary" serve --node "${regions[at]}-1" --topology "$work/topology.toml" \
            --data-dir "$work/${regions[at]}" --listen "${clients[at]}" \
            --peer-listen "${peers[at]}" --metrics-listen "${pages[at]}" \
            >>"$work/${regions[at]}.log" 2>&1 &
        nodes+=($!)
    done
    for at in "${!regions[@]}"; do wait_for "$at"; done
    say "three regions serve strong"
}

# Until the node serves a strong read: found (0) or not (1).
wait_for() {
    local at=$1 code
    for _ in $(seq 150); do
        kill -0 "${nodes[at]}" 2>/dev/null ||
            fail "${regions[at]} ended: $(tail -n 1 "$work/${regions[at]}.log")"
        code=0
        env -i "${secured[@]}" "$binary" kv get profiles ready --level strong --endpoint "${clients[at]}" \
            >"$work/ready.out" 2>&1 || code=$?
        ((code > 1)) || return 0
        sleep 0.2
    done
    fail "${regions[at]} does not serve strong: $(cat "$work/ready.out")"
}

# client_from_each NAME ADDRESSES COMMAND...: a client from each region to the next.
client_from_each() {
    local name=$1 at next
    local -n addresses=$2
    shift 2
    for at in "${!regions[@]}"; do
        next=$(((at + 1) % ${#regions[@]}))
        "$@" "${addresses[at]}" "${addresses[next]}" >"$work/client.out" 2>&1 ||
            { cat "$work/client.out"; fail "from ${regions[at]} to ${regions[next]}"; }
        # One report is enough to read.
        ((at > 0)) || cat "$work/client.out"
        say "$name from ${regions[at]} to ${regions[next]}: ok"
    done
}

run_python() {
    step="python client"
    grpc_python || return 0
    client_from_each client.py clients "$python" "$here/client.py"
}

# What the TypeScript client needs comes while the others begin.
fetch_typescript() {
    command -v node >/dev/null && command -v npm >/dev/null || return 0
    npm install --prefix "$work/npm" --silent --no-fund --no-audit typescript @types/node playwright-core >"$work/npm.out" 2>&1 &
    fetching=$!
}

run_typescript() {
    step="typescript client"
    [[ -n $fetching ]] || not_run "Node.js with npm is missing" || return 0
    wait "$fetching" || not_run "npm: $(tail -n 1 "$work/npm.out")" || return 0
    fetching=''
    cp "$here/client.mts" "$here/console.mts" "$here/browser.test.mts" "$work/npm/"
    (cd "$work/npm" && node_modules/.bin/tsc --strict --target es2022 --module nodenext \
        --lib esnext,dom --types node client.mts console.mts browser.test.mts) || fail "it does not compile"
    local urls=("${pages[@]/#/http://}")
    client_from_each client.mts urls node "$work/npm/client.mjs"
}

# run_curl ADDRESS: every command of the documentation is answered, as it is printed there but for the address.
run_curl() {
    step="curl commands of docs/build/http.md"
    command -v curl >/dev/null || not_run "curl is missing" || return 0
    local command count=0
    # The commands run several times on the same data, and the transaction requires that this row is absent.
    env -i "${secured[@]}" "$binary" kv delete profiles eve --level strong --endpoint "${clients[0]}" >"$work/curl.out" 2>&1 ||
        fail "$(cat "$work/curl.out")"
    while IFS= read -r command; do
        command=${command/localhost:9464/$1}
        bash -c "$command --silent --show-error --fail-with-body ${shown[*]@Q}" >"$work/curl.out" 2>&1 </dev/null ||
            fail "$command: $(cat "$work/curl.out")"
        count=$((count + 1))
    done < <(sed -n 's/^\$ \(curl .*\)/\1/p' "$here/../docs/build/http.md")
    ((count > 5)) || fail "only $count commands were found"
    say "$count curl commands to $1: ok"
}

# The console and server-sent events. The test stops nodes, so it starts a cluster of its own.
run_browser() {
    step="browser"
    browser=$(command -v chromium || command -v google-chrome) || not_run "chromium is missing" || return 0
    [[ $skip != browser ]] || not_run "omit --skip to run browser.test.mts" || return 0
    [[ -f $work/npm/browser.test.mjs ]] || not_run "the test was not compiled" || return 0
    PATH=$PATH:/usr/sbin command -v nginx >/dev/null || missing=yes
    PATH=$PATH:/usr/sbin timeout 600 node "$work/npm/browser.test.mjs" "$binary" "$browser" "$here/../docs" ${shot:+"$shot"} ||
        fail "see the error above"
}

# A Prometheus of its own, with the shipped rules.
run_prometheus() {
    step="prometheus"
    command -v prometheus >/dev/null || not_run "prometheus is missing" || return 0
    local port target targets=''
    # Only a consumer that exists has metrics, a few seconds after it is made.
    env -i "$binary" consumer create watched profiles --endpoint "${clients[0]}" >"$work/put.out" 2>&1 || fail "$(cat "$work/put.out")"
    for _ in $(seq 100); do
        "${python:-python3}" -c 'import sys, urllib.request as it; sys.exit(b"hansa_consumer_lag_seconds{" not in it.urlopen(sys.argv[1]).read())' \
            "http://${pages[0]}/metrics" && break
        sleep 0.2
    done
    port=$(free_ports 1)
    for target in "${pages[@]}"; do targets+="\"$target\", "; done
    sed -e 's/interval: .*/interval: 1s/' -e "s/targets: .*/targets: [${targets%, }]/" \
        -e "s,- hansa-alerts.yaml,- $here/prometheus/hansa-alerts.yaml," "$here/prometheus/prometheus.yaml" >"$work/prometheus.yaml"
    prometheus --config.file="$work/prometheus.yaml" --storage.tsdb.path="$work/metrics" --web.listen-address="127.0.0.1:$port" \
        >"$work/prometheus.out" 2>&1 &
    prometheus=$!
    for _ in $(seq 100); do
        (: >"/dev/tcp/127.0.0.1/$port") 2>/dev/null && break
        kill -0 "$prometheus" 2>/dev/null || fail "$(tail -n 3 "$work/prometheus.out")"
        sleep 0.2
    done
    "${python:-python3}" "$here/prometheus/check.py" "http://127.0.0.1:$port" >"$work/check.out" 2>&1 || fail "$(cat "$work/check.out")"
    say "prometheus: $(cat "$work/check.out")"
    kill "$prometheus"
    wait "$prometheus" || true
    prometheus=''
}

# refused COMMAND...: whoever shows no certificate is told so, and nothing else.
refused() {
    if "$@" >"$work/refused.out" 2>&1 || ! grep -qF UNAUTHENTICATED "$work/refused.out"; then
        fail "without a certificate $* ends so: $(cat "$work/refused.out")"
    fi
}

# The same nodes and data, now with certificates. What could not be run before is not tried again.
run_secured() {
    step="certificates"
    local certs=$work/certs urls=("${pages[@]/#/https://}")
    env -i "$binary" certs create --topology "$work/topology.toml" "$certs" >"$work/certs.out" 2>&1 || fail "$(cat "$work/certs.out")"
    secured=(HANSA_CERTS="$certs")
    start_nodes
    step="python client with certificates"
    if has_grpc; then
        "$python" "$here/client.py" --certs "$certs" "${clients[@]:0:2}" >"$work/client.out" 2>&1 || fail "$(cat "$work/client.out")"
        say "client.py with a certificate: ok"
        refused "$python" "$here/client.py" "${clients[@]:0:2}"
    fi
    step="typescript client over TLS"
    if [[ -f $work/npm/client.mjs ]]; then
        refused env NODE_EXTRA_CA_CERTS="$certs/ca.crt" node "$work/npm/client.mjs" "${urls[@]:0:2}"
    fi
    shown=(--cacert "$certs/ca.crt" --cert "$certs/root.crt" --key "$certs/root.key")
    run_curl "${urls[0]}"
    ! command -v curl >/dev/null ||
        refused curl --silent --fail-with-body --cacert "$certs/ca.crt" --json '{}' "${urls[0]}/v1/admin/status"
    say "without a certificate: refused"
    run_openssl "$certs"
}

# run_openssl CERTS: every port proves the node's name over TLS 1.3, and speaks no older TLS. The fingerprint is as the manual says.
run_openssl() {
    step=openssl
    command -v openssl >/dev/null || not_run "openssl is missing" || return 0
    local certs=$1 address fingerprint
    shake() {
        openssl s_client -connect "$address" "$@" -CAfile "$certs/ca.crt" -cert "$certs/root.crt" -key "$certs/root.key" \
            -verify_hostname "${regions[0]}-1.node.test-client.hansa.internal" -verify_return_error </dev/null >"$work/openssl.out" 2>&1
    }
    for address in "${clients[0]}" "${peers[0]}" "${pages[0]}"; do
        shake -tls1_3 || fail "$address: $(cat "$work/openssl.out")"
        ! shake -tls1_2 || fail "$address speaks TLS 1.2"
    done
    fingerprint=$(openssl x509 -in "$certs/root.crt" -noout -pubkey | openssl pkey -pubin -outform der | sha256sum)
    [[ $(env -i "$binary" certs show "$certs") == *"${fingerprint%% *}"* ]] || fail "root's fingerprint is not $fingerprint"
    say "openssl: ok"
}

# The same with access rules, and a token in the place of a certificate.
run_tokens() {
    step="tokens"
    local certs=$work/certs urls=("${pages[@]/#/https://}") token
    local access=(env -i "${secured[@]}" "$binary" access --endpoint "${clients[0]}")
    printf 'roles.app = [{ may = ["read", "write", "status", "metrics"] }]\nusers.app.roles = ["app"]\n' >"$work/access.toml"
    "${access[@]}" apply "$work/access.toml" --yes >"$work/access.out" 2>&1 || fail "$(cat "$work/access.out")"
    token=$("${access[@]}" token app) || fail "no token"
    with_token() {
        env HANSA_TOKEN="$token" NODE_EXTRA_CA_CERTS="$certs/ca.crt" "$@" >"$work/client.out" 2>&1 || fail "$(cat "$work/client.out")"
        say "${2##*/} with a token: ok"
    }
    ! has_grpc || with_token "$python" "$here/client.py" --certs "$certs" --user nobody "${clients[@]:0:2}"
    [[ ! -f $work/npm/client.mjs ]] || with_token node "$work/npm/client.mjs" "${urls[@]:0:2}"
    if [[ -n $browser && -f $work/npm/console.mjs ]]; then
        env -i "${secured[@]}" "$binary" consumer create shown profiles --without-parts --endpoint "${clients[0]}" >"$work/client.out" 2>&1 ||
            fail "$(cat "$work/client.out")"
        with_token node "$work/npm/console.mjs" "$browser" "${urls[0]}"
    fi
    shown=(--cacert "$certs/ca.crt" --oauth2-bearer "$token")
    run_curl "${urls[0]}"
}

stop_nodes() {
    step="stop of the nodes"
    local at code
    for at in "${!regions[@]}"; do kill -TERM "${nodes[at]}"; done
    for at in "${!regions[@]}"; do
        code=0
        wait "${nodes[at]}" || code=$?
        ((code == 0)) || fail "${regions[at]} ended with $code after SIGTERM"
    done
    nodes=()
    say "three nodes stopped with exit code 0"
}

parse "binary python shot skip" require "$@"
[[ $skip =~ ^(|browser|security)$ ]] || { say "invalid --skip $skip: expected browser or security"; exit 2; }
tools
fetch_typescript
choose_addresses
start_nodes
run_python
run_typescript
run_curl "${pages[0]}"
run_browser
run_prometheus
stop_nodes
if [[ $skip = security ]]; then
    step=security
    not_run "omit --skip to run the clients with certificates and tokens" || true
else
    run_secured
    run_tokens
    stop_nodes
fi
say "ok"
finish
