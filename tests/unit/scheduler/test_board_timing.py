"""A job that asks for it has its best candidates timed on a board, and is decided by that."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.support.scheduler.world import Worker, board, ended, request
from tests.unit.scheduler.board_lab import MODELLED, OFFER, REAL, WAIT, Lab, module
from tinymlaas.contract.device import Timing
from tinymlaas.contract.job.client_messages import JobName
from tinymlaas.contract.job.delivery import Reply
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import TaskStatus
from tinymlaas.contract.requests.race import Limits, Race
from tinymlaas.scheduler.jobs.admission import Policy


def winner(world: Lab, tenant: str = "a", job: str = "1", **order):
    world.events.clear()
    world.submit(request(tenant, job, **{"measure": True} | order))
    world.beats(300, every=1)
    end, reports = ended(world)
    assert end.state == "done"
    return reports[end.result.chosen]


def by_compiler(world: Lab):
    return {each.compiler: each for each in world.events[0].data.result.candidates}


def notes(world: Lab) -> str:
    return "\n".join(world.events[0].user_notes)


def test_board_timing_decides_among_the_best_three_candidates():
    world = Lab()
    chosen = winner(world)
    assert world.timed() == [["aa", "bb", "cc"]]
    assert (chosen.compiler, chosen.cycles, chosen.cycle_level) == ("bb", 1500, "measured")
    assert (chosen.milliseconds, chosen.on_board.modelled_cycles) == (0.03, 1100)
    assert chosen.on_board.text == "on board at 50 MHz, from flash"
    assert chosen.won == "the fewest measured cycles (1,500) of 3"
    reports = by_compiler(world)
    assert reports["aa"].lost == "2,000 measured cycles, 1.33 times the chosen one's 1,500"
    assert reports["dd"].lost == "it was not timed on the board, but the chosen one was"
    assert reports["dd"].cycle_level == "modelled"
    assert [name for name, each in reports.items() if each.pareto] == ["aa", "bb", "dd"]
    assert notes(world) == ""


def test_job_without_the_measure_option_uses_no_board():
    world, plain = Lab(), Lab(boards=0)
    plain.policy = Policy()
    plain.kill_scheduler()
    assert winner(world, measure=False) == winner(plain, measure=False)
    assert world.events[0].to_json() == plain.events[0].to_json()
    assert world.timed() == []
    assert b"on_board" not in world.events[0].to_json()


def test_only_the_winner_is_timed_if_speed_does_not_count():
    world = Lab()
    assert winner(world, objective="flash").on_board.cycles == REAL["dd"]
    assert world.timed() == [["dd"]]


def test_candidates_with_twice_the_cost_are_not_timed(monkeypatch):
    monkeypatch.setitem(MODELLED, "aa", 540)
    world = Lab()
    assert winner(world).won == "the only usable candidate of those that were timed on the board"
    assert world.timed() == [["aa"]]


def test_stored_times_decide_without_a_board_although_a_rival_has_none():
    world = Lab()
    world.skipped = {module("bb"): "it is too large"}
    first = winner(world)
    world.plug("lab-0", "no probe is there")
    assert winner(world, job="2").on_board == first.on_board
    assert notes(world).startswith("bb was not timed on the board: pool lab had no working board")


@pytest.mark.parametrize(("clock_hz", "microjoules"), [(OFFER.clock_hz, 0.3), (10**8, None)])
def test_energy_is_reported_only_at_the_profiles_clock_rate(clock_hz, microjoules):
    changes = {"clock_hz": clock_hz, "timing": Timing(milliwatts=10)}
    world = Lab()
    chosen = winner(world, board=None, device=board("board").model_copy(update=changes))
    assert chosen.microjoules == microjoules
    assert ("ran at 50 MHz; its profile says 100 MHz" in notes(world)) == (microjoules is None)


def test_stored_times_need_no_board_even_after_a_takeover():
    world = Lab()
    winner(world)
    world.workers = [each for each in world.workers if each.pool != "lab"]
    world.kill_scheduler()
    world.settle()
    began = world.now
    assert winner(world, job="2").on_board.cycles == 1500
    assert (len(world.timed()), world.now) == (1, began)
    assert notes(world).startswith("the cycles of aa, bb, cc are stored ones, from an earlier job")


def test_a_worker_that_starts_without_its_board_hides_no_stored_times():
    world = Lab()
    winner(world)
    world.offers["lab-0"] = OFFER.model_copy(update={"clock_hz": None})
    world.plug("lab-0", "no probe is plugged in")
    assert winner(world, job="2").cycle_level == "measured"


def test_another_clock_rate_is_measured_again():
    world = Lab()
    winner(world)
    world.offers["lab-0"] = OFFER.model_copy(update={"clock_hz": 4_000_000})
    world.beat()
    winner(world, job="2")
    assert len(world.timed()) == 2


def test_unauthorised_tenant_gets_neither_board_nor_stored_times():
    world = Lab()
    winner(world)
    assert winner(world, "b").cycle_level == "modelled"
    assert "the owner of pool lab has not given access to the tenant b. Ask" in notes(world)
    assert len(world.timed()) == 1


def test_a_task_finds_the_one_worker_that_serves_its_tenant():
    world = Lab(boards=2)
    world.offers["lab-1"] = OFFER.model_copy(update={"tenants": ("b",)})
    world.beat()
    world.workers.reverse()  # the simulated broker always prefers the first idle worker
    world.at(1.5, world.workers.reverse)
    assert winner(world).cycle_level == "measured"
    assert [name for _, name, task in world.started if task.pool == "lab"] == ["lab-1", "lab-0"]


def test_job_notes_at_once_that_the_farm_lacks_the_board():
    world = Lab()
    world.policy = Policy(boards={"lab": "another"})
    world.kill_scheduler()
    assert (winner(world).cycle_level, world.now) == ("modelled", 1.0)
    assert notes(world).startswith(
        "the time was not measured on a board: no worker owns a board. Ask"
    )


@pytest.mark.parametrize(("boards", "why"), [(0, "it has no worker"), (1, "no probe is there")])
def test_absent_board_delays_a_job_by_the_configured_wait(boards, why):
    world = Lab(boards)
    if boards:
        world.plug("lab-0", why)
    world.at(
        5,
        lambda: world.core.answer_status_query(JobName(tenant="a", job_id="1"), Reply("reply.me")),
    )
    chosen = winner(world)
    assert (chosen.compiler, chosen.cycle_level, chosen.on_board) == ("aa", "modelled", None)
    assert f"pool lab had no working board for 30 s: {why}. Ask" in notes(world)
    assert world.events[0].milliseconds == 1000 * (1 + WAIT)
    (answer,) = (event for queue, event in world.replies if queue == "reply.me")
    assert answer.data.waits_for == ("pool lab, which has no working board now",)


def test_a_board_that_comes_back_in_time_is_used():
    world = Lab()
    world.plug("lab-0", "no probe is there")
    world.at(WAIT - 5, lambda: world.plug("lab-0", None))
    assert winner(world).cycle_level == "measured"


def test_a_board_that_answers_but_fails_every_task_is_given_up():
    world = Lab()
    world.fails = True
    assert winner(world).cycle_level == "modelled"
    assert "the link was lost. Ask" in notes(world)
    assert len(world.timed()) == 1 + Policy.retries


def test_unstable_cycle_counts_are_ignored_and_measured_again():
    world = Lab()
    world.unsteady = True
    assert (winner(world).cycle_level, len(world.timed())) == ("modelled", 1)
    assert notes(world).startswith(
        "the time was not measured on a board: the counts are unsteady. Ask"
    )
    world.unsteady = False
    assert winner(world, job="2").cycle_level == "measured"


def test_job_waits_for_a_busy_working_board_beyond_its_budget():
    world = Lab(seconds_of=lambda task: 3 * WAIT if task.pool == "lab" else 1)
    assert winner(world, budget=5).cycle_level == "measured"


def test_a_race_that_ends_early_has_its_winner_timed():
    world = Lab(seconds_of=lambda task: {"cc": 1, "lab": 10}.get(task.pool, 5))
    assert winner(world, first=True).on_board.cycles == REAL["cc"]
    assert Counter(each.status for each in by_compiler(world).values())["skipped"] == 3


def within(cycles: int) -> dict:
    """Return an order's fields for a time limit of `cycles` at the board's clock."""
    device = board("board").model_copy(update={"clock_hz": OFFER.clock_hz})
    limits = Limits(seconds=cycles / OFFER.clock_hz)
    return {"board": None, "device": device, "race": Race(limits=limits)}


def test_next_candidates_are_timed_if_the_best_miss_the_time_limit():
    world = Lab()
    assert winner(world, **within(1400)).on_board.cycles == REAL["dd"]
    assert world.timed() == [["aa", "bb", "cc"], ["dd"]]


@pytest.mark.parametrize(("cycles", "state"), [(700, "done"), (1500, "rejected")])
def test_board_decides_a_time_limit_that_the_cycle_model_misses(monkeypatch, cycles, state):
    monkeypatch.setitem(REAL, "bb", cycles)
    world = Lab()
    world.submit(request("a", "1", measure=True, **within(800)))
    assert (ended(world)[0].state, world.timed()) == (state, [["aa", "bb", "cc"]])


def test_a_module_that_is_wrong_on_the_board_cannot_win():
    world = Lab()
    world.broken = {module("bb"): "it faulted"}
    assert winner(world).compiler == "cc"
    assert by_compiler(world)["bb"].status == "failed"
    assert "chosen without bb, which failed: on the board, it faulted" in notes(world)


def test_if_no_module_works_the_board_may_be_at_fault():
    world = Lab()
    world.broken = {module(name): "it faulted" for name in MODELLED}
    assert (winner(world).compiler, len(world.timed())) == ("aa", 1)
    assert "aa cannot run there: it faulted. Ask" in notes(world)


def test_measured_rivals_are_not_compared_with_a_modelled_winner():
    world = Lab()
    world.skipped = {module("aa"): "it is too large"}
    assert winner(world).compiler == "aa"
    assert {each.cycle_level for each in by_compiler(world).values()} == {"modelled"}
    assert "aa cannot run there: it is too large. Ask" in notes(world)


def test_a_rival_that_cannot_run_is_named():
    world = Lab()
    world.skipped = {module("bb"): "it is too large"}
    assert winner(world).compiler == "cc"
    assert notes(world) == "bb was not timed on the board: it is too large"


def test_twenty_jobs_survive_an_unplugged_board_and_a_new_scheduler():
    world = Lab(boards=2, seconds_of=lambda task: 4 if task.pool == "lab" else 0.1)
    tenants = tuple(f"t{number}" for number in range(20))
    world.offers = dict.fromkeys(world.offers, OFFER.model_copy(update={"tenants": tenants}))
    world.beat()
    for tenant in tenants:
        world.submit(request(tenant, "1", measure=True))
    world.at(6, lambda: world.plug("lab-0", "the link was lost"))
    world.at(9, world.board_times.clear)
    world.at(9, world.kill_scheduler)
    world.at(20, lambda: world.plug("lab-0", None))
    world.beats(300, every=1)
    world.run()
    results = [event.data.result for event in world.events]
    assert [each.candidates[each.chosen].on_board.cycles for each in results] == [1500] * 20
    first = [at for at, name, _ in world.started if name == "lab-0"]
    assert not [at for at in first if 6 <= at < 20]
    assert max(first) >= 20


@pytest.mark.parametrize(
    ("place", "rival", "chosen"),
    [("RAM", 1800, "aa"), ("RAM", 1500, "bb"), ("flash", 1800, "bb")],
)
def test_small_gain_from_ram_does_not_decide_on_a_cortex_m4(monkeypatch, place, rival, chosen):
    monkeypatch.setitem(REAL, "bb", rival)
    monkeypatch.setitem(REAL, "cc", 2500)
    world = Lab()
    world.offers["lab-0"] = OFFER.model_copy(update={"place": place})
    world.plug("lab-0", None)
    found = winner(world)
    assert (found.compiler, found.cycle_level) == (chosen, "measured")
    assert ("stay ranked by modelled cycles" in notes(world)) == (chosen == "aa")
    assert ("Do not use them to correct" in notes(world)) == (place == "RAM")


class LabOfUnsignedBuilds(Lab):
    """Its builds leave their modules unsigned, and its board refuses those, as real ones do."""

    def __init__(self, cannot_sign: str = "") -> None:
        self.signed: list[str] = []
        self.cannot_sign = cannot_sign
        super().__init__()

    def end(self, worker: Worker, status: TaskStatus, **facts) -> None:
        if worker.task.work.kind == "build":
            outcome = facts["outcome"]
            report = outcome.report.model_copy(update={"built_digest": outcome.archive_digest})
            facts["outcome"] = outcome.model_copy(update={"report": report})
        super().end(worker, status, **facts)

    def _done(self, worker: Worker) -> None:
        task = worker.task
        if task.work.kind == "measure":
            unsigned = (each for each in task.work.modules if each[:2] not in self.signed)
            self.skipped = dict.fromkeys(unsigned, "no key has signed it")
        if task.work.kind != "finish":
            super()._done(worker)
        elif task.pool == self.cannot_sign:
            self.end(worker, TaskStatus.FAILED, reasons=("no space left",))
        else:
            self.signed.append(task.pool)
            report = self.outcomes[task.work.job.action_digest].report
            report = report.model_copy(update={"action_digest": task.action})
            self.outcomes[task.action] = Outcome(report=report, archive_digest=task.work.module)
            self.end(worker, TaskStatus.DONE, outcome=self.outcomes[task.action])


def test_only_the_modules_to_time_are_signed_before_the_board_gets_them():
    world = LabOfUnsignedBuilds()
    chosen = winner(world)
    assert (chosen.compiler, chosen.cycle_level) == ("bb", "measured")
    assert (sorted(world.signed[:3]), world.timed()) == (["aa", "bb", "cc"], [["aa", "bb", "cc"]])
    assert "dd" not in world.signed


def test_a_rival_that_cannot_be_signed_is_not_timed():
    world = LabOfUnsignedBuilds(cannot_sign="cc")
    assert winner(world).compiler == "bb"
    assert "cc was not timed on the board: no key has signed it" in notes(world)


def test_signing_for_the_board_does_not_wait_behind_the_tenants_later_builds():
    world = LabOfUnsignedBuilds()
    world.submit(request("a", "timed", measure=True))
    for number in range(20):
        world.submit(request("a", f"later-{number}", f"model {number}"))
    world.run()
    (measured,) = (time for time, _, task in world.started if task.pool == "lab")
    assert measured <= 3  # its build, one that was sent meanwhile, and the signature
