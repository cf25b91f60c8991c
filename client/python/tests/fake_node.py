"""A gRPC server that hands each request to the test, which decides when and how to answer it."""

import queue
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import grpc

from cluster import PATIENCE
from hansa.generated import admin_pb2
from hansa.generated import kv_pb2 as pb


@dataclass
class Received:
    """One request that has arrived at a fake node."""

    node: "FakeNode"
    message: pb.PipeRequest
    outbox: queue.SimpleQueue

    @property
    def body(self):
        return getattr(self.message, self.message.WhichOneof("body"))

    def reply(self, session_token=b"", fence=0, projection=None, wish=None, **fields):
        receipt = pb.Receipt(
            served_by=self.node.hello.node, projection=projection and {"fields": projection}, wish=wish
        )
        header = pb.ReplyHeader(session_token=session_token, fence=fence, receipt=receipt)
        name = self.message.WhichOneof("body")
        body = fields if name == "indexes" else {"header": header, **fields}
        self.outbox.put(pb.PipeReply(id=self.message.id, **{name: body}))

    def reject(self, reason, code=grpc.StatusCode.UNAVAILABLE, applied=pb.APPLIED_NO, message="rejected", **fields):
        error = pb.Error(code=code.value[0], reason=reason, applied=applied, message=message, **fields)
        self.outbox.put(pb.PipeReply(id=self.message.id, error=error))

    def break_stream(self, *trailers):
        self.outbox.put(trailers)


class FakeNode:
    def __init__(self, name, inbox, **hello):
        region = name.rpartition("-")[0]
        defaults = {"cluster_id": "fake", "region": region, "epoch": 1, "server_hlc": 100}
        defaults |= {"version": "0.5.0", "in_flight_max": 1024, "waiting_max": 1024}
        self.hello = pb.Hello(node=name, **(defaults | hello))
        self.topology = admin_pb2.TopologyReply(epoch=1)
        self.inbox = inbox
        self.cancelled = queue.SimpleQueue()
        self.answers_pings = True
        self.pings = queue.SimpleQueue()
        """The pings that the node did not answer."""
        self.keyspace_changes = []
        self.keyspace_errors = []
        """The outcomes of the next changes of keyspaces, each as a gRPC code, a reason and `applied`."""
        self.metadata = {}
        self.outboxes = []
        pipe = grpc.stream_stream_rpc_method_handler(
            self._pipe, pb.PipeRequest.FromString, pb.PipeReply.SerializeToString
        )
        topology = grpc.unary_unary_rpc_method_handler(lambda *_: self.topology.SerializeToString())
        change = grpc.unary_unary_rpc_method_handler(
            self._change_keyspaces, admin_pb2.ChangeKeyspacesRequest.FromString
        )
        handlers = [
            grpc.method_handlers_generic_handler("hansa.v1.Kv", {"Pipe": pipe}),
            grpc.method_handlers_generic_handler("hansa.v1.Admin", {"Topology": topology, "ChangeKeyspaces": change}),
        ]
        # Like a real node, accept any number of HTTP/2 pings.
        options = [("grpc.http2.max_ping_strikes", 0), ("grpc.so_reuseport", 0)]
        self.server = grpc.server(ThreadPoolExecutor(8), handlers, options=options)
        self.address = f"127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        self.url = f"http://{self.address}"
        self.server.start()

    def next_cancellation(self):
        return self.cancelled.get(timeout=PATIENCE)

    def next_ping(self):
        return self.pings.get(timeout=PATIENCE)

    def _change_keyspaces(self, request, context):
        def encode(number, data):
            return bytes([number << 3 | 2, len(data)]) + data

        self.keyspace_changes.append(request)
        if self.keyspace_errors:
            code, reason, applied = self.keyspace_errors.pop(0)
            if reason:
                info = encode(1, reason.encode()) + encode(3, encode(1, b"applied") + encode(2, applied.encode()))
                detail = encode(1, b"type.googleapis.com/google.rpc.ErrorInfo") + encode(2, info)
                context.set_trailing_metadata([("grpc-status-details-bin", encode(3, detail))])
            context.abort(code, "rejected")
        return b""

    def _pipe(self, requests, context):
        self.metadata = dict(context.invocation_metadata())
        outbox = queue.SimpleQueue()
        self.outboxes.append(outbox)

        def read():
            try:
                for request in requests:
                    if request.cancel:
                        self.cancelled.put(request.id)
                    elif not request.ping:
                        self.inbox.put(Received(self, request, outbox))
                    elif self.answers_pings:
                        outbox.put(pb.PipeReply(id=request.id, hello=self.hello))
                    else:
                        self.pings.put(Received(self, request, outbox))
            except grpc.RpcError:
                pass
            outbox.put(())

        threading.Thread(target=read, daemon=True).start()
        yield pb.PipeReply(hello=self.hello)
        while isinstance(item := outbox.get(), pb.PipeReply):
            yield item
        context.set_trailing_metadata(item)
        context.abort(grpc.StatusCode.UNAVAILABLE, "the test broke the stream")


class FakeCluster:
    """Fake nodes with one shared inbox, so that a test sees which node the client chose."""

    def __init__(self):
        self.inbox = queue.SimpleQueue()
        self.nodes = []

    def add(self, name, **hello):
        self.nodes.append(FakeNode(name, self.inbox, **hello))
        return self.nodes[-1]

    def next(self):
        return self.inbox.get(timeout=PATIENCE)
