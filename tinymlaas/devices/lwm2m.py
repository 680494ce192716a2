"""Implements LwM2M's operations as CoAP messages (LwM2M 1.1 transport bindings, section 6.4)."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any

import aiocoap
from aiocoap import Code, Message, TransportTuning

from tinymlaas.devices import resources
from tinymlaas.devices.downloads import Downloads
from tinymlaas.devices.packages import OPAQUE
from tinymlaas.devices.registry import Device, Registry
from tinymlaas.devices.resources import Value
from tinymlaas.devices.transport import Peer

# CoAP content formats.
TEXT = 0
TLV = 11542
_MODULE_OBJECT = 26241  # our own LwM2M object; see agent/object.xml
_ANSWER_SECONDS = 100.0  # CoAP retransmits for up to 93 s; a separate response may never come
MAX_PAYLOAD_BYTES = 32 << 10  # of a request or an answer that comes in blocks
# CoAP's size exponents (SZX). A block has 16 << SZX bytes, so these are 1,024 and 64 bytes.
_MAX_BLOCK_SZX = 6
_SMALL_BLOCK = 2
_PAUSE_SECONDS = 5.0
_BUSY_SECONDS = 2.0
_BUSY_TRIES = 10

Position = tuple[int, int]
"""The progress of a block-wise write: (bytes acknowledged, SZX). A block has 16 << SZX bytes."""


class _FirstBlockTuning(TransportTuning):  # type: ignore[misc]
    """CoAP tuning for a write's first block: smaller blocks are tried after 30 to 45 seconds."""

    MAX_RETRANSMIT = 3


class NoAnswer(Exception):
    """A device does not answer."""


class CoapError(Exception):
    """A device has answered a request with the CoAP error `code`.

    `size` is the block size exponent that the device asked for, if any.
    """

    def __init__(self, path: str, code: Code, size: int | None = None) -> None:
        """Build the error message from the requested LwM2M path and the CoAP response code."""
        super().__init__(f"it answered /{path} with {code}")
        self.code = code
        self.size = size


class Server:
    """Sends requests to devices.

    A request to a device that sleeps or is not registered waits until it contacts the server.
    Requests raise `NoAnswer` or `CoapError`.
    """

    def __init__(self, registry: Registry) -> None:
        """Create the LwM2M server in a running event loop; ports are opened later on `context`."""
        self.registry = registry
        self.downloads = Downloads()
        self.context = aiocoap.Context(loggername="coap")

    async def read(
        self, device: Device, path: str, text_resources: Iterable[int], opaque: Iterable[int] = ()
    ) -> dict[int, Value]:
        """Return the resources of an object instance such as ``3/0``.

        TLV is optional for clients in LwM2M 1.1. Without it, the `text_resources` are read as
        text, and the `opaque` ones as bytes.
        """
        with contextlib.suppress(CoapError, resources.MalformedPayload):
            return dict(resources.decode_tlv(await self._get(device, path, TLV)))
        resource_values: dict[int, Value] = {}
        for number in text_resources:
            with contextlib.suppress(CoapError):
                data = await self._get(device, f"{path}/{number}", TEXT)
                resource_values[number] = data.decode(errors="replace")
        for number in opaque:
            with contextlib.suppress(CoapError):
                resource_values[number] = await self.read_opaque(device, f"{path}/{number}")
        return resource_values

    async def read_opaque(self, device: Device, path: str) -> bytes:
        """Read a resource of the LwM2M type Opaque, and return its raw bytes."""
        return await self._get(device, path, OPAQUE)

    async def observe(self, device: Device, path: str) -> AsyncIterator[str]:
        """Yield a resource's value as text, and again whenever the device notifies a change."""
        message = Message(code=Code.GET, accept=TEXT, observe=0)
        request = await self._send(device, message, path)
        try:
            yield (await self._await_answer(device, request, path)).payload.decode(errors="replace")
            with contextlib.suppress(aiocoap.error.Error):
                async for notified in request.observation:
                    self.registry.mark_responsive(device)
                    if notified.code.is_successful():
                        yield notified.payload.decode(errors="replace")
        finally:
            if not request.observation.cancelled:
                request.observation.cancel()

    async def execute(self, device: Device, path: str, argument: bytes = b"") -> None:
        """Send a device an LwM2M Execute request for the resource at `path`."""
        message = Message(
            code=Code.POST, payload=argument, content_format=TEXT if argument else None
        )
        await self._ask(device, message, path)

    async def put(self, device: Device, path: str, value: bytes, kind: int) -> None:
        """Write a short value to a resource."""
        await self._ask(device, Message(code=Code.PUT, payload=value, content_format=kind), path)

    async def write(
        self,
        device: Device,
        path: str,
        data: bytes,
        kind: int,
        progress: Callable[[Position], None],
        start: Position | None = None,
    ) -> None:
        """Write a resource in blocks (RFC 7959) from `start`, and call `progress` after each.

        After a gap in the connection it continues with the same block, for as long as the caller
        waits. Blocks get smaller if the device asks for that, or answers only short requests.
        """
        # `size` is a size exponent (SZX), not a number of bytes.
        (offset, size) = start or (0, device.block_size)
        # How often in a row a block got no answer, although a short request did.
        silences = 0
        while offset < len(data):
            peer = await self.wait_until_awake(device)
            size = min(size, peer.maximum_block_size_exp)
            end = offset + (16 << size)
            message = Message(
                code=Code.PUT,
                payload=data[offset:end],
                content_format=kind,
                block1=(offset >> size + 4, end < len(data), size),
                size1=None if offset else len(data),  # without it Zephyr keeps only one block
                transport_tuning=_FirstBlockTuning()
                if not offset and size == _MAX_BLOCK_SZX
                else None,
            )
            try:
                answer = await self._ask(device, message, path)
            except NoAnswer:
                if size > _SMALL_BLOCK and device.peer == peer and await self._is_reachable(device):
                    silences += 1
                    if not offset or silences > 1:  # or else one block was lost by chance
                        size = max(size - 2, _SMALL_BLOCK)
                await self.back_off(device)
                continue
            except CoapError as refusal:
                # RFC 7959, 2.9.3: the device may ask for smaller blocks. If it refuses a later
                # block without naming a smaller size, all of the data is too large.
                hinted = refusal.size is not None and refusal.size < size
                too_large = refusal.code == Code.REQUEST_ENTITY_TOO_LARGE
                if not too_large or not size or (offset and not hinted):
                    raise
                offset = 0
                size = (refusal.size or 0) if hinted else size - 1
                continue
            offset = end
            silences = 0
            if answer.opt.block1 is not None:
                size = min(size, answer.opt.block1.size_exponent)
            progress((offset, size))
        device.block_size = size

    async def _is_reachable(self, device: Device) -> bool:
        """Return whether the device answers a short request."""
        try:
            # This resource, the Device object's binding modes, is mandatory and short.
            await self._ask(device, Message(code=Code.GET, accept=TEXT), "3/0/16")
        except NoAnswer:
            return False
        except CoapError:
            pass
        return True

    async def wait_until_awake(self, device: Device) -> Peer:
        """Return the device's address once requests can be sent to it."""
        while device.peer is None or not device.awake:
            await device.wait_for_registration()
        return device.peer

    async def back_off(self, device: Device) -> None:
        """Wait before a request is repeated, unless the device has reported meanwhile."""
        await device.wait_for_registration(_PAUSE_SECONDS if device.silent else 0.1)

    async def _get(self, device: Device, path: str, kind: int) -> bytes:
        """Read `path` in the content format `kind`, block by block, and retry while it is busy."""
        data = b""
        block = None
        busy = 0
        while len(data) < MAX_PAYLOAD_BYTES:
            message = Message(code=Code.GET, accept=kind, block2=block)
            try:
                answer = await self._ask(device, message, path)
            except CoapError as refusal:
                # A device that is busy, as with a transfer, must not pass for one without values.
                if refusal.code != Code.SERVICE_UNAVAILABLE:
                    raise
                if (busy := busy + 1) == _BUSY_TRIES:
                    raise NoAnswer from None
                await asyncio.sleep(_BUSY_SECONDS)
                continue
            data = data + bytes(answer.payload)
            last = answer.opt.block2
            if last is None or not last.more or not answer.payload:
                return data
            block = (last.block_number + 1, False, last.size_exponent)
        raise CoapError(path, Code.REQUEST_ENTITY_TOO_LARGE)

    async def _ask(self, device: Device, message: Message, path: str) -> Message:
        """Send one request, and return its successful answer."""
        try:
            return await self._await_answer(device, await self._send(device, message, path), path)
        except CoapError as refusal:
            # Zephyr's engine cannot answer 5.03, so our module there says "busy" with 4.06.
            changes = message.code != Code.GET and device.has(_MODULE_OBJECT)
            if changes and refusal.code == Code.NOT_ACCEPTABLE:
                raise CoapError(path, Code.SERVICE_UNAVAILABLE) from None
            raise

    async def _send(self, device: Device, message: Message, path: str) -> Any:
        """Send `message` to `path` once the device is awake; return aiocoap's pending request."""
        message.remote = await self.wait_until_awake(device)
        root = device.registration.root if device.registration else ""
        message.opt.uri_path = tuple(filter(None, f"{root}/{path}".split("/")))
        request = self.context.request(message, handle_blockwise=False)

        def ended(response: asyncio.Future[Message]) -> None:
            if not response.cancelled() and response.exception() is None:
                self.registry.mark_responsive(device)  # also if nobody waits for it any more

        request.response.add_done_callback(ended)
        return request

    async def _await_answer(self, device: Device, request: Any, path: str) -> Message:
        """Return the answer to `request`; mark the device offline if it stays wholly silent."""
        last_contact = device.seen
        try:
            async with asyncio.timeout(_ANSWER_SECONDS):
                answer: Message = await asyncio.shield(request.response)
        except (aiocoap.error.Error, TimeoutError):
            request.response.cancel()
            if device.seen == last_contact:
                self.registry.mark_offline(device)
            raise NoAnswer from None
        if not answer.code.is_successful():
            block = answer.opt.block1
            raise CoapError(path, answer.code, None if block is None else block.size_exponent)
        return answer
