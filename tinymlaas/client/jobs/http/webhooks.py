"""`HttpWebhooks` manages a tenant's webhooks through a farm's HTTP API."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from datetime import timedelta
from urllib.parse import urlencode

from tinymlaas.client.jobs.http.requests import RequestBody, Requests
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.quantities import parse_age
from tinymlaas.contract.webhooks import (
    WEBHOOK_ID,
    DeliveryList,
    NewWebhook,
    RotatedSecret,
    WebhookList,
)

_PATH = "/v1/webhooks"


class HttpWebhooks:
    """A tenant's webhooks: `HttpClient.webhooks`.

    Methods raise `Rejection` if there is no such webhook, or the farm has webhooks switched off.
    """

    def __init__(self, requests: Requests) -> None:
        """Use `requests` to reach the farm's HTTP API; nothing is sent yet."""
        self._requests = requests

    def add(self, url: str, events: Iterable[str] | str = ()) -> NewWebhook:
        """Register a webhook at `url` for `events` (default: all).

        Its `secret` is returned only here.
        """
        event_names = [events] if isinstance(events, str) else [*events]
        order = {"url": url, "events": event_names} if event_names else {"url": url}
        body = RequestBody("application/json", (json.dumps(order).encode(),))
        answer = self._requests.call("POST", _PATH, body, repeatable=False)
        return self._requests.parse(answer, NewWebhook)

    def list(self) -> WebhookList:
        """Return the webhooks, the oldest first."""
        return self._requests.parse(self._requests.call("GET", _PATH), WebhookList)

    def remove(self, webhook_id: str) -> WebhookList:
        """Delete a webhook; return the remaining ones."""
        answer = self._requests.call("DELETE", _webhook_url_path(webhook_id), repeatable=False)
        return self._requests.parse(answer, WebhookList)

    def rotate(self, webhook_id: str, overlap: timedelta | str = "24h") -> RotatedSecret:
        """Give a webhook a new signing secret; the old ones keep signing too for `overlap`."""
        try:
            seconds = (parse_age(overlap) if isinstance(overlap, str) else overlap).total_seconds()
        except ValueError as error:
            raise UsageError(
                f"overlap: {error}. Give the time for which the old secret still signs, such as 24h"
            ) from None
        path = f"{_webhook_url_path(webhook_id)}/secret?{urlencode({'overlap': round(seconds)})}"
        return self._requests.parse(self._requests.call("POST", path), RotatedSecret)

    def deliveries(self, webhook_id: str, limit: int = 20) -> DeliveryList:
        """Return up to `limit` (at most 100) attempts to call a webhook, the latest first."""
        path = f"{_webhook_url_path(webhook_id)}/deliveries?{urlencode({'limit': limit})}"
        return self._requests.parse(self._requests.call("GET", path), DeliveryList)


def _webhook_url_path(webhook_id: str) -> str:
    plain = webhook_id.strip().lower()
    if not re.fullmatch(WEBHOOK_ID, plain):
        raise UsageError(
            f"{webhook_id[:80]!a} is not a webhook's id: 'tinymlaas webhooks list' shows them"
        )
    return f"{_PATH}/{plain}"
