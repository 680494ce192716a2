"""Answers what devices ask of the server (LwM2M 1.1 transport bindings, section 6.4)."""

from __future__ import annotations

import asyncio

from aiocoap import Code, Message, error, resource

from tinymlaas.devices import bootstrap, downloads, facts, senml
from tinymlaas.devices.lwm2m import MAX_PAYLOAD_BYTES, CoapError, NoAnswer, Server
from tinymlaas.devices.refusals import RejectionLog
from tinymlaas.devices.resources import MalformedPayload
from tinymlaas.devices.transport import Peer
from tinymlaas.system.observability.logs import get_logger

_REQUESTS = {"rd": "registration", "bs": "bootstrap", "dp": "Send", downloads.FOLDER: "download"}
_MAX_BOOTSTRAPS = 2000
_log = get_logger(__name__)


class RegistrationEndpoints(resource.Resource):  # type: ignore[misc]
    """The LwM2M server's endpoints: ``/rd`` (register), ``/bs`` (bootstrap) and ``/dp`` (Send)."""

    def __init__(self, server: Server, refusals: RejectionLog) -> None:
        """Serve requests for the LwM2M `server`, and log each rejected one through `refusals`."""
        super().__init__()
        self._server = server
        self._registry = server.registry
        self._refusals = refusals
        self._bootstraps: dict[str, asyncio.Task[None]] = {}

    async def needs_blockwise_assembly(self, request: Message) -> bool:
        """Return whether aiocoap should handle a request's block-wise transfer.

        GET requests are excluded, because aiocoap would keep a whole package for each download.
        """
        if request.opt.block1 is not None and request.opt.block1.start > MAX_PAYLOAD_BYTES:
            self._log_refusal(request, f"it is longer than {MAX_PAYLOAD_BYTES:,} bytes")
            raise error.RequestEntityTooLarge
        return bool(request.code != Code.GET)

    async def render(self, request: Message) -> Message:
        """Answer a device's CoAP request, and log the reason if it is rejected."""
        if request.opt.uri_path == ("bspack",):  # the device then asks at /bs
            return Message(code=Code.NOT_IMPLEMENTED)
        try:
            return await self._route_request(request)
        except error.ConstructionRenderableError as refusal:
            self._log_refusal(request, refusal.message or str(refusal.code))
            raise

    def _log_refusal(self, request: Message, reason: str) -> None:
        peer = request.remote
        path = request.opt.uri_path
        name = _parse_uri_query(request).get("ep") or self._registry.name_of(peer)
        request_kind = _REQUESTS.get(path[0] if path else "", "other")
        self._refusals.log_rejection(request_kind, name, peer.hostinfo, reason)

    async def _route_request(self, request: Message) -> Message:
        """Carry out a request by its method and path. Raises aiocoap's errors to refuse it."""
        registry = self._registry
        peer = request.remote
        query = _parse_uri_query(request)
        match request.code, request.opt.uri_path:
            case Code.POST, ["rd"]:
                location = registry.register(query, _link_format_payload(request), peer)
                return Message(code=Code.CREATED, location_path=("rd", location))
            case Code.POST, ["rd", location]:
                registry.renew(location, query, _link_format_payload(request), peer)
            case Code.DELETE, ["rd", location]:
                registry.deregister(location, peer)
                return Message(code=Code.DELETED)
            case Code.POST, ["bs"]:
                # "pct" is the device's preferred content format.
                self._start_bootstrap(registry.authorise(query, peer), peer, query.get("pct", ""))
            case Code.POST, ["dp"]:
                self._handle_send_operation(request)
            case Code.GET, [downloads.FOLDER, token]:
                if registry.is_registered(peer):  # in queue mode, it is still awake
                    registry.mark_responsive(registry.find_sender(peer))
                return await self._server.downloads.serve_block(token, request)
            case _, ["rd" | "bs" | "dp"] | ["rd", _]:
                raise error.MethodNotAllowed
            case _:
                raise error.NotFound("this server has /rd, /bs and /dp, and no other path")
        return Message(code=Code.CHANGED)

    def _handle_send_operation(self, request: Message) -> None:
        device = self._registry.find_sender(request.remote)
        kind = request.opt.content_format
        if kind not in (senml.JSON, senml.CBOR, senml.LWM2M_CBOR):
            raise error.UnsupportedContentFormat("send SenML JSON, SenML CBOR or LwM2M CBOR")
        try:
            sent = senml.decode_resource_values(request.payload, int(kind))
        except MalformedPayload as problem:
            raise error.BadRequest(str(problem)) from None
        facts.record_sent(self._registry, device, sent)

    def _start_bootstrap(self, name: str, peer: Peer, preferred: str) -> None:
        """Bootstrap the device `name` in the background, and cancel its earlier attempt."""

        async def run() -> None:
            try:
                await bootstrap.provision(self._server.context, peer, preferred)
                _log.info("bootstrapped a device", device=name, uri=peer.server_uri)
            except (NoAnswer, CoapError) as problem:
                self._refusals.log_rejection("bootstrap", name, peer.hostinfo, str(problem))
            finally:
                if self._bootstraps.get(name) is asyncio.current_task():
                    del self._bootstraps[name]

        if name in self._bootstraps:
            self._bootstraps[name].cancel()
        elif len(self._bootstraps) >= _MAX_BOOTSTRAPS:
            raise error.ServiceUnavailable("too many devices are being bootstrapped")
        self._bootstraps[name] = asyncio.create_task(run())


def _parse_uri_query(request: Message) -> dict[str, str]:
    pairs = (part.partition("=") for part in request.opt.uri_query)
    return {name: value for name, _, value in pairs}


def _link_format_payload(request: Message) -> str:
    return str(request.payload.decode(errors="replace"))
