"""What `Client()` on a farm and `Client.local()` have in common: all but where the work is done."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import pytest

from tests.integration.client.amqp.farms import SECONDS, submit
from tests.support.stub_compiler import FAST, install, model
from tests.support.waiting import until
from tinymlaas import Client
from tinymlaas.client.inference import modules
from tinymlaas.contract.client_errors import NoModule, NotFinished, Refused, UnknownJob
from tinymlaas.contract.errors import Rejection, UsageError
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.requests.race import Limits, Race
from tinymlaas.contract.results.report import CandidateStatus
from tinymlaas.sandbox.configuration import configure_sandbox
from tinymlaas.system.sandbox_choice import UNSAFE_VARIABLE
from tinymlaas.system.settings import Settings


@pytest.fixture(params=["farm", "local"])
def client(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Client]:
    """A client whose only compiler is the stub."""
    if request.param == "farm":
        request.getfixturevalue("place")
        with Client() as found:
            yield found
        return
    stub = install(tmp_path / "stub")
    keys = tmp_path / "keys"
    monkeypatch.setenv("TINYMLAAS_KEYS", str(keys))
    monkeypatch.setenv(UNSAFE_VARIABLE, "1")  # the stub keeps a journal outside
    settings = Settings(tmp_path / "store", tmp_path / "toolchain", keys, (stub.folder,))
    with Client.local(settings) as found:
        yield found
    monkeypatch.delenv(UNSAFE_VARIABLE)
    configure_sandbox()


def test_a_job_loads_its_module_and_writes_its_report(client: Client, tmp_path: Path) -> None:
    job = submit(client, "loaded", 100)
    module = job.load(tmp_path / "out", timeout=SECONDS)
    assert module.result.candidates == job.status().candidates
    assert "loaded" in module.summary()
    assert module.report.module_digest in module.report().read_text()


def test_a_model_goes_in_and_a_verified_module_comes_out(client: Client, tmp_path: Path) -> None:
    job = submit(client, "whole", 100)
    seen = list(job.watch(SECONDS))
    assert seen[0].status is JobState.QUEUED
    assert [each.final for each in seen] == [False] * (len(seen) - 1) + [True]
    done = seen[-1]
    assert done.status is JobState.DONE, done.reasons
    assert done == job.status() == job.result(SECONDS)
    assert done.chosen is not None
    assert done.candidates[done.chosen].compiler == "stub"
    assert done.location is not None
    assert done.location.startswith(("s3://", "file:///"))
    assert done.location.endswith(done.module or "-")
    fetched = job.fetch(tmp_path / "out")
    assert Path(fetched.module).name == f"whole-{FAST}.zip"
    checked = modules.verify(Path(fetched.module), None)
    assert checked.signer == fetched.signer
    assert checked.archive.manifest.name == "whole"


def test_fetch_does_not_overwrite_another_models_module(client: Client, tmp_path: Path) -> None:
    jobs = []
    for name in ("kws-v1.onnx", "kws.v1.onnx"):
        (tmp_path / name).write_bytes(model())
        flags = {"board": FAST, "compiler": "stub", "options": {"does": "work"}}
        jobs.append(client.submit(tmp_path / name, **flags))
    one, other = jobs
    assert one.result(SECONDS).status is other.result(SECONDS).status is JobState.DONE
    for _ in range(2):
        fetched = one.fetch(tmp_path / "out")
    assert Path(fetched.module).name == f"kws_v1-{FAST}.zip"
    with pytest.raises(UsageError, match=r"is the module of .*kws-v1\.onnx"):
        other.fetch(tmp_path / "out")
    assert Path(other.fetch(tmp_path / "elsewhere").module).is_file()


def test_many_watchers_can_follow_one_job(client: Client) -> None:
    job = submit(client, "watched", 3000)
    with ThreadPoolExecutor(3) as pool:
        ends = list(pool.map(lambda _: list(client.watch(job.id, SECONDS)), range(3)))
    assert len({each[-1].model_dump_json() for each in ends}) == 1
    assert all(sum(status.final for status in each) == 1 for each in ends)
    assert any(status.status is JobState.COMPILING for each in ends for status in each)
    assert list(client.watch(job.id)) == [ends[0][-1]], "of an ended job only its end is told"


def test_many_threads_share_a_client(client: Client) -> None:
    with ThreadPoolExecutor(8) as pool:
        jobs = list(pool.map(lambda n: submit(client, f"thread{n % 4}"), range(24)))
        ends = list(pool.map(lambda job: job.result(SECONDS), jobs))
    assert len({job.id for job in jobs}) == 24
    assert Counter(end.status for end in ends) == {JobState.DONE: 24}
    assert [end.job_id for end in ends] == [job.id for job in jobs]
    digests = {end.candidates[end.chosen or 0].module_digest for end in ends}
    assert len(digests) == 4


def test_malformed_orders_are_refused_before_they_are_sent(client: Client) -> None:
    with pytest.raises(UsageError, match="either board or device"):
        client.submit(model())
    with pytest.raises(UsageError, match="board"):
        client.submit(model(), "../../etc/passwd")
    with pytest.raises(UsageError, match="no file"):
        client.submit(Path("there/is/none.onnx"), FAST)
    with pytest.raises(UsageError, match="priority"):
        client.submit(model(), FAST, priority=10)


def test_cancelled_job_can_be_replayed(client: Client, tmp_path: Path) -> None:
    job = submit(client, "cancelled", 60_000, deadline=timedelta(hours=1))
    until(lambda: job.status().status is JobState.COMPILING)
    with pytest.raises(NoModule, match="is compiling"):
        job.fetch(tmp_path)
    with pytest.raises(Rejection, match="only finished jobs"):
        client.replay(job.id)
    with pytest.raises(NotFinished):
        job.result(0.1)
    report = client.queue()
    assert report.scheduler
    (pool,) = [each for each in report.pools if each.pool == "stub"]
    assert (pool.workers, pool.sent) == (1, 1)
    # Counted once a second, whoever asks.
    until(lambda: client.tenant in {each.tenant for each in client.queue().tenants})
    assert job.cancel().status is JobState.CANCELLED
    assert job.cancel().status is JobState.CANCELLED, "asked again it is what it was"
    with pytest.raises(NoModule, match="was cancelled"):
        job.fetch(tmp_path)
    again = client.replay(job.id)
    assert again.id != job.id
    until(lambda: again.status().status is JobState.COMPILING)
    assert again.cancel().status is JobState.CANCELLED


def test_client_lists_its_own_jobs(client: Client) -> None:
    ended = submit(client, "ended", 0)
    assert ended.result(SECONDS).status is JobState.DONE
    goes_on = submit(client, "goes-on", 600_000)
    until(lambda: [each.job_id for each in client.jobs().jobs] == [goes_on.id])
    found = client.jobs()
    assert [(each.job_id, each.state, each.name) for each in found.ended] == [
        (ended.id, JobState.DONE, "ended")
    ]
    goes_on.cancel()


def test_job_id_stays_bound_to_its_first_order(client: Client, tmp_path: Path) -> None:
    first = submit(client, "once", 300, job_id="my-id")
    again = submit(client, "once", 300, job_id="my-id")
    assert first.result(SECONDS) == again.result(SECONDS)
    late = submit(client, "other", 300, job_id="my-id")
    for ask in (late.result, lambda: list(late.watch()), lambda: late.fetch(tmp_path)):
        with pytest.raises(Refused, match="different request"):
            ask()
    assert not list(tmp_path.glob("*.zip"))


def test_unknown_job_id_is_reported(client: Client) -> None:
    for ask in (client.status, client.cancel, client.replay, client.result):
        with pytest.raises(UnknownJob, match="has no job nowhere"):
            ask("nowhere")


def test_time_budget_ends_the_candidate_race(client: Client) -> None:
    done = submit(client, "late", 60_000, budget=1.0).result(SECONDS)
    assert done.status is JobState.FAILED
    assert done.reasons == ("not finished within the budget of 1 s",)
    assert [each.status for each in done.candidates] == [CandidateStatus.SKIPPED]


def test_exceeded_limit_rejects_the_job_with_the_figures(client: Client) -> None:
    limits = Race(limits=Limits(flash_bytes=1))
    done = submit(client, "large", board="host", race=limits).result(SECONDS)
    assert done.status is JobState.REJECTED
    assert "more than the 1 allowed" in done.reasons[0]


def test_compiler_refusal_rejects_the_job_instead_of_failing_it(client: Client) -> None:
    options = {"does": "refuse", "milliseconds": "0"}
    done = submit(client, "refused", options=options).result(SECONDS)
    assert done.status is JobState.REJECTED
    assert done.reasons
    unknown = submit(client, "unknown", options={"speed": "11"}).result(SECONDS)
    assert (unknown.status, len(unknown.reasons)) == (JobState.REJECTED, 1)
    assert "no compiler has an option speed" in unknown.reasons[0]


def test_a_deadline_ends_the_job(client: Client) -> None:
    done = submit(client, "due", 60_000, deadline=timedelta(seconds=1)).result(SECONDS)
    assert done.status is JobState.FAILED
    assert "its deadline passed" in done.reasons[0]


def test_closed_client_raises_on_use(client: Client) -> None:
    client.close()
    with pytest.raises(UsageError, match="closed"):
        submit(client, "late")
