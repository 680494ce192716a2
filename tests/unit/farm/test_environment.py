"""Settings of the farm's processes: what they mean, and every mistake told at once."""

from __future__ import annotations

import logging
from pathlib import Path

import pytest

from tinymlaas import sandbox
from tinymlaas.contract.errors import UsageError
from tinymlaas.farm import up
from tinymlaas.farm.environment import from_environment, parse_pools
from tinymlaas.sandbox.step_limits import DEFAULTS
from tinymlaas.system.observability.logs import LogSettings

SOUND = {"TINYMLAAS_AMQP_URL": "amqp://broker", "TINYMLAAS_S3_BUCKET": "modules", "HOME": "/home/x"}


def test_unset_variables_have_defaults() -> None:
    found = from_environment(SOUND)
    assert found.farm.amqp_url == "amqp://broker"
    assert (found.pools, found.policy, found.drain_seconds) == (None,) * 3
    assert found.contained == sandbox.Settings()
    assert (found.http_host, found.http_port) == ("127.0.0.1", 0)
    assert found.log == LogSettings(logging.INFO, "console")


def test_every_set_variable_is_applied() -> None:
    found = from_environment(
        SOUND
        | {
            "TINYMLAAS_POOLS": "tvm, prepare,tvm",
            "TINYMLAAS_POLICY": "/etc/policy.toml",
            "TINYMLAAS_DRAIN_SECONDS": "12.5",
            "TINYMLAAS_HTTP_HOST": "0.0.0.0",
            "TINYMLAAS_HTTP_PORT": "9090",
            "TINYMLAAS_LOG_LEVEL": "debug",
            "TINYMLAAS_LOG_FORMAT": "json",
        }
    )
    assert found.pools == ("tvm", "prepare")
    assert found.policy == Path("/etc/policy.toml")
    assert found.drain_seconds == 12.5
    assert (found.http_host, found.http_port) == ("0.0.0.0", 9090)
    assert found.log == LogSettings(logging.DEBUG, "json")


@pytest.mark.parametrize(
    ("text", "size"),
    [
        ("67108864", 64 << 20),
        ("2GiB", 2 << 30),
        ("2Gi", 2 << 30),
        ("1.5G", 1_500_000_000),
        ("512 MiB", 512 << 20),
        ("100000K", 100_000_000),
    ],
)
def test_job_memory_variable_caps_every_sandbox_step(text: str, size: int) -> None:
    found = from_environment(SOUND | {"TINYMLAAS_JOB_MEMORY": text}).contained
    assert {step: limits.memory for step, limits in found.limits.items()} == {
        step: min(limits.memory, size) for step, limits in DEFAULTS.items()
    }


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("TINYMLAAS_JOB_MEMORY", "much"),
        ("TINYMLAAS_JOB_MEMORY", "1MiB"),
        ("TINYMLAAS_JOB_MEMORY", "-2G"),
        ("TINYMLAAS_POOLS", "tvm,Ünicode"),
        ("TINYMLAAS_POOLS", "../x"),
        ("TINYMLAAS_DRAIN_SECONDS", "-1"),
        ("TINYMLAAS_DRAIN_SECONDS", "inf"),
        ("TINYMLAAS_HTTP_PORT", "65536"),
        ("TINYMLAAS_HTTP_PORT", "http"),
        ("TINYMLAAS_LOG_LEVEL", "loud"),
        ("TINYMLAAS_LOG_FORMAT", "xml"),
        ("TINYMLAAS_UNSAFE_NO_SANDBOX", "maybe"),
        ("TINYMLAAS_SANDBOX_LIMITS", "compile.memory"),
        ("TINYMLAAS_SANDBOX_LIMITS", "brew.memory=1GiB"),
        ("TINYMLAAS_SANDBOX_LIMITS", "compile.coffee=1"),
        ("TINYMLAAS_SANDBOX_LIMITS", "compile.memory=1MiB"),
    ],
)
def test_invalid_setting_error_names_its_variable(name: str, text: str) -> None:
    with pytest.raises(UsageError) as caught:
        from_environment(SOUND | {name: text})
    (reason,) = caught.value.reasons
    assert name in reason


def test_all_invalid_settings_are_reported_together() -> None:
    with pytest.raises(UsageError) as caught:
        from_environment(
            {"HOME": "/home/x", "TINYMLAAS_HTTP_PORT": "x", "TINYMLAAS_JOB_MEMORY": "x"}
        )
    told = "\n".join(caught.value.reasons)
    for name in ("AMQP_URL", "S3_BUCKET", "HTTP_PORT", "JOB_MEMORY"):
        assert f"TINYMLAAS_{name}" in told
    assert len(caught.value.reasons) == 3


def test_pool_option_is_parsed_and_validated() -> None:
    assert parse_pools("tvm") == ("tvm",)
    with pytest.raises(UsageError, match="--pool"):
        parse_pools("a b")


def test_farm_up_takes_a_list_of_pools() -> None:
    assert up.parse_workers(["native=3,prepare=1"]) == {"native": 3, "prepare": 1}
    assert up.parse_workers(["native,"]) == {"native": 1, "prepare": 2}


def test_farm_up_makes_relative_paths_absolute(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    given = {
        "TINYMLAAS_API_ACCESS": ("access.toml", f"{tmp_path}/access.toml"),
        "TINYMLAAS_KEYS": ("keys", f"{tmp_path}/keys"),
        "TINYMLAAS_TFLM_ROOT": ("../tflm", f"{tmp_path}/../tflm"),
        "TINYMLAAS_COMPILERS": ("a::/b", f"{tmp_path}/a::/b"),
        "TINYMLAAS_POLICY": ("", ""),
        "TINYMLAAS_S3_BUCKET": ("modules", "modules"),
    }
    for name, (value, _) in given.items():
        monkeypatch.setenv(name, value)
    found = up._child_environment(up.FarmSpec(Path("farm"), False, {}), None, up.TenantRecord())
    assert [found[name] for name in given] == [meant for _, meant in given.values()]


def test_board_pools_are_parsed_separately_from_other_pools() -> None:
    found = from_environment(SOUND | {"TINYMLAAS_BOARD_POOLS": "lab = Nucleo-L4R5ZI, desk=ours,"})
    assert (found.boards, found.pools) == ({"lab": "nucleo-l4r5zi", "desk": "ours"}, None)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("lab", "write POOL=BOARD"),
        ("lab=boards/ours.toml", "write POOL=BOARD"),
        ("lab=a,lab=b", "already a pool called lab"),
        ("tvm=a", "already a pool called tvm"),
        ("vendor=a", "already a pool called vendor"),
    ],
)
def test_a_malformed_pool_of_boards_is_refused(text: str, reason: str) -> None:
    with pytest.raises(UsageError, match=reason):
        from_environment(SOUND | {"TINYMLAAS_BOARD_POOLS": text, "TINYMLAAS_POOLS": "vendor"})
