"""Fake responses for the discovery sources, and functions that collect their results."""

import asyncio
import contextlib
import json
from base64 import b64encode
from types import SimpleNamespace

from relevo.discovery import consul, etcd, http, json_stream, kubernetes
from relevo.model.discovery import Source, SourceKind


class FakeHttpServer:
    """A fake HTTP server that records requests. A response is a status, headers and body documents; ``...`` blocks forever."""

    def __init__(self, monkeypatch, *answers):
        self.remaining, self.requests = list(answers), []
        for module in (consul, etcd, http, kubernetes, json_stream):
            monkeypatch.setattr(module, "request", self.request)

    @contextlib.asynccontextmanager
    async def request(self, url, headers, body=b"", **_):
        self.requests.append((url.partition("192.0.2.1/")[2], headers, json.loads(body or "null")))
        if not self.remaining:
            await asyncio.Event().wait()
        status, found, *documents = self.remaining.pop(0)

        async def chunks():
            for each in documents:
                if each is ...:
                    await asyncio.Event().wait()
                yield json.dumps(each).encode() + b"\n"
            if not self.remaining:
                await asyncio.Event().wait()

        async def read():
            return json.dumps(documents[0]).encode()

        yield SimpleNamespace(status=status, headers=found, body=chunks(), read=read)


def key(name, value="", **more):
    """Return a key and its value as etcd encodes them."""
    return {"key": b64encode(name.encode()).decode(), "value": b64encode(value.encode()).decode(), **more}


@contextlib.asynccontextmanager
async def watching(module, token=lambda: "", at="http://192.0.2.1", **options):
    """Yield the results of the source that ``module`` implements, for five seconds at most."""
    source = Source(kind=SourceKind(module.__name__.rpartition(".")[2]), at=at, **options)
    async with asyncio.timeout(5), contextlib.aclosing(module.watch(source, token)) as answers:
        yield answers


def collect(module, count, token="", **options):
    """Return the first ``count`` results of a source."""

    async def scenario():
        async with watching(module, lambda: token, **options) as answers:
            return [await anext(answers) for _ in range(count)]

    return asyncio.run(scenario())


def record_delays(monkeypatch):
    """Return a list that records the delays of the sources, which no longer sleep."""
    found = []

    async def sleep(seconds, real=asyncio.sleep):
        found.append(seconds)
        await real(0)

    monkeypatch.setattr(asyncio, "sleep", sleep)
    return found
