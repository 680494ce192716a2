"""A role's permissions match its own names, and no similar name of another role."""

from __future__ import annotations

import re

import pytest

from tinymlaas.broker.rights import permissions, tenant_rights, worker_rights
from tinymlaas.broker.topology import Names

NAMES = Names()
ROLES = {"tenant": tenant_rights("own", NAMES), "worker": worker_rights("own", NAMES)}


def list_matching_owners(pattern: str, template: str) -> list[str]:
    owners = ("own", "owner", "own-2", "town", "*", "#")
    return [owner for owner in owners if re.search(pattern, template.format(owner))]


@pytest.mark.parametrize(
    ("role", "verb", "exchange", "key"),
    [
        ("tenant", "write", NAMES.requests, "compile.{}"),
        ("tenant", "write", NAMES.requests, "cancel.{}"),
        ("tenant", "write", NAMES.requests, "status.{}"),
        ("tenant", "read", NAMES.results, "{}.job.done"),
        ("tenant", "read", NAMES.rollout_events, "{}.#"),
        ("tenant", "write", NAMES.rollout_events, "{}.rollout.done"),
        ("tenant", "read", NAMES.wakes, "{}"),
        ("tenant", "write", NAMES.wakes, "{}"),
        ("worker", "write", NAMES.workers_exchange, "outcome.{}"),
        ("worker", "write", NAMES.workers_exchange, "seen.{}"),
    ],
)
def test_role_uses_only_its_own_routing_keys(role: str, verb: str, exchange: str, key: str) -> None:
    topics = permissions({role: ROLES[role]})["topic_permissions"]
    (pattern,) = (each[verb] for each in topics if each["exchange"] == exchange)
    assert list_matching_owners(pattern, key) == ["own"]


@pytest.mark.parametrize(("role", "queue"), [("tenant", "tenant.{}.events"), ("worker", "pool.{}")])
def test_role_reads_only_its_own_queues(role: str, queue: str) -> None:
    assert list_matching_owners(ROLES[role].read, queue) == ["own"]


@pytest.mark.parametrize("role", ROLES)
def test_role_cannot_act_as_the_scheduler(role: str) -> None:
    rights = ROLES[role]
    for exchange in ("amq.default", NAMES.results, NAMES.kill_exchange, NAMES.dead_exchange):
        assert not re.search(rights.write, exchange)
    for queue in (NAMES.compile_queue, NAMES.outcome_queue, NAMES.scheduler_lock):
        assert not re.search(rights.read, queue)
        assert not re.search(rights.configure, queue)
