"""Rotating a secret and listing deliveries, through the store, the API and the commands.

Signatures are verified by the library of Standard Webhooks, whose specification describes the
overlap under "Webhook headers".
"""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import Mock

import pytest
from standardwebhooks import Webhook, WebhookVerificationError
from typer.testing import CliRunner

from tests.support.http_api import Http
from tests.support.web.api.served_api import ACME, LAB
from tinymlaas.cli.webhooks import app
from tinymlaas.contract.errors import Rejection, UsageError
from tinymlaas.contract.webhooks import WebhookDelivery, WebhookOrder
from tinymlaas.farm.http_server import serve
from tinymlaas.farm.web.api import tokens
from tinymlaas.farm.web.api.access_file import with_new_token
from tinymlaas.farm.web.api.application import Api
from tinymlaas.farm.web.status.application import Pages
from tinymlaas.farm.webhooks.hosts import HOSTS_VARIABLE, from_environment
from tinymlaas.farm.webhooks.registry import MAX_RETIRING, TooManySecrets, WebhookRegistry
from tinymlaas.farm.webhooks.sending import signed_headers
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.keys import Key
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.retention import sweep

OWN = from_environment({HOSTS_VARIABLE: "localhost"})
ORDER, HOUR = WebhookOrder(url="https://localhost/"), timedelta(hours=1)
NOON = datetime(2026, 1, 31, 12, tzinfo=UTC)


def verifying(registry: WebhookRegistry, secrets: list[str], hours: float = 0) -> list[bool]:
    """Return which of `secrets` verify a request that is sent `hours` from now."""
    (webhook,) = registry.list_for_tenant("acme")
    headers = signed_headers(webhook.secrets_at(datetime.now(UTC) + hours * HOUR), "msg_1", b"{}")

    def verifies(secret: str) -> bool:
        try:
            Webhook(secret).verify(b"{}", headers)
        except WebhookVerificationError:
            return False
        return True

    return [*map(verifies, secrets)]


def attempt(number: int, **more: object) -> WebhookDelivery:
    usual = {"id": "msg_1", "event": "job.ended", "subject": "pump", "outcome": "delivered"}
    time = NOON + timedelta(seconds=number)
    return WebhookDelivery(attempt=number, time=time, seconds=0.1, **usual | more)


def test_earlier_secrets_sign_until_their_overlap_ends() -> None:
    store, name = MemoryStore(), "0123456789abcdef"
    secrets = ["whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"]
    stored = {"url": ORDER.url, "id": name, "created": NOON.isoformat(), "secret": secrets[0]}
    # As versions without rotation have written it.
    store.put_if_absent(Key(f"webhooks/acme/{name}/webhook.json"), json.dumps(stored).encode())
    registry = WebhookRegistry(store, OWN)
    secrets += [registry.rotate("acme", name, hours * HOUR).secret for hours in (1, 5)]
    assert verifying(registry, secrets) == [True, True, True]
    assert verifying(registry, secrets, 2) == [False, True, True]
    assert verifying(registry, secrets, 6) == [False, False, True]
    secrets.append(registry.rotate("acme", name, timedelta(0)).secret)
    assert verifying(registry, secrets) == [False, False, False, True]


def test_concurrent_rotations_lose_no_secret_and_are_limited(tmp_path: Path) -> None:
    store = DirectoryStore(tmp_path)
    registry = WebhookRegistry(store, OWN)
    made = registry.add("acme", ORDER)
    with ThreadPoolExecutor(2) as pool:
        rotated = pool.map(lambda _: registry.rotate("acme", made.id, HOUR), range(MAX_RETIRING))
        secrets = [made.secret, *(each.secret for each in rotated)]
    assert all(verifying(registry, secrets))
    with pytest.raises(TooManySecrets, match="overlap of 0"):
        registry.rotate("acme", made.id, HOUR)
    for _ in range(20):
        secret = registry.rotate("acme", made.id, timedelta(0)).secret
    assert verifying(registry, [secret, secrets[-1]]) == [True, False]
    assert len(list(store.list())) == 10


def test_recent_deliveries_are_kept_until_expiry_or_webhook_removal(
    tmp_path: Path,
) -> None:
    store = DirectoryStore(tmp_path)
    registry = WebhookRegistry(store, OWN)
    name = registry.add("acme", ORDER).id
    secret = registry.rotate("acme", name, HOUR).secret
    for number in range(1, 122):
        registry.deliveries.add("acme", name, attempt(number))
    kept = registry.deliveries.latest("acme", name, 1000)
    assert [each.attempt for each in kept] == list(range(121, 21, -1))
    assert not sweep(store, HOUR, datetime.now(UTC)).removed
    assert len(sweep(store, HOUR, datetime.now(UTC) + 2 * HOUR).removed) == 100
    assert verifying(registry, [secret]) == [True]
    registry.deliveries.add("acme", name, attempt(1))
    assert registry.remove("acme", name)
    assert not list(store.list())


def test_the_commands_manage_a_tenants_own_webhooks(tmp_path: Path) -> None:
    registry, file = WebhookRegistry(MemoryStore(), OWN), tmp_path / "access.toml"
    narrow, text = with_new_token(file, "acme", "hooks", ["webhooks:read"], None)
    file.write_text(text)
    given = {tokens.TOKENS_VARIABLE: f"acme={ACME} lab={LAB}", tokens.ACCESS_VARIABLE: str(file)}
    api = Api(tokens.from_environment(given), Mock())
    api.open(Mock(), Mock(), Mock(), registry)
    url = serve(Pages(Mock(), Mock(), Mock(), api=api), "127.0.0.1", 0)

    def run(line: str, token: str = ACME) -> str:
        env = {"TINYMLAAS_API_URL": url, "TINYMLAAS_API_TOKEN": token}
        return CliRunner().invoke(app, line.split(), env=env, catch_exceptions=False).stdout

    assert run("list") == "you have no webhooks\n"
    _, name, _, first = run(f"add {ORDER.url} --event Job.Ended").split()
    second = json.loads(run(f"rotate {name} --overlap 2h --json"))["secret"]
    assert verifying(registry, [first, second], 1.9) == [True, True]
    assert verifying(registry, [first, second], 2.1) == [False, True]
    assert run("list").split() == [name, ORDER.url, "job.ended"]
    listed = Http(url, ACME)("GET", "/v1/webhooks", 200)
    assert "whsec_" not in listed.text
    assert listed.json()["webhooks"][0]["rotated"]

    failed = {"outcome": "retried", "problem": "it answered HTTP 503", "next_attempt": NOON + HOUR}
    for each in (attempt(1, **failed), attempt(2)):
        registry.deliveries.add("acme", name, each)
    assert run(f"deliveries {name}").splitlines() == [
        "2026-01-31 12:00:02 UTC  job.ended  pump  attempt 2  delivered",
        "2026-01-31 12:00:01 UTC  job.ended  pump  attempt 1  it answered HTTP 503; next attempt "
        "at 2026-01-31 13:00:00 UTC",
    ]
    hidden = Http(url, narrow)("GET", f"/v1/webhooks/{name}/deliveries?limit=1", 200).json()
    assert [(each["attempt"], each["subject"]) for each in hidden["deliveries"]] == [(2, None)]

    for command in ("rotate", "deliveries", "remove"):
        with pytest.raises(Rejection, match="no webhook with this id"):
            run(f"{command} {name}", LAB)
    for overlap, reason in (("8d", "604800"), ("24", "say the unit"), ("soon", "write a time")):
        with pytest.raises(UsageError, match=reason):
            run(f"rotate {name} --overlap {overlap}")
    third = run(f"rotate {name} --overlap 0").split()[1]
    assert verifying(registry, [first, second, third]) == [False, False, True]
    assert run(f"remove {name}") == f"removed {name}\n"
    assert registry.list_for_tenant("acme") == []
