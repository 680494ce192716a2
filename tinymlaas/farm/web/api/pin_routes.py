"""The routes of pins; each is a call of the Python client's `pins`."""

from __future__ import annotations

from fastapi import Response

from tinymlaas.contract.job.pins import Pin, PinList, PinRequest
from tinymlaas.farm.web.api.routing import Call, as_json, make_router

router = make_router("jobs")


@router.post("/v1/pins", response_model=Pin)
def add_pin(call: Call, body: PinRequest) -> Response:
    """Keep a module and its evidence in the store, whatever their age.

    A pin that exists is returned as it is.
    """
    return as_json(call.client.pins.add(body.target, body.note))


@router.get("/v1/pins", response_model=PinList)
def list_pins(call: Call) -> Response:
    """List your pins, the oldest first."""
    return as_json(call.client.pins.list())


@router.delete("/v1/pins/{target}", response_model=PinList)
def remove_pins(call: Call, target: str) -> Response:
    """Remove the pin of a job, or all pins of a digest; the answer lists them."""
    return as_json(call.client.pins.remove(target))
