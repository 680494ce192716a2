"""The routes by which a tenant manages its webhooks."""

from __future__ import annotations

from datetime import timedelta
from http import HTTPStatus
from typing import Annotated

from fastapi import Query, Response
from pydantic import Field

from tinymlaas.contract.base import SECONDS, Model
from tinymlaas.contract.webhooks import (
    MAX_DELIVERIES,
    DeliveryList,
    NewWebhook,
    RotatedSecret,
    Webhook,
    WebhookList,
    WebhookOrder,
    WebhookType,
)
from tinymlaas.farm.web.api.errors import HttpError
from tinymlaas.farm.web.api.routing import Call, RequestContext, as_json, make_router
from tinymlaas.farm.webhooks.hosts import HOSTS_VARIABLE
from tinymlaas.farm.webhooks.registry import TooManySecrets, TooManyWebhooks, WebhookRegistry

router = make_router("webhooks")
_SCOPE_OF_EVENT = {WebhookType.JOB_ENDED: "jobs:read", WebhookType.ROLLOUT_ENDED: "rollouts:read"}
_DAY = 86_400
_UNKNOWN = "there is no webhook with this id"


class _Rotating(Model):
    overlap: Annotated[
        float,
        Field(ge=0, le=7 * _DAY, description="Seconds for which earlier secrets sign as well."),
        SECONDS,
    ] = _DAY


class _Listing(Model):
    limit: Annotated[
        int, Field(ge=1, le=MAX_DELIVERIES, description="How many attempts to list.")
    ] = 20


@router.post("/v1/webhooks", response_model=NewWebhook, status_code=HTTPStatus.CREATED)
def add_webhook(call: Call, order: WebhookOrder) -> Response:
    """Register a URL that is told when a job or rollout ends.

    Only this answer has the secret that signs the requests, as Standard Webhooks describes.
    Your token must be allowed to read the jobs or rollouts that it is told of.
    """
    for event in order.events:
        if not call.grant.allows(_SCOPE_OF_EVENT[event]):
            reason = (
                f"your token lacks the scope {_SCOPE_OF_EVENT[event]}: "
                f"leave {event} out of `events`"
            )
            raise HttpError(HTTPStatus.FORBIDDEN, reason)
    try:
        return as_json(_registry(call).add(call.grant.tenant, order), HTTPStatus.CREATED)
    except TooManyWebhooks as error:
        raise HttpError(HTTPStatus.CONFLICT, *error.reasons) from None


@router.get("/v1/webhooks", response_model=WebhookList)
def list_webhooks(call: Call) -> Response:
    """List the tenant's webhooks, each with the problem of its last attempt."""
    registrations = _registry(call).list_for_tenant(call.grant.tenant)
    webhooks = (
        Webhook(**registration.model_dump(include=set(Webhook.model_fields)))
        for registration in registrations
    )
    return as_json(WebhookList(webhooks=tuple(webhooks)))


@router.delete("/v1/webhooks/{id}", response_model=WebhookList)
def remove_webhook(call: Call, id: str) -> Response:
    """Delete a webhook, with all that waits to be sent to it; list the remaining ones."""
    if not _registry(call).remove(call.grant.tenant, id):
        raise HttpError(HTTPStatus.NOT_FOUND, _UNKNOWN)
    return list_webhooks(call)


@router.post("/v1/webhooks/{id}/secret", response_model=RotatedSecret)
def rotate_webhook_secret(call: Call, id: str, query: Annotated[_Rotating, Query()]) -> Response:
    """Give a webhook a new secret, which only this answer has.

    During the overlap, each request has a signature by the new and by the earlier secret.
    """
    try:
        rotated = _registry(call).rotate(call.grant.tenant, id, timedelta(seconds=query.overlap))
    except TooManySecrets as error:
        raise HttpError(HTTPStatus.CONFLICT, *error.reasons) from None
    if rotated is None:
        raise HttpError(HTTPStatus.NOT_FOUND, _UNKNOWN)
    return as_json(rotated)


@router.get("/v1/webhooks/{id}/deliveries", response_model=DeliveryList)
def list_webhook_deliveries(call: Call, id: str, query: Annotated[_Listing, Query()]) -> Response:
    """List the latest attempts to call a webhook, and how each ended."""
    registry = _registry(call)
    tenant = call.grant.tenant
    if not registry.exists(tenant, id):
        raise HttpError(HTTPStatus.NOT_FOUND, _UNKNOWN)
    deliveries = (
        delivery
        if call.grant.allows(_SCOPE_OF_EVENT[delivery.event])
        else delivery.model_copy(update={"subject": None})
        for delivery in registry.deliveries.latest(tenant, id, query.limit)
    )
    return as_json(DeliveryList(deliveries=tuple(deliveries)))


def _registry(call: RequestContext) -> WebhookRegistry:
    if call.farm.webhooks is None:
        reason = f"webhooks are off: the farm's operator must set {HOSTS_VARIABLE}"
        raise HttpError(HTTPStatus.NOT_FOUND, reason)
    return call.farm.webhooks
