"""Jobs on real workers, of which one is always sick in some way."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.integration.farm.jobs.desk import Desk
from tests.integration.farm.processes.running_up import family
from tests.support import processes, stub_compiler
from tests.support.farm import FarmProcess, RunningFarm, farm
from tests.support.waiting import until
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.order import CompileOrder, Payload
from tinymlaas.module.signing.own_keyring import add_folder_keys
from tinymlaas.system import guardian

SECONDS = 900
JOBS_PER_SICKNESS = int(os.environ.get("JOBS_PER_SICKNESS", "3"))  # one for each worker
QEMU = "qemu-system-arm"


@dataclass(frozen=True)
class Machine:
    """A worker whose temporary files are below `folder`."""

    worker: FarmProcess
    folder: Path

    @classmethod
    def start(cls, running: RunningFarm, folder: Path, *, own_tools: bool) -> Machine:
        """Start the worker. With `own_tools` it also has its own cache and PATH, and is slower."""
        (folder / "tmp").mkdir(parents=True)
        variables = {"TMPDIR": str(folder / "tmp")}
        if own_tools:
            variables |= {"XDG_CACHE_HOME": str(folder / "cache"), "PATH": str(folder / "bin")}
            (folder / "bin").mkdir()
            for program in Path("/usr/bin").iterdir():
                (folder / "bin" / program.name).symlink_to(program)
        return cls(running.worker("native", **variables), folder)

    def count_tasks(self, outcome: str) -> float:
        name = f'tinymlaas_worker_tasks_total{{outcome="{outcome}"'
        lines = self.worker.get("/metrics")[1].splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(name))

    def await_pause(self, cause: str, words: str) -> None:
        self.worker.await_page("/readyz", words, status=503)
        self.worker.await_page("/metrics", f'worker_paused{{cause="{cause}",pool="native"}} 1')

    def find_tools(self, *names: str) -> list[int]:
        children = family(self.worker.pid)
        return [p for p in children if processes.command_line(p).partition(" ")[0].endswith(names)]


def send_signal(pids: Sequence[int], number: int) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


@contextlib.contextmanager
def repeat(action: Callable[[], object], seconds: float) -> Iterator[None]:
    over = threading.Event()

    def loop() -> None:
        while not over.wait(seconds):
            action()

    action()
    thread = threading.Thread(target=loop)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


Sickness = contextlib.AbstractContextManager[None]


def lose_temporary_files(machine: Machine) -> Sickness:
    return repeat(lambda: shutil.rmtree(machine.folder / "tmp", ignore_errors=True), 10.0)


def damage_cache(machine: Machine) -> Sickness:
    def truncate_objects() -> None:
        for path in (machine.folder / "cache").rglob("*.o"):
            os.truncate(path, 100)

    return repeat(truncate_objects, 5.0)


def kill_compilers(machine: Machine) -> Sickness:
    return repeat(lambda: send_signal(machine.find_tools("cc1"), signal.SIGKILL), 0.02)


def terminate_simulators(machine: Machine) -> Sickness:
    return repeat(lambda: send_signal(machine.find_tools(QEMU), signal.SIGTERM), 0.1)


def terminate_all_children(machine: Machine) -> Sickness:
    def terminate_during_build() -> None:
        if machine.find_tools("cc1"):
            send_signal(family(machine.worker.pid), signal.SIGTERM)

    return repeat(terminate_during_build, 0.1)


@contextlib.contextmanager
def lose_disk(machine: Machine) -> Iterator[None]:
    """Put a file in the place of the temporary folder; permissions would not stop root."""
    folder = machine.folder / "tmp"
    while not folder.is_file():  # the worker makes the folder again
        shutil.rmtree(folder, ignore_errors=True)
        folder.touch()
    machine.await_pause("worker-disk", "cannot write temporary files")
    yield
    folder.unlink()


@contextlib.contextmanager
def lose_simulator(machine: Machine) -> Iterator[None]:
    link = machine.folder / "bin" / QEMU
    hidden = link.rename(machine.folder / QEMU)
    machine.await_pause("worker-tool", QEMU)
    yield
    hidden.rename(link)


SICKNESSES = (
    lose_disk,
    lose_temporary_files,
    kill_compilers,
    terminate_simulators,
    damage_cache,  # by now the worker has filled it
    terminate_all_children,
    lose_simulator,
)


@contextlib.contextmanager
def start_farm(workers: int, *, own_tools: bool) -> Iterator[tuple[Desk, list[Machine]]]:
    with (
        guardian.scratch_folder("sick") as folder,  # a short path, for the workers' sockets
        farm(folder, ["native"], workers=0) as running,
        contextlib.closing(Desk(running)) as desk,
    ):
        running.worker("prepare")
        machines = [
            Machine.start(running, folder / str(number), own_tools=own_tools)
            for number in range(workers)
        ]
        running.await_ready()
        add_folder_keys(folder / "keys")
        yield desk, machines


def submit(desk: Desk, name: str) -> str:
    model = Payload.of(stub_compiler.model(), "a", "relu.onnx")
    return desk.submit(
        CompileOrder(
            tenant="a",
            name=name,
            model=model,
            board="nucleo-f446re",
            compiler="native/portable",
            options={"objective": "latency"},
        )
    )


def assert_done(desk: Desk, jobs: list[str]) -> None:
    for end in desk.all_ended(jobs, SECONDS):
        assert end.state is JobState.DONE, end.reasons
        files = desk.farm.store.list(end.result.module.rpartition("/")[0])
        assert any("/images/" in each.key.path for each in files), end.result.notes


def test_a_paused_worker_recovers_and_repeats_a_build_that_is_killed() -> None:
    with start_farm(workers=1, own_tools=False) as (desk, (machine,)):
        with lose_disk(machine):
            job = submit(desk, "m")
            desk.until(lambda: "cannot write temporary files" in str(desk.changes[job]))
        machine.worker.await_page("/readyz")  # its health check needs the compilers too
        with kill_compilers(machine):
            until(lambda: "Killed" in machine.worker.log.read_text(), SECONDS)
        assert_done(desk, [job])


@pytest.mark.slow
def test_a_job_is_done_although_all_children_of_its_worker_are_frozen() -> None:
    with start_farm(workers=1, own_tools=False) as (desk, (machine,)):
        send_signal(family(machine.worker.pid), signal.SIGSTOP)
        job = submit(desk, "m")
        until(lambda: machine.find_tools("cc1", QEMU), SECONDS)
        send_signal(family(machine.worker.pid), signal.SIGSTOP)
        assert_done(desk, [job])
        assert machine.worker.log.read_text().count("resumed processes") >= 2


@pytest.mark.slow
def test_all_jobs_are_done_although_one_of_three_workers_is_always_sick() -> None:
    with start_farm(workers=3, own_tools=True) as (desk, machines):
        for turn, make_sick in enumerate(SICKNESSES):
            sick = machines[turn % 3]
            recovered = machines[(turn - 1) % 3]
            recovered.worker.await_page("/readyz")
            built = recovered.count_tasks("verified")
            with make_sick(sick):
                names = (f"m{turn}_{number}" for number in range(JOBS_PER_SICKNESS))
                assert_done(desk, [submit(desk, name) for name in names])
            assert recovered.count_tasks("verified") > built, "it takes work again"
        assert sum(each.count_tasks("retry") for each in machines) > 0, "some tasks were hit"
