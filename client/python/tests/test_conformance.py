"""Runs the conformance suite through the blocking client and the asyncio client."""

import asyncio
import inspect
import json
import secrets
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import hansa
from cluster import CONFORMANCE, PATIENCE

CASES = {
    f"{path.stem}.{case['name']}": case["steps"]
    for path in sorted(CONFORMANCE.glob("cases/*.json"))
    for case in json.loads(path.read_text())
}
assert CASES, "the conformance suite is missing"
LISTINGS = dict.fromkeys(("scan", "query", "query_index", "fields"), "rows")
LISTINGS |= {"members": "elements", "partition_keys": "keys"}


class ApplicationError(Exception):
    pass


class Runner:
    def __init__(self, clients, blocking):
        self.blocking = blocking
        self.named = dict(clients)
        self.streams = []
        # For each stream, the changes that no step has taken. For each worker, its last deliveries.
        self.held = {}

    async def call(self, function, *args, **kwargs):
        """Calls the SDK, and repeats the call after temporary errors."""
        deadline = time.monotonic() + PATIENCE
        while True:
            try:
                if self.blocking:
                    return await asyncio.to_thread(function, *args, **kwargs)
                result = function(*args, **kwargs)
                return await result if inspect.isawaitable(result) else result
            except hansa.HansaError as error:
                if not error.temporary or time.monotonic() > deadline:
                    raise
                await asyncio.sleep(0.05)

    async def next(self, iterator):
        return await self.call(next if self.blocking else anext, iterator, None)

    async def collect(self, iterator):
        items = []
        while (item := await self.next(iterator)) is not None:
            items.append(item)
        return items

    async def run(self, steps):
        try:
            for step in steps:
                print(step)
                async with asyncio.timeout(PATIENCE):
                    await self.step(self.decode(step))
        finally:
            for stream in self.streams:
                await self.call(stream.close)

    async def step(self, arguments):
        operation, target = arguments.pop("op"), self.named[arguments.pop("on", "us-east")]
        name, expect, error = (arguments.pop(it, None) for it in ("as", "expect", "error"))
        until, copies = arguments.pop("until", False), arguments.pop("concurrently", 1)
        if error is not None:
            with pytest.raises(hansa.HansaError) as raised:
                await self.perform(target, operation, arguments)
            assert matches(error, raised.value), raised.value
            return
        while True:
            results = await asyncio.gather(*(self.perform(target, operation, dict(arguments)) for _ in range(copies)))
            if expect is None or all(matches(expect, it) for it in results):
                break
            assert until, results
            await asyncio.sleep(0.02)
        if name:
            self.named[name] = results[0]

    async def perform(self, target, operation, arguments):
        if extra := arguments.pop("extra", None):
            try:
                return await self.perform(target, operation, arguments | extra)
            except TypeError as error:
                assert any(f"unexpected keyword argument '{it}'" in str(error) for it in extra)
                raise hansa.InvalidError("INVALID", str(error)) from error
        arguments = python_arguments(arguments)
        match operation:
            case "page":
                page = await self.next(target.query(**arguments).pages())
                return {"rows": page.items, "next": page.next_token_text}
            case "end_block":
                lock = target["lock"]
                await self.call(lock.__exit__ if self.blocking else lock.__aexit__, None, None, None)
            case "session" if "token_text" in arguments:
                return target.session(arguments.pop("token_text"), **arguments)
            case "scan" if "slices" in arguments:
                count = arguments.pop("slices")
                indexes = [arguments.pop("slice")] if "slice" in arguments else range(count)
                scans = [target.scan(slice=(it, count), **arguments) for it in indexes]
                return {"rows": [row for it in scans for row in await self.collect(it)]}
            case "create_keyspaces":
                specs = [hansa.KeyspaceSpec(**python_arguments(it)) for it in arguments.pop("keyspaces")]
                await self.call(target.create_keyspaces, specs, **arguments)
            case "list_keyspaces":
                found = await self.call(target.list_keyspaces, **arguments)
                return {"keyspaces": [vars(it) | {"ttl_ms": it.ttl and round(it.ttl * 1000)} for it in found]}
            case "create_index":
                for name in arguments.keys() & {"match", "order"}:
                    arguments[name] = [hansa.IndexField(**it) for it in arguments[name]]
                return {"changed": await self.call(target.create_index, **arguments)}
            case "drop_index":
                return {"changed": await self.call(target.drop_index, **arguments)}
            case "list_indexes":
                return {"indexes": await self.call(target.list_indexes, **arguments)}
            case "verify_index":
                nodes = await self.call(target.verify_index, **arguments)
                return {"nodes": [vars(it) | {"error": it.error or ""} for it in nodes]}
            case _ if operation in LISTINGS:
                counts, items = arguments.pop("count", False), getattr(target, operation)(**arguments)
                if counts:
                    return {"count": await self.call(items.count)}
                return {LISTINGS[operation]: await self.collect(items)}
            case "lock":
                lock = target.lock(**arguments)
                return {"acquired": await self.call(lock.acquire), "lock": lock}
            case "held":
                return {"held": target["lock"].held, "fence": target["lock"].fence}
            case "lost":
                assert await self.call(target["lock"].wait_lost, PATIENCE)
            case "release":
                await self.call(target["lock"].release)
            case "get_unless":
                return await self.call(target.get, unless_etag=arguments.pop("etag"), **arguments)
            case "turn":
                return await self.call(target.turn, on=arguments.pop("enabled"), **arguments)
            case "atomic":
                return await self.call(target.atomic, changes=take_atomic(arguments), **arguments)
            case "transact":
                return await self.transact(target, **arguments)
            case "transaction":
                return await self.transaction(target, **arguments)
            case "resume":
                return target.resume(arguments.pop("text"), **arguments)
            case "export":
                return {"text": await self.call(target.export, **arguments)}
            case "token":
                return {"token": await self.call(target.token, **arguments), "text": await self.call(target.token_text)}
            case "changes" | "watch":
                stream = getattr(target, operation)(**arguments)
                self.streams.append(stream)
                page = await self.next(stream)
                self.held[stream] = {"changes": page.changes, "cursor": page.cursor}
                return stream
            case "take":
                return await self.take(target, **arguments)
            case "consumers":
                return {"names": [it.name for it in await self.call(target.consumers, **arguments)]}
            case "pull":
                return {"deliveries": await self.pull(target, **arguments)}
            case "extend":
                return {"lost": len(await self.call(target.extend, self.held[target], **arguments))}
            case "run":
                return await self.run_handlers(target, **arguments)
            case "ack":
                return {"lost": len(await self.ack(target, **arguments))}
            case _:
                return await self.call(getattr(target, operation), **arguments)

    async def transact(self, target, items):
        done = await self.call(target.transact().items(build_item(**python_arguments(it)) for it in items).commit)
        return vars(done) | {
            "rows": [done.row(index) for index, it in enumerate(items) if "read" in it],
            "written": [done.written(index) for index, it in enumerate(items) if it.keys() & {"put", "delete", "add"}],
        }

    async def transaction(self, target, calls):
        result = {"runs": 0, "thrown": False}

        async def function(tx):
            result.update(runs=result["runs"] + 1, values=[])
            for arguments in map(python_arguments, calls):
                match arguments.pop("call"):
                    case "throw":
                        raise ApplicationError
                    case "interfere":
                        if result["runs"] == 1:
                            await self.call(target.put, level="strong", **arguments)
                    case "get":
                        result["values"].append(await self.call(tx.get, **arguments))
                    case "expiry":
                        result["values"].append((await self.call(tx.expiry, **arguments)).kind)
                    case name:
                        getattr(tx, name)(**arguments)
            return result

        try:
            return await self.call(
                target.transaction, (lambda tx: asyncio.run(function(tx))) if self.blocking else function
            )
        except ApplicationError:
            return result | {"thrown": True}

    async def take(self, stream, count):
        taken = self.held[stream]
        while len(taken["changes"]) < count:
            page = await self.next(stream)
            taken = {"changes": taken["changes"] + page.changes, "cursor": page.cursor}
        self.held[stream] = taken | {"changes": ()}
        return taken

    async def pull(self, worker, count=1, wait=None):
        deliveries = [] if wait is None else await self.call(worker.pull, wait=wait)
        while wait is None and len(deliveries) < count:
            deliveries += await self.next(worker)
        if deliveries:
            self.held[worker] = deliveries
        return deliveries

    async def run_handlers(self, worker, jobs, until_started=None, until_finished=None, concurrency=1):
        calls, running, finished, problems = [], [], [], []
        result = {"calls": calls, "most_running": 0, "most_running_of_a_key": 0}
        stop, loop = threading.Event(), asyncio.get_running_loop()

        async def work(delivery, if_value=None, if_call=None, extend=None, work=0, retry_after=None):
            if extend:
                assert await self.call(worker.extend, delivery, extend) == []
            await asyncio.sleep(work)
            return retry_after

        async def handler(delivery):
            key, value, now = delivery.change.key, delivery.change.value, loop.time()
            since = int((now - calls[-1]["at"]) * 1000) if calls else 0
            calls.append(vars(delivery) | {"key": key, "value": value, "at": now, "since_previous_ms": since})
            running.append(key)
            result["most_running"] = max(result["most_running"], len(running))
            result["most_running_of_a_key"] = max(result["most_running_of_a_key"], running.count(key))
            if len(calls) == until_started:
                stop.set()
            facts = {"if_value": value.decode(), "if_call": len(calls)}
            job = next((it for it in jobs if all(it.get(name, fact) == fact for name, fact in facts.items())), {})
            try:
                delay = await work(delivery, **python_arguments(job))
            except Exception as error:
                problems.append(error)
                stop.set()
                raise
            running.remove(key)
            finished.append(key)
            if len(finished) == until_finished:
                stop.set()
            if delay is not None:
                raise hansa.RetryAfter(delay)

        def blocking_handler(delivery):
            asyncio.run_coroutine_threadsafe(handler(delivery), loop).result()

        try:
            await self.call(
                worker.run, blocking_handler if self.blocking else handler, concurrency=concurrency, stop=stop
            )
        finally:
            stop.set()
        assert not problems
        keys = sorted({it["key"] for it in calls})
        return result | {
            "keys": [{"key": key, "values": [it["value"] for it in calls if it["key"] == key]} for key in keys]
        }

    async def ack(self, worker, outcome, delay=0):
        await asyncio.sleep(delay)
        deliveries = self.held[worker]
        if outcome == "failed":
            deliveries = [hansa.Failed(it, after=0.001) for it in deliveries]
        return await self.call(worker.ack, **{outcome: deliveries})

    def decode(self, value):
        match value:
            case {"$hex": digits}:
                return bytes.fromhex(digits)
            case {"$int": digits}:
                return int(digits)
            case {"$ref": path}:
                name, field = path.split(".")
                return member(self.named[name], field)
            case dict():
                return {name: self.decode(it) for name, it in value.items()}
            case list():
                return [self.decode(it) for it in value]
        return value


def python_arguments(arguments):
    converted = {}
    for name, value in arguments.items():
        if name.endswith("_ms"):
            name, value = name.removesuffix("_ms"), value and value / 1000
        elif name == "field":
            value = hansa.Field(**value)
        elif name == "start_after":
            value = hansa.StartAfter(**value)
        elif name == "wishes":
            value = [hansa.Wish(**python_arguments(it)) for it in value]
        elif name == "keys":
            value = [(it["key"], it["sort"]) if "sort" in it else it["key"] for it in value]
        converted[name] = value
    return converted


def build_item(keyspace, key, sort=b"", field=None, **parts):
    item = hansa.Item(keyspace, key, sort=sort, field=field)
    for name, value in parts.items():
        getattr(item, name)(*([] if value is True else [value]))
    return item


def take_atomic(arguments):
    atomic = hansa.Atomic()
    for prefix, items in (("", arguments.pop("changes")), ("if_", arguments.pop("conditions", []))):
        for item in items:
            (kind,) = item.keys() - {"sort"}
            getattr(atomic, prefix + kind)(item["sort"], *([] if item[kind] is True else [item[kind]]))
    return atomic.if_etag(arguments.pop("if_etag")) if "if_etag" in arguments else atomic


def member(result, name):
    if isinstance(result, dict):
        return result[name]
    return result.expires_at is not None if name == "expires" else getattr(result, name)


def matches(pattern, actual):
    match pattern:
        case {"$unordered": patterns}:
            return len(patterns) == len(actual) and matches({"$contains": patterns}, actual)
        case {"$contains": patterns}:
            return all(any(matches(it, item) for item in actual) for it in patterns)
        case {"$greater": bound}:
            return actual is not None and actual > bound
        case dict():
            return actual is not None and all(matches(it, member(actual, name)) for name, it in pattern.items())
        case list():
            return len(pattern) == len(actual) and all(map(matches, pattern, actual))
        case str() if isinstance(actual, bytes):
            return pattern.encode() == actual
    return type(pattern) is type(actual) and pattern == actual


@pytest.fixture(scope="module", params=[hansa.Client, hansa.AsyncClient], ids=["blocking", "asyncio"])
def run_case(request, cluster):
    settings = {"timeout": 30, "connect_timeout": PATIENCE}
    clients = {region: request.param(cluster.url(region), region=region, **settings) for region in cluster.regions}
    blocking = request.param is hansa.Client
    with asyncio.Runner() as loop:
        loop.get_loop().set_default_executor(ThreadPoolExecutor(20))
        yield lambda steps: loop.run(Runner(clients, blocking).run(steps))
        for client in clients.values():
            loop.run(Runner(clients, blocking).call(client.close))


@pytest.mark.parametrize("name", CASES)
def test_conformance(run_case, name):
    run_case(json.loads(json.dumps(CASES[name]).replace("{run}", secrets.token_hex(6))))


def test_runner_rejects_wrong_results(run_case):
    get = {"op": "get", "keyspace": "registers", "key": "absent"}
    for wrong in ({"expect": {"found": True}}, {"expect": {"value": ""}}, {"expect": {"receipt": {"level": "strong"}}}):
        with pytest.raises(AssertionError):
            run_case([get | wrong])
    with pytest.raises(pytest.fail.Exception):
        run_case([get | {"error": {"reason": "INVALID"}}])
    with pytest.raises(TypeError):
        run_case([get | {"unknown": 1}])
