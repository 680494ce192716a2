"""Implements LwM2M bootstrap: replaces a device's server accounts with one for this server.

The new account uses the pre-shared key and identity of the device's bootstrap request. Sources:
LwM2M 1.2 core, "Client Initiated Bootstrap" and "Bootstrap Operations"; objects 0 and 1.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools

import aiocoap
from aiocoap import Code, Message

from tinymlaas.devices import resources, senml
from tinymlaas.devices.lwm2m import TLV, CoapError, NoAnswer
from tinymlaas.devices.resources import Settings
from tinymlaas.devices.transport import Peer

_LINKS = 40  # the CoAP content format application/link-format
_SHORT_ID = 1
_LIFETIME = 900  # of a registration, in seconds
_PRE_SHARED_KEY = 0
_NO_SECURITY = 3
_SECONDS = 247.0  # CoAP's EXCHANGE_LIFETIME, after which the device gives up


async def provision(context: aiocoap.Context, peer: Peer, preferred: str) -> None:
    """Write this server's LwM2M account to a device that has asked to be bootstrapped.

    The `preferred` content format is used if it is SenML, and otherwise TLV. Raises NoAnswer or
    CoapError.
    """
    kind = int(preferred) if preferred in (str(senml.JSON), str(senml.CBOR)) else TLV

    async def ask(code: Code, path: str, **options: object) -> Message:
        message = Message(code=code, uri_path=path.split("/"), **options)
        message.remote = peer
        answer: Message = await context.request(message).response
        if not answer.code.is_successful():
            raise CoapError(path, answer.code)
        return answer

    async def write(path: str, settings: Settings) -> None:
        data = resources.tlv(settings) if kind == TLV else senml.encode_senml(path, settings, kind)
        await ask(Code.PUT, path, payload=data, content_format=kind)

    try:
        async with asyncio.timeout(_SECONDS):
            await ask(Code.DELETE, "0")  # the bootstrap account is never deleted
            await ask(Code.DELETE, "1")
            used_instances = {0}  # most devices keep the bootstrap account in instance 0
            with contextlib.suppress(CoapError):
                links = (await ask(Code.GET, "0", accept=_LINKS)).payload.decode(errors="replace")
                used_instances = resources.parse_instance_ids(links, 0) or used_instances
            free = next(
                instance for instance in itertools.count() if instance not in used_instances
            )
            await write(f"0/{free}", _security_object_settings(peer))
            # Object 1 (Server): short id, lifetime, storing of notifications, binding (UDP).
            await write("1/0", {0: _SHORT_ID, 1: _LIFETIME, 6: False, 7: "U"})
            # This is Bootstrap-Finish.
            await ask(Code.POST, "bs")
    except (aiocoap.error.Error, TimeoutError):
        raise NoAnswer("it has stopped answering") from None


def _security_object_settings(peer: Peer) -> Settings:
    """Return the resources of object 0 (Security) for an account with this server.

    In order, they are the URI, whether it is a bootstrap server, the security mode, the identity,
    the server's public key, the secret key, and the short server id.
    """
    return {
        0: peer.server_uri,
        1: False,
        2: _NO_SECURITY if peer.identity is None else _PRE_SHARED_KEY,
        3: (peer.identity or "").encode(),
        4: b"",
        5: peer.key,
        10: _SHORT_ID,
    }
