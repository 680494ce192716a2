"""Every ONNX backend node test with static float32 inputs: passes, or is rejected with a reason.

docs/reference/onnx-node-tests.md gives the result of each, and a test that runs must agree with it.
"""

import re
from pathlib import Path

import pytest

from scripts.node_tests_table import TABLE, outcome
from tests.integration.compiler.onnx_nodes.driver import PASSED, REJECTED, Driver
from tests.integration.workers.compilers.tvm.node_cases import NodeCase, collect
from tests.support.pairwise import choose_count

CHUNKS = 240
ON_CORE = choose_count(4, long=10)  # of the cases
ROW = re.compile(r"^\| (test_[^|]+) \| (.+) \|$")


@pytest.fixture(scope="session")
def cases() -> list[NodeCase]:
    return collect()


@pytest.fixture(scope="session")
def documented(cases: list[NodeCase]) -> dict[str, str]:
    """The page says that every case without a row passes."""
    rows = (ROW.match(line) for line in TABLE.read_text().splitlines())
    outcomes = {name: row[2] for row in rows if row for name in row[1].split(", ")}
    return {case.name: PASSED for case in cases} | outcomes


@pytest.fixture(scope="session")
def host(tmp_path_factory: pytest.TempPathFactory, cache: Path) -> Driver:
    return Driver("host", tmp_path_factory.mktemp("nodes"), cache)


@pytest.mark.exhaustive(every=30)
@pytest.mark.wide("0")
@pytest.mark.parametrize("chunk", range(CHUNKS))
def test_onnx_node_cases_pass_or_are_rejected_on_the_host(
    host: Driver, cases: list[NodeCase], documented: dict[str, str], chunk: int
) -> None:
    """A chunk is spread over all cases, since neighbours test the same operator."""
    for case in cases[chunk::CHUNKS]:
        result = host.run(case)
        assert result.status in (PASSED, REJECTED), f"{case.name}: {result.reason}"
        assert result.status == PASSED or result.reason
        assert documented.get(case.name) == outcome(result), case.name


def test_docs_list_every_onnx_node_case_and_most_pass(
    cases: list[NodeCase], documented: dict[str, str]
) -> None:
    assert documented.keys() == {case.name for case in cases}
    without_tvm = sum(row == PASSED for row in documented.values())
    assert f"Of {len(cases)} tests, {without_tvm} pass without TVM" in TABLE.read_text()
    # No compiler could pass a case whose opset is too new for the reference.
    too_new = sum("export with a lower opset" in row for row in documented.values())
    assert without_tvm >= 0.85 * (len(cases) - too_new)


def _sample(cases: list[NodeCase], documented: dict[str, str]) -> list[NodeCase]:
    """Some of the cases that pass, spread evenly over all of them."""
    passing = [case for case in cases if documented[case.name] == PASSED]
    return passing[:: max(1, len(passing) // ON_CORE)][:ON_CORE]


@pytest.mark.slow
def test_sample_of_onnx_node_cases_passes_on_cortex_m4(
    cases: list[NodeCase], documented: dict[str, str], tmp_path: Path, cache: Path
) -> None:
    driver = Driver("mps2-an386", tmp_path, cache)
    results = [driver.run(case) for case in _sample(cases, documented)]
    assert len(results) == ON_CORE
    assert [(r.name, r.status, r.reason) for r in results if r.status != PASSED] == []
