"""`python -m deploy.secrets --without` and `--renew`; `integration/deploy/node` runs the steps."""

from __future__ import annotations

import json
import re
import shlex
from pathlib import Path

import pytest
import yaml

from deploy import secrets
from tests.support.project.project import ROOT

RUN = ["--out", "farm-secrets"]
CREDENTIALS = ("password", "s3-secret-access-key", "api-token")


@pytest.fixture(autouse=True)
def _two_tenants(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert secrets.main([*RUN, "--pool", "tvm", "--tenant", "acme", "--tenant", "sales"]) == 0


def written() -> dict[str, dict[str, str]]:
    found = yaml.safe_load_all(Path("farm-secrets/secrets.yaml").read_text())
    return {each["metadata"]["name"]: each.get("stringData") for each in found}


@pytest.mark.parametrize("task", ["Remove a tenant", "Replace credentials"])
def test_the_printed_commands_are_those_of_the_manual(task, capsys):
    page = (ROOT / "docs/farm/tenants.md").read_text()
    block = re.search(rf"^### {task} on Kubernetes\n.*?^```\n(.*?)\n```", page, re.M | re.S)[1]
    first, *others = block.splitlines()
    assert secrets.main(shlex.split(first)[3:]) == 0
    assert [line for line in capsys.readouterr().err.splitlines() if line[0] != "#"] == others


def test_renewal_replaces_every_credential_of_that_tenant_and_no_other():
    before = written()
    assert secrets.main([*RUN, "--renew", "sales"]) == 0
    assert written()["tenant-acme"] == before["tenant-acme"]
    assert written()["scheduler"] == before["scheduler"]
    everything = "".join(path.read_text() for path in Path("farm-secrets").rglob("*.*"))
    assert not [name for name in CREDENTIALS if before["tenant-sales"][name] in everything]


def test_a_tenant_is_listed_as_removed_until_it_returns_with_new_credentials():
    before = written()["tenant-sales"]
    for arguments in (["--without", "sales"], []):
        assert secrets.main([*RUN, *arguments]) == 0
        assert written()["api-tokens"]["removed"] == "sales"
    assert secrets.main([*RUN, "--tenant", "sales"]) == 0
    assert written()["api-tokens"]["removed"] == ""
    assert all(written()["tenant-sales"][name] != before[name] for name in CREDENTIALS)


@pytest.mark.parametrize("arguments", [["--renew=sale"], ["--renew=sales", "--without=sales"]])
def test_only_a_tenant_of_the_farm_is_renewed(arguments, capsys):
    before = written()
    assert secrets.main([*RUN, *arguments]) == 2
    assert "the tenants are acme" in capsys.readouterr().err
    assert written() == before


def test_the_key_of_an_external_store_is_never_used_again(capsys):
    roles = ("operator", "scheduler", "worker-tvm", "tenant-acme", "tenant-sales")
    given = {role: [role, "first"] for role in roles}
    Path("s3.json").write_text(json.dumps(given))
    external = ["--s3", "s3.json", "--broker", "amqps://mq:5671", "--management", "https://mq"]
    assert secrets.main([*RUN, *external]) == 0
    assert secrets.main([*RUN, "--renew", "sales"]) == 2
    assert "create a new key for tenant-sales" in capsys.readouterr().err
    Path("s3.json").write_text(json.dumps(given | {"tenant-sales": ["new", "second"]}))
    assert secrets.main([*RUN, "--renew", "sales", "--s3", "s3.json"]) == 0
    steps = capsys.readouterr().err
    assert "rabbitmqctl delete_user tenant-sales" in steps
    assert "At your S3 provider" in steps
    assert "statefulset" not in steps
    assert secrets.main([*RUN, "--without", "sales"]) == 0
    assert secrets.main([*RUN, "--tenant", "sales"]) == 2
