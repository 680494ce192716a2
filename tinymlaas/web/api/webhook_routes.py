"""The routes by which a tenant manages its webhooks."""

from __future__ import annotations

from http import HTTPStatus

from fastapi import Response

from tinymlaas.contract.webhooks import NewWebhook, Webhook, WebhookList, WebhookOrder, WebhookType
from tinymlaas.web.api.errors import HttpError
from tinymlaas.web.api.routing import Call, Context, as_json, routes
from tinymlaas.webhooks.hosts import HOSTS_VARIABLE
from tinymlaas.webhooks.registry import Registry, TooManyWebhooks

router = routes("webhooks")
_SHOWS = {WebhookType.JOB_ENDED: "jobs:read", WebhookType.ROLLOUT_ENDED: "rollouts:read"}


@router.post("/v1/webhooks", response_model=NewWebhook, status_code=HTTPStatus.CREATED)
def add_webhook(call: Call, order: WebhookOrder) -> Response:
    """Register a URL that is told when a job or rollout ends.

    Only this answer has the secret that signs the requests, as Standard Webhooks describes.
    Your token must be allowed to read the jobs or rollouts that it is told of.
    """
    for each in order.events:
        if not call.grant.allows(_SHOWS[each]):
            reason = f"your token lacks the scope {_SHOWS[each]}: leave {each} out of `events`"
            raise HttpError(HTTPStatus.FORBIDDEN, reason)
    try:
        return as_json(_registry(call).add(call.grant.tenant, order), HTTPStatus.CREATED)
    except TooManyWebhooks as error:
        raise HttpError(HTTPStatus.CONFLICT, *error.reasons) from None


@router.get("/v1/webhooks", response_model=WebhookList)
def list_webhooks(call: Call) -> Response:
    """List the tenant's webhooks, each with the problem of its last attempt."""
    found = _registry(call).of(call.grant.tenant)
    shown = (Webhook(**each.model_dump(exclude={"secret"})) for each in found)
    return as_json(WebhookList(webhooks=tuple(shown)))


@router.delete("/v1/webhooks/{id}", response_model=WebhookList)
def remove_webhook(call: Call, id: str) -> Response:
    """Delete a webhook, with all that waits to be sent to it; list the remaining ones."""
    if not _registry(call).remove(call.grant.tenant, id):
        raise HttpError(HTTPStatus.NOT_FOUND, "there is no webhook with this id")
    return list_webhooks(call)


def _registry(call: Context) -> Registry:
    if call.farm.webhooks is None:
        reason = f"webhooks are off: the farm's operator must set {HOSTS_VARIABLE}"
        raise HttpError(HTTPStatus.NOT_FOUND, reason)
    return call.farm.webhooks
