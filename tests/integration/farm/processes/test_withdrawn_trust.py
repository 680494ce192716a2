"""A private farm keeps tenants off a broker that is too old, and a former tenant's tokens out."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.integration.farm.processes.running_up import SECONDS, Up, farm_up, page
from tests.support.cli.runner import Cli
from tests.support.http_api import Http
from tests.support.ports import reserve_port
from tinymlaas.broker.server_version import is_safe_for_tenants, read_version

pytestmark = pytest.mark.slow

ACME = ("--private", "--pool", "prepare=1", "--tenant", "acme")
BOTH = (*ACME, "--tenant", "lab")


@pytest.fixture
def state(tmp_path: Path) -> Path:
    (tmp_path / "state").mkdir()
    for tenant in ("acme", "lab"):  # other tests' farms want port 5683
        (tmp_path / "state" / f"devices-{tenant}.port").write_text(str(reserve_port()))
    return tmp_path / "state"


def has_old_broker_fault(up: Up) -> bool:
    _, metrics = page(f"{up.env['TINYMLAAS_API_URL']}/metrics")
    return bool(re.search(r'^tinymlaas_fault\{cause="old-broker".*\} 1', metrics, re.MULTILINE))


def test_an_old_broker_gets_no_new_tenant_and_alerts_for_earlier_ones(
    state: Path, cli: Cli
) -> None:
    default = {"TINYMLAAS_UNSAFE_OLD_BROKER": ""}
    with farm_up(state, *ACME, variables=default) as up:
        is_old = not is_safe_for_tenants(read_version(up.env["TINYMLAAS_AMQP_URL"]))
        assert cli("doctor", "--farm-only", "--no-jobs", **up.env).status == 0
    with farm_up(state, *BOTH, variables=default, ready=not is_old) as up:
        if is_old:
            assert up.process.wait(SECONDS) == 2
            assert re.search(r"--tenant lab: RabbitMQ .* TINYMLAAS_UNSAFE_OLD_BROKER=1", up.said())
            assert not (state / "lab.api-token").exists()
    with farm_up(state, *BOTH, variables={}) as up:
        assert cli("doctor", "--farm-only", "--no-jobs", **up.env).status == 0
        assert not has_old_broker_fault(up)
    with farm_up(state, *BOTH, "--renew", "lab", variables=default) as up:
        up.until(lambda: has_old_broker_fault(up) is is_old)
        assert page(f"{up.env['TINYMLAAS_API_URL']}/readyz")[0] == 200
        diagnosis = cli("doctor", "--farm-only", "--no-jobs", **up.env)
        assert (diagnosis.status != 0, "too old for several" in diagnosis.out) == (is_old, is_old)


def test_a_former_tenants_token_does_not_work_for_the_next_of_its_name(
    state: Path, cli: Cli
) -> None:
    variables = {"TINYMLAAS_API_ACCESS": str(cli.home / "access.toml")}

    def make_token(name: str) -> str:
        command = ("farm", "token", name, "--tenant", "lab", "--scope", "jobs:read")
        return cli(*command, **variables).out.strip()

    former_token = make_token("former")
    with farm_up(state, *ACME, "--without", "lab", variables=variables):
        pass
    own_tokens = variables | {"TINYMLAAS_API_TOKENS": "lab=the-former-tenants-token"}
    with farm_up(state, *BOTH, variables=own_tokens, ready=False) as up:
        assert up.process.wait(SECONDS) == 2
        assert "still has a token of the removed tenant" in up.said()
    with farm_up(state, *BOTH, variables=variables) as up:
        url = up.env["TINYMLAAS_API_URL"]
        assert "before its tenant was removed" in Http(url, former_token).reason(
            "GET", "/v1/token", 401
        )
        new_token = Http(url, make_token("new"))
        up.until(lambda: new_token.session.get(f"{url}/v1/token").status_code == 200)
