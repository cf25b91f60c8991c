#!/usr/bin/env python3
"""Asks a running Prometheus everything that the dashboard and the alerts ask, and says what it does not understand.

    check.py http://127.0.0.1:9090

It must scrape nodes with the rules of this folder. Ends with 1 when a query fails, a metric of the dashboard is nowhere, or a rule
is broken.
"""

import json
import pathlib
import re
import sys
import time
import urllib.error
import urllib.parse
import urllib.request

HERE = pathlib.Path(__file__).parent
# Metrics that have no samples before something happens.
RARE = {
    "hansa_changes_stalled_total",
    "hansa_conflicts_total",
    "hansa_connections_refused_total",
    "hansa_consumer_position_lag_seconds",
    "hansa_handshakes_total",
    "hansa_hub_backlog_limit_bytes",
    "hansa_hub_lag_seconds",
    "hansa_hub_link_errors",
    "hansa_hub_state",
    "hansa_hub_unsent_bytes",
    "hansa_index_backfilled_rows_total",
    "hansa_index_checking",
    "hansa_index_duplicates",
    "hansa_index_incomplete_shards",
    "hansa_index_unchecked_rows",
    "hansa_peer_keyspace_bytes_total",
    "hansa_peer_shards_behind",
    "hansa_plain_connections",
    "hansa_repair_bytes_total",
    "hansa_repair_rows_total",
    "hansa_residency_refused_total",
    "hansa_residency_sent_bytes_total",
    "hansa_site_contact_age_seconds",
    "hansa_site_rejections_total",
    "hansa_transaction_recoveries_total",
}


def ask(server, path, **values):
    """What the API answers; nothing while the server is not ready."""
    address = f"{server}/api/v1/{path}?{urllib.parse.urlencode(values)}"
    try:
        with urllib.request.urlopen(address, timeout=10) as reply:
            return json.load(reply)
    except urllib.error.HTTPError as error:
        text = error.read().decode()
        return json.loads(text) if text.startswith("{") else {"status": "error", "error": text, "data": {}}
    except OSError as error:
        return {"status": "error", "error": str(error), "data": {}}


def wait(what, asked):
    """Asks until there is an answer, for a minute at most."""
    for _ in range(120):
        answer = asked()
        if answer:
            return answer
        time.sleep(0.5)
    sys.exit(f"{what} within a minute")


def scraped(server):
    """All targets, once each was scraped."""
    targets = ask(server, "targets")["data"].get("activeTargets", [])
    return targets if all(target["health"] == "up" for target in targets) else None


def evaluated(server):
    """All rules, once each was evaluated."""
    groups = ask(server, "rules")["data"].get("groups", [])
    rules = [rule for group in groups for rule in group["rules"]]
    return rules if all(rule["health"] != "unknown" for rule in rules) else None


def main(server):
    nodes = wait("the nodes were not scraped", lambda: scraped(server))
    rules = wait("the rules were not evaluated", lambda: evaluated(server))
    wrong = [f"{rule['name']}: {rule.get('lastError')}" for rule in rules if rule["health"] != "ok"]
    known = set(ask(server, "label/__name__/values")["data"]) | RARE
    dashboard = json.loads((HERE / "../grafana/hansa.json").read_text())
    panels = [(panel["title"], target["expr"]) for panel in dashboard["panels"] for target in panel.get("targets", [])]
    for title, query in panels:
        wrong += [f"{title}: there is no {name}" for name in re.findall(r"\bhansa_\w+", query) if name not in known]
        query = query.replace("$region", ".*").replace("$__rate_interval", "1m")
        reply = ask(server, "query", query=query)
        if reply["status"] != "success":
            wrong.append(f"{title}: {reply.get('error')}")
    print(f"{len(nodes)} nodes, {len(panels)} queries of the dashboard, {len(rules)} rules")
    return wrong


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    problems = main(sys.argv[1])
    print("\n".join(problems))
    sys.exit(1 if problems else 0)
