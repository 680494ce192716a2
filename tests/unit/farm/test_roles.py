"""What each role may do, held against the topology and the key layout that it is about."""

from __future__ import annotations

import json
import re
from fnmatch import fnmatchcase
from typing import Any

import pytest

from tests.support.project.project import ROOT
from tinymlaas.broker.rights import make_definitions
from tinymlaas.broker.topology import Names, topology
from tinymlaas.farm.roles import Role, build_roles, roles_report
from tinymlaas.farm.webhooks.queues import with_webhook_queues
from tinymlaas.storage import keys

POOLS = ("cmsis-nn", "native", "tflm", "tvm", "prepare")
FOUND = build_roles(POOLS, ["acme"], Names())
DIGEST = "0123456789abcdef" * 4


def test_published_role_definitions_match_the_code() -> None:
    """`tinymlaas farm roles --tenant acme`, with a `--pool` for each of POOLS, writes it."""
    text = (ROOT / "deploy" / "roles.json").read_text()
    assert json.loads(text) == roles_report(FOUND, "tinymlaas")


def may(pattern: str, name: str) -> bool:
    """RabbitMQ looks for the pattern anywhere in the name."""
    return re.search(pattern, name) is not None


@pytest.mark.parametrize("prefix", ["", "a.b-c."])
def test_scheduler_role_may_declare_and_publish_its_topology(prefix: str) -> None:
    names = Names(prefix)
    power = build_roles(POOLS, [], names)["scheduler"].broker
    whole = with_webhook_queues(topology(POOLS, names), names)
    declared = (*whole.exchanges, *whole.queues)
    for each in (one.name for one in declared):
        assert may(power.configure, each)
        assert may(power.write, each)
        assert may(power.read, each)
    assert may(power.write, "amq.default")
    assert not may(power.configure, "of.another.farm")


def test_name_prefix_is_escaped_in_permission_patterns() -> None:
    power = build_roles(POOLS, ["acme"], Names("a.b."))["tenant-acme"].broker
    assert may(power.write, "a.b.tinymlaas.requests")
    assert not may(power.write, "axbxtinymlaas.requests")


@pytest.mark.parametrize("name", sorted(set(FOUND) - {"scheduler"}))
def test_other_roles_cannot_write_to_or_declare_farm_queues(name: str) -> None:
    power, whole = FOUND[name].broker, topology(POOLS)
    assert not may(power.write, "amq.default")
    for queue in whole.queues:
        assert not may(power.configure, queue.name)
        assert not may(power.write, queue.name)
    for exchange in whole.exchanges:
        assert not may(power.configure, exchange.name)
    published = {e.name for e in whole.exchanges if may(power.write, e.name)}
    assert len(published - {Names().rollout_events, Names().wakes}) == 1
    assert {t.exchange for t in power.topics if t.write != "^$"} == published, "under own keys"


def one_of_each(tenant: str, pool: str) -> dict[str, keys.Key]:
    """A key for each pattern of the layout."""
    module, envelope = keys.module_archive(DIGEST), keys.module_envelope(DIGEST, DIGEST)
    return {
        "blob": keys.blob(DIGEST),
        "summary": keys.model_summary(DIGEST, "v1"),
        "reference": keys.model_reference(pool, DIGEST, DIGEST),
        "outcome": keys.action_outcome(pool, DIGEST),
        "quantisation": keys.quantisation_outcome(DIGEST),
        "accuracy": keys.accuracy(pool, DIGEST),
        "race": keys.race_record_key(DIGEST, DIGEST),
        "module": module,
        "envelope": envelope,
        "upload": keys.tenant_blob(tenant, DIGEST),
        "log": keys.tenant_log(tenant, DIGEST),
        "given": keys.tenant_copy(tenant, module),
        "given envelope": keys.tenant_copy(tenant, envelope),
        "record": keys.job_result(tenant, "job"),
        "history": keys.history_segment(tenant, "all", keys.HistorySegment(1, 0, 1), DIGEST),
        "usage": keys.usage_ledger_key(tenant, 1),
        "pool": keys.pool_description(pool),
        "deletion note": keys.deletion_note(),
        "image": keys.module_image(DIGEST, DIGEST),
        "devices": keys.Key(f"fleets/{tenant}/devices/0000000001.json"),
        "rollout": keys.Key(f"fleets/{tenant}/inbox/rollouts/0000000001.0000000000.json"),
        "status": keys.Key(f"fleets/{tenant}/status/0000000001/0000000001.json"),
        "announced": keys.Key(f"fleets/{tenant}/announced/0000000001.done"),
        "page": keys.Key(f"fleets/{tenant}/pages/devices/0000000001.{DIGEST[:12]}.jsonl"),
        "webhook": keys.Key(f"webhooks/{tenant}/{DIGEST[:16]}/webhook.json"),
        "delivery": keys.Key(
            f"webhooks/{tenant}.deliveries/{DIGEST[:16]}/{'0' * 18}.{DIGEST[:8]}.json"
        ),
        "signed image": keys.Key(f"fleets/{tenant}/images/{DIGEST}.tmi"),
        "key list": keys.Key(f"fleets/{tenant}/keys/0000000001.tmk"),
        "relayed report": keys.Key(
            f"fleets/{tenant}/reports/{DIGEST}.{DIGEST[:16]}.0000000001.0000000001.tmr"
        ),
        "pin": keys.pin(tenant, DIGEST, "job"),
    }


def test_permission_tests_cover_the_whole_key_layout() -> None:
    paths = [key.path for key in one_of_each("acme", "tvm").values()]
    for pattern in keys._LAYOUT:
        assert any(re.fullmatch(pattern, path) for path in paths), pattern


def by_policy(role: Role, action: str, path: str) -> bool:
    """Whether the role's AWS policy allows it; there is no deny in any of them."""

    def allows(statement: dict[str, Any]) -> bool:
        resource = f"arn:aws:s3:::tinymlaas/{path}"
        named = any(fnmatchcase(resource, each) for each in statement["Resource"])
        return action in statement["Action"] and named and "Condition" not in statement

    from tinymlaas.storage.rights import aws_policy

    return any(map(allows, aws_policy(role.bucket, "tinymlaas")["Statement"]))


@pytest.mark.parametrize("name", sorted(FOUND))
def test_aws_and_seaweedfs_policies_grant_the_same_access(name: str) -> None:
    from tinymlaas.storage.rights import seaweedfs_actions

    actions = seaweedfs_actions(FOUND[name].bucket, "tinymlaas")
    for tenant, pool in (("acme", "tvm"), ("rival", "tflm"), ("acme-2", "tvm-2")):
        for key in one_of_each(tenant, pool).values():
            for verb, action in (("Read", "s3:GetObject"), ("Write", "s3:PutObject")):
                asked = f"{verb}:tinymlaas/{key.path}"
                ours = any(fnmatchcase(asked, each) for each in actions)
                assert ours == by_policy(FOUND[name], action, key.path), (name, asked)


def test_roles_get_no_access_to_names_with_the_same_prefix() -> None:
    tenant = FOUND["tenant-acme"]
    assert by_policy(tenant, "s3:GetObject", keys.tenant_blob("acme", DIGEST).path)
    assert not by_policy(tenant, "s3:GetObject", keys.tenant_blob("acme-2", DIGEST).path)
    topics = {topic.exchange: topic for topic in tenant.broker.topics}
    assert may(topics[Names().requests].write, "compile.acme")
    assert not may(topics[Names().requests].write, "compile.acme-2")
    assert may(topics[Names().results].read, "acme.job.done")
    assert not may(topics[Names().results].read, "acme-2.job.done")
    for name, allowed in (("acme", True), ("acme-2", False)):
        assert bool(may(topics[Names().rollout_events].write, f"{name}.net-1.done")) is allowed
        assert bool(may(topics[Names().wakes].write, name)) is allowed
        assert bool(may(topics[Names().wakes].read, name)) is allowed
        assert by_policy(tenant, "s3:GetObject", one_of_each(name, "x")["devices"].path) is allowed
    worker = FOUND["worker-tvm"]
    assert not by_policy(worker, "s3:PutObject", keys.action_outcome("tvm-2", DIGEST).path)
    assert not by_policy(worker, "s3:PutObject", keys.accuracy("tvm-2", DIGEST).path)
    assert not may(worker.broker.read, Names().pool_queue("tvm-2"))


def test_only_schedulers_read_the_secrets_of_webhooks() -> None:
    path = one_of_each("acme", "tvm")["webhook"].path
    assert [n for n, role in FOUND.items() if by_policy(role, "s3:GetObject", path)] == [
        "scheduler"
    ]


def test_secrets_are_salted_hashes() -> None:
    role = FOUND["tenant-acme"].broker
    first, second = (make_definitions({"a": ("secret", role)}) for _ in range(2))
    assert "secret" not in json.dumps(first)
    assert first["users"][0]["password_hash"] != second["users"][0]["password_hash"]


def test_a_boards_worker_reads_modules_and_writes_only_its_own_measurements() -> None:
    role = build_roles(POOLS, [], Names(), ["lab"])["worker-lab"]

    def allowed(action: str, pool: str) -> set[str]:
        layout = one_of_each("acme", pool).items()
        return {name for name, key in layout if by_policy(role, action, key.path)}

    assert allowed("s3:GetObject", "lab") == {"module", "envelope", "image", "accuracy"}
    assert allowed("s3:PutObject", "lab") == {"accuracy"}
    assert allowed("s3:PutObject", "native") == set()


def test_tenants_with_similar_names_have_separate_private_queues() -> None:
    tenants = ("a", "a-2", "aa", "tenant", "reply")
    for name, role in build_roles([], tenants, Names()).items():
        for pattern in (role.broker.configure, role.broker.write, role.broker.read):
            owners = [each for each in tenants if may(pattern, f"tenant.{each}.a.results")]
            assert owners == ([] if name == "scheduler" else [name.removeprefix("tenant-")])


def test_tenant_cannot_read_farm_queues_with_a_tenant_like_prefix() -> None:
    names = Names("tenant.acme.")
    rights = build_roles(POOLS, ["acme"], names)["tenant-acme"].broker
    assert may(rights.read, "tenant.acme.results")
    assert not any(may(rights.read, queue.name) for queue in topology(POOLS, names).queues)
