"""Implements LwM2M's operations as CoAP messages (LwM2M 1.1 transport bindings, section 6.4)."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any

import aiocoap
from aiocoap import Code, Message, resource

from tinymlaas.devices import resources
from tinymlaas.devices.registry import Device, Registry
from tinymlaas.devices.resources import Value

TEXT, OPAQUE, TLV = 0, 42, 11542
_ANSWER_SECONDS = 100.0  # CoAP retransmits for up to 93 s; a separate response may never come
_LARGEST_BLOCK = 6  # as CoAP writes sizes: 16 << 6 bytes
_MOST_BYTES = 32 << 10  # of a registration or an answer that comes in blocks
_PAUSE_SECONDS = 5.0


class NoAnswer(Exception):
    """A device does not answer."""


class Refused(Exception):
    """A device has answered with the error `code`."""

    def __init__(self, path: str, code: Code) -> None:
        """Name the request and its answer."""
        super().__init__(f"it answered /{path} with {code}")
        self.code = code


class Server:
    """Takes registrations, and sends requests to devices.

    A request to a device that sleeps or is not registered waits until it contacts the server.
    Requests raise `NoAnswer` or `Refused`.
    """

    def __init__(self, registry: Registry) -> None:
        """Create it in a running event loop; ports are opened on its `context`."""
        self.registry = registry
        self.context = aiocoap.Context(serversite=_Directory(registry), loggername="coap")

    async def read(self, device: Device, path: str, wanted: Iterable[int]) -> dict[int, Value]:
        """Return the resources of an object instance such as ``3/0``.

        TLV is optional for clients in LwM2M 1.1. Without it, the `wanted` resources are read as
        text.
        """
        with contextlib.suppress(Refused, resources.Malformed):
            return dict(resources.values(await self._get(device, path, TLV)))
        found: dict[int, Value] = {}
        for number in wanted:
            with contextlib.suppress(Refused):
                data = await self._get(device, f"{path}/{number}", TEXT)
                found[number] = data.decode(errors="replace")
        return found

    async def observe(self, device: Device, path: str) -> AsyncIterator[str]:
        """Yield a resource's value as text, and again whenever the device notifies a change."""
        message = Message(code=Code.GET, accept=TEXT, observe=0)
        request = await self._send(device, message, path)
        try:
            yield (await self._answer(device, request, path)).payload.decode(errors="replace")
            with contextlib.suppress(aiocoap.error.Error):
                async for notified in request.observation:
                    self.registry.answered(device)
                    if notified.code.is_successful():
                        yield notified.payload.decode(errors="replace")
        finally:
            if not request.observation.cancelled:
                request.observation.cancel()

    async def execute(self, device: Device, path: str, argument: bytes = b"") -> None:
        """Execute a resource."""
        message = Message(
            code=Code.POST, payload=argument, content_format=TEXT if argument else None
        )
        await self._ask(device, message, path)

    async def clear(self, device: Device, path: str, kind: int) -> None:
        """Write an empty value to a resource."""
        await self._ask(device, Message(code=Code.PUT, content_format=kind), path)

    async def write(
        self, device: Device, path: str, data: bytes, kind: int, progress: Callable[[], None]
    ) -> None:
        """Write a resource in blocks (RFC 7959), and call `progress` after each.

        After a gap in the connection it continues with the same block, for as long as the caller
        waits. The device may ask for smaller blocks.
        """
        offset, size = 0, _LARGEST_BLOCK
        while offset < len(data):
            end = offset + (16 << size)
            block = (offset >> size + 4, end < len(data), size)
            part = data[offset:end]
            message = Message(code=Code.PUT, payload=part, content_format=kind, block1=block)
            try:
                answer = await self._ask(device, message, path)
            except NoAnswer:
                await self.back_off(device)
                continue
            offset = end
            if answer.opt.block1 is not None:
                size = min(size, answer.opt.block1.size_exponent)
            progress()

    async def back_off(self, device: Device) -> None:
        """Wait before a request is repeated, unless the device has reported meanwhile."""
        await device.report(_PAUSE_SECONDS if device.silent else 0.1)

    async def _get(self, device: Device, path: str, kind: int) -> bytes:
        data, block = b"", None
        while len(data) < _MOST_BYTES:
            message = Message(code=Code.GET, accept=kind, block2=block)
            answer = await self._ask(device, message, path)
            data, last = data + bytes(answer.payload), answer.opt.block2
            if last is None or not last.more or not answer.payload:
                return data
            block = (last.block_number + 1, False, last.size_exponent)
        raise Refused(path, Code.REQUEST_ENTITY_TOO_LARGE)

    async def _ask(self, device: Device, message: Message, path: str) -> Message:
        return await self._answer(device, await self._send(device, message, path), path)

    async def _send(self, device: Device, message: Message, path: str) -> Any:
        while not device.awake:
            await device.report()
        message.opt.uri_path, message.remote = tuple(path.split("/")), device.peer
        request = self.context.request(message, handle_blockwise=False)

        def ended(response: asyncio.Future[Message]) -> None:
            if not response.cancelled() and response.exception() is None:
                self.registry.answered(device)  # also if nobody waits for it any more

        request.response.add_done_callback(ended)
        return request

    async def _answer(self, device: Device, request: Any, path: str) -> Message:
        seen = device.seen
        try:
            async with asyncio.timeout(_ANSWER_SECONDS):
                answer: Message = await asyncio.shield(request.response)
        except (aiocoap.error.Error, TimeoutError):
            request.response.cancel()
            if device.seen == seen:
                self.registry.unanswered(device)
            raise NoAnswer from None
        if not answer.code.is_successful():
            raise Refused(path, answer.code)
        return answer


class _Directory(resource.Resource):  # type: ignore[misc]
    """``/rd``, where devices register, and ``/rd/<location>``, where they update and deregister."""

    def __init__(self, registry: Registry) -> None:
        super().__init__()
        self._registry = registry

    async def needs_blockwise_assembly(self, request: Message) -> bool:
        if request.opt.block1 is not None and request.opt.block1.start > _MOST_BYTES:
            raise aiocoap.error.RequestEntityTooLarge
        return True

    async def render_post(self, request: Message) -> Message:
        pairs = (part.partition("=") for part in request.opt.uri_query)
        query = {name: value for name, _, value in pairs}
        links = request.payload.decode(errors="replace")
        match request.opt.uri_path:
            case ["rd"]:
                location = self._registry.register(query, links, request.remote)
                return Message(code=Code.CREATED, location_path=("rd", location))
            case ["rd", location]:
                self._registry.update(location, query, links, request.remote)
                return Message(code=Code.CHANGED)
        raise aiocoap.error.NotFound

    async def render_delete(self, request: Message) -> Message:
        match request.opt.uri_path:
            case ["rd", location]:
                self._registry.deregister(location, request.remote)
                return Message(code=Code.DELETED)
        raise aiocoap.error.NotFound
