"""The policy file: limits, classes of tenants, and its mistakes."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.project.project import ROOT
from tinymlaas.contract.errors import UsageError
from tinymlaas.farm import policy
from tinymlaas.farm.policy import STANDARD, read_policy
from tinymlaas.scheduler.jobs.admission import Policy


def written(folder: Path, text: str) -> Path:
    path = folder / "policy.toml"
    path.write_text(text)
    return path


def test_no_policy_file_gives_the_defaults() -> None:
    found, classes = read_policy(None)
    assert found == Policy()
    assert classes.class_of("anybody") == STANDARD


def test_empty_policy_file_gives_the_defaults(tmp_path: Path) -> None:
    assert read_policy(written(tmp_path, ""))[0] == Policy()


def test_policy_file_may_have_a_byte_order_mark(tmp_path: Path) -> None:
    path = tmp_path / "policy.toml"
    path.write_text("waiting = 7\r\n", encoding="utf-8-sig")
    assert read_policy(path)[0].waiting == 7


def test_docstring_example_is_a_valid_policy(tmp_path: Path) -> None:
    lines = (policy.__doc__ or "").splitlines()
    example = "\n".join(line for line in lines if line.startswith("    "))
    found, classes = read_policy(written(tmp_path, example.replace("    ", "", 1)))
    assert found.waiting == 20_000
    assert found.total == 50_000
    assert found.build_seconds == 1500
    assert found.retries == 5
    assert found.tenants == {"acme", "lab"}
    assert (found.weight("acme"), found.weight("lab")) == (3, 1)
    assert (classes.class_of("acme"), classes.class_of("lab")) == ("gold", STANDARD)


def test_tenant_class_has_its_own_monthly_limits(tmp_path: Path) -> None:
    (tmp_path / "p.toml").write_text(
        '[monthly]\nbytes = "1k"\n[classes.gold]\ntenants = ["a"]\nmonthly.build_seconds = "2h"'
    )
    policy, _ = read_policy(tmp_path / "p.toml")
    assert [*dict(policy.limits("a")).values()] == [None, 7200, None]
    assert [*dict(policy.limits("b")).values()] == [None, None, 1024]


def test_documented_policy_example_shows_the_defaults(tmp_path: Path) -> None:
    (example,) = re.findall(
        r"```toml\n(.*?)```", (ROOT / "docs/farm/tenants.md").read_text(), re.DOTALL
    )
    found, _ = read_policy(written(tmp_path, example))
    assert replace(found, tenants=None, weights={}) == Policy()
    assert found.weight("acme") == 3


@pytest.mark.parametrize(
    ("text", "word"),
    [
        ("waiting = 0", "waiting"),
        ("total = 60000", "total"),
        ("wating = 10", "wating"),
        ("waiting = 'many'", "waiting"),
        ("[classes.Gold]\nweight = 2", "Gold"),
        ("[classes.gold]\nweight = 0", "classes.gold.weight"),
        ("[classes.gold]\ntenants = ['Not A Tenant']", "classes.gold.tenants"),
        ("[classes.a]\ntenants = ['x']\n[classes.b]\ntenants = ['x']", "tenant x"),
        ("waiting = ", "TOML"),
    ],
)
def test_policy_errors_are_named(tmp_path: Path, text: str, word: str) -> None:
    path = written(tmp_path, text)
    with pytest.raises(UsageError) as caught:
        read_policy(path)
    assert word in str(caught.value)
    assert str(path) in str(caught.value)


def test_all_policy_errors_are_reported_together(tmp_path: Path) -> None:
    with pytest.raises(UsageError) as caught:
        read_policy(written(tmp_path, "waiting = 0\ntotal = 0\n"))
    assert len(caught.value.reasons) == 2


def test_missing_policy_file_is_reported(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="cannot read"):
        read_policy(tmp_path / "none.toml")
