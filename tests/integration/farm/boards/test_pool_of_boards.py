"""Workers that own simulated boards, on a farm with a real RabbitMQ and a real store."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.farm.boards.lab import BOARD, Bench, chosen, lab, metric, notes, order
from tests.integration.farm.jobs.desk import Desk
from tests.support.farm import stop
from tests.support.waiting import until
from tinymlaas.contract.errors import UsageError, VerificationError
from tinymlaas.contract.requests.race import Limits, Race
from tinymlaas.module.archive import read_archive
from tinymlaas.module.record import read_record
from tinymlaas.module.signing import key_folder
from tinymlaas.module.signing.own_keyring import add_folder_keys
from tinymlaas.module.signing.provenance import LOCAL_BUILDER, pool_builder
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.port import ObjectNotFound
from tinymlaas.system import settings
from tinymlaas.workers.boards.images import fetch_signed_image

ONE_VARIANT = {"options": {"objective": "latency"}}
SECONDS = 300


def unplug_and_plug_in(desk: Desk, benches: list[Bench], jobs: int, **changes: object) -> list:
    """Do `jobs` jobs. A board is unplugged during a task, and in the end works alone."""
    orders = [order(f"model{number}", **changes) for number in range(jobs)]
    sent = desk.submit_all(orders[: jobs // 2])
    until(lambda: any(each.busy for each in benches) or sent[-1] in desk.ends, SECONDS * jobs)
    victim, other = sorted(benches, key=lambda each: not each.busy)
    victim.board.kill()
    desk.all_ended(sent, SECONDS * jobs)
    victim.await_board(up=False)
    assert "waiting for its board" in victim.worker.get("/readyz")[1]
    victim.plug_in()
    victim.await_board(up=True)
    sent += desk.submit_all(orders[jobs // 2 : -1])
    desk.all_ended(sent, SECONDS * jobs)
    stop([other.worker])
    before = victim.modules("timed")
    sent.append(desk.submit(orders[-1]))
    ends = desk.all_ended(sent, SECONDS)
    assert victim.modules("timed") > before
    stop([victim.worker])
    for each in benches:
        each.board.assert_unharmed()
    for end in ends:
        report = chosen(end)
        assert report.cycle_level == "measured", notes(desk, end)
        assert (report.on_board.board, report.on_board.place) == (BOARD, "RAM")
        assert report.cycles == report.on_board.cycles != report.on_board.modelled_cycles
    assert len({chosen(end).module_digest for end in ends}) == jobs
    return ends


@pytest.fixture(scope="module")
def used(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Desk, list]]:
    """A farm that has done two jobs. Its boards' workers have left."""
    with lab(tmp_path_factory.mktemp("lab"), 2) as (desk, benches):
        yield desk, unplug_and_plug_in(desk, benches, 2, **ONE_VARIANT)


def test_jobs_are_measured_while_a_board_is_unplugged_and_plugged_in(used) -> None:
    desk, _ = used
    scheduler = desk.farm.schedulers[0]
    assert metric(scheduler, "tinymlaas_board_jobs_total", "measured") >= 2
    assert metric(scheduler, "tinymlaas_board_jobs_total", "no-board") == 0


def test_stored_board_measurement_is_reused(used) -> None:
    desk, ends = used
    again = desk.end(desk.submit(order("model1", **ONE_VARIANT)))
    assert chosen(again).on_board == chosen(ends[1]).on_board


def test_other_tenants_and_jobs_that_do_not_ask_get_modelled_cycles(used) -> None:
    desk, ends = used
    stranger = desk.end(desk.submit(order("model1", "rival", **ONE_VARIANT)))
    plain = desk.end(desk.submit(order("model1", measure=False, **ONE_VARIANT)))
    for end in (stranger, plain):
        assert (chosen(end).cycle_level, chosen(end).on_board) == ("modelled", None)
        assert chosen(end).cycles == chosen(ends[1]).on_board.modelled_cycles
    assert "the owner of pool lab has not given access to the tenant rival" in notes(desk, stranger)
    assert "board" not in notes(desk, plain)


def test_a_board_runs_only_the_image_that_a_pool_has_signed(used, tmp_path: Path) -> None:
    desk, ends = used
    own = settings.from_environment(desk.farm.environment)
    module, other = (chosen(end).module_digest for end in ends)
    store = MemoryStore()
    for each in desk.farm.store.list("modules/"):
        store.put_if_absent(each.key, desk.farm.store.get(each.key))
    assert fetch_signed_image(store, own, module).image.name == "model0"

    key_folder.signing_key(tmp_path / "another-farm", pool_builder("native"))
    add_folder_keys(tmp_path / "another-farm")
    with pytest.raises(VerificationError, match="no key in the keyring"):
        fetch_signed_image(store, dataclasses.replace(own, keys=tmp_path / "another-farm"), module)
    key_folder.signing_key(tmp_path / "person", LOCAL_BUILDER)
    with pytest.raises(UsageError, match="TINYMLAAS_KEYRING"):
        fetch_signed_image(store, dataclasses.replace(own, keys=tmp_path / "person"), module)

    (image,), (foreign,) = ([*store.list(keys.images_prefix(each))] for each in (module, other))
    store.delete(image.key)
    store.put(keys.module_image(module, foreign.key.sha256), store.get(foreign.key))
    with pytest.raises(ObjectNotFound):
        fetch_signed_image(store, own, module)

    (envelope,), (foreign,) = (
        [*store.list(keys.envelopes_prefix(each))] for each in (module, other)
    )
    store.delete(envelope.key)
    store.put_if_absent(envelope.key, store.get(foreign.key))
    with pytest.raises(VerificationError):
        fetch_signed_image(store, own, module)


@pytest.mark.exhaustive
@pytest.mark.slow
def test_two_boards_finish_twenty_races_while_one_is_unplugged(tmp_path: Path) -> None:
    with lab(tmp_path, 2) as (desk, benches):
        ends = unplug_and_plug_in(desk, benches, 20)
        said = [notes(desk, end) for end in ends]
    for end, note in zip(ends, said, strict=True):
        timed = [each for each in end.result.candidates if each.on_board]
        assert len(timed) + note.count("stay ranked by modelled cycles") > 1
        assert chosen(end).cycles <= 1.02 * min(each.cycles for each in timed)


@pytest.mark.slow
def test_without_a_working_board_a_job_ends_as_modelled_and_says_why(tmp_path: Path) -> None:
    with lab(tmp_path, 1, "board_seconds = 10") as (desk, (bench,)):
        bench.board.kill()
        end = desk.end(desk.submit(order("model", **ONE_VARIANT)), SECONDS)
        assert chosen(end).cycle_level == "modelled"
        assert "pool lab had no working board for 10 s: " in notes(desk, end)
        assert bench.board.gdb in notes(desk, end)
        assert metric(desk.farm.schedulers[0], "tinymlaas_board_jobs_total", "no-board") == 1


@pytest.mark.slow
def test_an_edited_time_reaches_no_signed_record(tmp_path: Path) -> None:
    options = {"objective": "latency", "weights-block": "on"}
    with lab(tmp_path, 1) as (desk, (bench,)):
        store = desk.farm.store

        def assert_true_time_is_signed() -> None:
            limited = order("model", options=options, race=Race(limits=Limits(seconds=10)))
            report = chosen(desk.end(desk.submit(limited), SECONDS))
            archive = read_archive(store.get(keys.module_archive(report.module_digest)))
            assert read_record(archive).time_limit.milliseconds == report.milliseconds
            assert report.on_board.cycles > 1

        assert_true_time_is_signed()
        (stored,) = store.list("accuracies/lab/")
        edited = json.loads(store.get(stored.key)) | {"cycles": 1}
        assert "attestation" in edited
        store.overwrite(stored.key, json.dumps(edited, separators=(",", ":")).encode())
        assert_true_time_is_signed()
        assert bench.modules("timed") == 2
