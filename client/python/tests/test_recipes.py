"""Runs the code of docs/build/recipes.md against `hansa dev`, through the pytest plugin."""

import os
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import ModuleType, SimpleNamespace

import pytest

import hansa
from cluster import PATIENCE, eventually

pytest_plugins = ["hansa.pytest_plugin"]

PAGE = Path(__file__).parents[3] / "docs/build/recipes.md"


@pytest.fixture(scope="session", autouse=True)
def node(request):
    """Makes the plugin start the binary under test."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HANSA_BIN", os.environ["HANSA_BINARY"])
        patch.delenv("HANSA_TEST_ENDPOINT", raising=False)
        request.getfixturevalue("hansa_node")


@pytest.fixture
def recipes():
    module = ModuleType("recipes")
    source = "\n".join(re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL))
    exec(source, vars(module))  # noqa: S102
    return module


@pytest.fixture
def client(hansa_database, recipes):
    client = hansa_database(recipes.KEYSPACES, fixed_names=True).client
    recipes.set_up(client)
    return client


@pytest.fixture
def start_worker(recipes, client, background):
    stop, workers = threading.Event(), []
    yield lambda perform: workers.append(background(recipes.work, client, perform, stop))
    stop.set()
    for worker in workers:
        worker.result(PATIENCE)


def concurrently(function, arguments):
    with ThreadPoolExecutor(8) as pool:
        return list(pool.map(function, arguments))


def test_login_is_renewed_until_the_logout(recipes, client):
    token, other = recipes.log_in(client, "ada"), recipes.log_in(client, "ada")
    key = recipes.login_key(token)
    client.put("logins", key, "ada", ttl=600)
    before = client.get("logins", key)
    assert recipes.current_user(client, token) == b"ada"
    after = client.get("logins", key)
    assert (after.expires_at - before.expires_at).total_seconds() >= 1200
    # A put would change the etag, and could undo a logout.
    assert after.etag == before.etag
    recipes.log_out(client, token)
    assert recipes.current_user(client, token) is None
    for damaged in ("", other[:-1], "é" * 5000):
        assert recipes.current_user(client, damaged) is None
    assert recipes.current_user(client, other) == b"ada"


def test_queue_keeps_jobs_until_workers_start(recipes, client, start_worker):
    jobs = {b"job-%d" % it: b"mail %d" % it for it in range(20)}
    concurrently(lambda it: recipes.enqueue(client, *it), jobs.items())
    recipes.set_up(client)
    done = {}
    start_worker(done.__setitem__)
    start_worker(done.__setitem__)
    eventually(lambda: len(done) == len(jobs), "all jobs")
    assert done == jobs


def test_queue_makes_a_failing_job_a_dead_letter(recipes, client, start_worker):
    attempts = []

    def fail(job_id, payload):
        attempts.append((job_id, payload))
        raise hansa.RetryAfter(0.01, "the mail server is down")

    start_worker(fail)
    recipes.enqueue(client, "job-1", "mail")
    eventually(lambda: client.scan("failed-jobs").count(), "the dead letter")
    # A busy machine can cause a redelivery.
    assert len(attempts) >= 5
    assert set(attempts) == {(b"job-1", b"mail")}


@pytest.mark.parametrize("level", ["eventual", "strong"])
def test_rate_limit_counts_each_user_and_minute(recipes, client, level):
    now = time.time()
    recipes.time = SimpleNamespace(time=lambda: now)
    assert sum(concurrently(lambda _: recipes.allow(client, "ada", 10, level), range(40))) == 10
    assert recipes.allow(client, "grace", 10, level)
    now += 60
    assert recipes.allow(client, "ada", 10, level)


def test_leaderboard_ranks_the_best_scores(recipes, client):
    for player, points in [("ada", 9), ("grace", 100), ("ida", 0), ("ada", 20), ("grace", 3)]:
        recipes.record(client, "chess", player, points)
    recipes.record(client, "go", "jon", 500)
    assert recipes.top(client, "chess") == [("grace", 100), ("ada", 20), ("ida", 0)]
    assert recipes.top(client, "chess", 1) == [("grace", 100)]


@pytest.mark.parametrize("first", [None, 1])
@pytest.mark.parametrize("rival", [5, 50])
def test_leaderboard_keeps_the_higher_of_two_racing_scores(recipes, client, first, rival):
    if first:
        recipes.record(client, "chess", "ada", first)

    def get_then_lose_the_race(*arguments, **options):
        best = client.get(*arguments, **options)
        recipes.record(client, "chess", "ada", rival)
        return best

    recipes.record(SimpleNamespace(get=get_then_lose_the_race, cas=client.cas), "chess", "ada", 10)
    assert recipes.top(client, "chess") == [("ada", max(rival, 10))]
