"""A Celery application with a module-level client. Its broker is in memory, so the worker sends the tasks itself."""

import celery
from common import KEY, connect

app = celery.Celery("jobs", broker="memory://")
app.conf.update(broker_transport_options={"polling_interval": 0.05}, worker_prefetch_multiplier=20)
client = connect()
client.increment("counters", KEY, sort="startups")


@app.task
def hit():
    client.increment("counters", KEY, sort="hits")


@celery.signals.worker_ready.connect
def send_tasks(**_):
    for _ in range(20):
        hit.delay()
