"""Small requests leave a dead connection soon, and large ones get their time."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest

from tests.support.aws import BUCKET, Aws, serving
from tests.support.relay import Relay
from tinymlaas.storage import attempts, keys, rights, s3_timeouts
from tinymlaas.storage.port import StoreUnavailable
from tinymlaas.storage.s3 import open_s3, reopen_s3


@pytest.fixture
def relay(monkeypatch: pytest.MonkeyPatch) -> Iterator[Relay]:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "farm")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    aws = Aws({"farm": rights.aws_policy(rights.operator_rights(), BUCKET)})
    with serving(aws) as server, Relay(server.endpoint) as made:
        yield made


def test_the_second_attempt_takes_a_new_connection(
    relay: Relay, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_s3(BUCKET, endpoint=relay.url)  # which leaves several connections open
    monkeypatch.setattr(attempts, "ANSWER_SECONDS", (0.1, 30.0))
    relay.cut("silence")
    relay.mend()
    assert store.head(keys.blob_of(b"x")) is None


def test_a_read_without_an_answer_is_not_repeated_on_top_of_its_attempts(
    relay: Relay, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(attempts, "ANSWER_SECONDS", (0.1,))
    relay.cut("silence")
    with pytest.raises(StoreUnavailable):
        reopen_s3(BUCKET, endpoint=relay.url).get(keys.blob_of(b"x"))
    assert relay.accepted <= 1


def test_an_upload_on_a_slow_link_outlasts_the_short_timeout(
    relay: Relay, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(attempts, "ANSWER_SECONDS", (0.1,))
    data = os.urandom(1 << 18)
    relay.bytes_per_second = len(data)
    assert reopen_s3(BUCKET, endpoint=relay.url).put_if_absent(keys.blob_of(data), data)
    assert relay.accepted == 1


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
@pytest.mark.parametrize("bucket", ["/", "/bucket", "http://behind.proxy/bucket"])
def test_a_bucket_may_take_longer_than_an_object(method: str, bucket: str) -> None:
    urls = (bucket, f"{bucket.rstrip('/')}/pools/native.json")
    assert [s3_timeouts.is_long_request(method, url) for url in urls] == [True, False]


def test_requests_are_still_repeated_after_a_long_outage(
    relay: Relay, monkeypatch: pytest.MonkeyPatch
) -> None:
    """botocore's quota allows 100 retries at most (`botocore/retries/quota.py`)."""
    monkeypatch.setattr(attempts, "_FIRST_PAUSE_SECONDS", 1e-6)
    store = reopen_s3(BUCKET, endpoint=relay.url)
    relay.cut("resets")
    for _ in range(40):
        with pytest.raises(StoreUnavailable):
            store.head(keys.blob_of(b"x"))
    assert relay.accepted == 40 * 4


def test_a_slow_answer_lengthens_the_first_attempt_of_the_process_and_its_tasks(
    relay: Relay, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(attempts, "ANSWER_SECONDS", (0.01, 30.0))
    store = reopen_s3(BUCKET, endpoint=relay.url)
    relay.bytes_per_second = 1000
    assert store.head(keys.blob_of(b"x")) is None
    monkeypatch.setattr(attempts, "ANSWER_SECONDS", (0.01,))
    relay.bytes_per_second = 10_000
    of_task = reopen_s3(BUCKET, endpoint=relay.url, latency=store.attempts.latency)
    assert [each.head(keys.blob_of(b"x")) for each in (store, of_task)] == [None, None]


def count_attempts(rule: attempts.StoreAttempts, latency: float) -> int | None:
    """Make a request in simulated time; return which attempt is answered."""
    for attempt in range(1, 5):
        if (timeout := rule.answer_seconds(attempt)) > latency:
            rule.on_answer(latency)
            return attempt
        rule.on_no_answer(attempt, timeout)
    return None


@pytest.mark.parametrize(
    ("latency", "expected"),
    [(0.1, [1, 1, 1]), (3.5, [2, 1, 1]), (12, [4, 1, 1]), (25, [None, 4, 1]), (31, [None] * 3)],
)
def test_timeouts_follow_the_latency_up_and_down(latency: float, expected: list[int]) -> None:
    rule = attempts.StoreAttempts(lambda: 0.0)
    assert [count_attempts(rule, latency) for _ in range(3)] == expected
    for _ in range(30):
        count_attempts(rule, 0.1)
    assert [rule.answer_seconds(attempt) for attempt in range(1, 5)] == [3, 6, 10, 15]
