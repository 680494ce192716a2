"""The Python functions that help to choose a board: `tinymlaas.fit` and `tinymlaas.boards`."""

from __future__ import annotations

from typing import Unpack

from tinymlaas.client.orders.keywords import Keywords
from tinymlaas.client.orders.model_files import Source, load_job_model
from tinymlaas.client.reports.progress.automatic import open_progress
from tinymlaas.client.workflows.fit.estimates import find_board_fits, to_int8
from tinymlaas.client.workflows.local.this_machine import LocalMachine
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.progress import Progress
from tinymlaas.contract.python_interface import python_interface, read_keywords, warn
from tinymlaas.contract.quantities import on_off, parse, parse_count
from tinymlaas.contract.requests.options import FITTING
from tinymlaas.contract.results.fit import FitReport
from tinymlaas.sandbox.configuration import require_job_runner
from tinymlaas.system import sandbox_choice
from tinymlaas.targets import catalog


@python_interface
@sandbox_choice.takes_choice
def fit(
    model: Source,
    *,
    verify: int = 0,
    example: object = None,
    progress: Progress | bool | None = None,
    sandbox: bool | None = None,
    **keywords: Unpack[Keywords],
) -> FitReport:
    """Estimate which boards can run `model`. Those that can come first, the smallest first.

    Args:
        model: A path, an address or a model in memory, as for `compile`.
        verify: For how many of the smallest boards to compile and simulate the model.
        example: An example input, for a framework's model in memory.
        progress: False hides the progress.
        sandbox: False turns the sandbox off.
        keywords: `compiler`, `shapes`, `options`, `signature`, `features`, `clock` and `max_time`.
            `int8=True` answers for a float model as int8, and needs no samples.

    Raises:
        Rejection: the model or an argument is not acceptable.
        Failure: something broke on this machine.
    """
    as_int8 = parse(on_off, keywords.pop("int8", False), "int8")
    options = read_keywords(keywords, FITTING, "fit")
    count = parse(lambda value: parse_count(value, 1 << 16), verify, "verify")
    require_job_runner()
    loaded = load_job_model(model, options, example)
    with open_progress(progress) as display:
        machine = LocalMachine(display)
        form, options = to_int8(machine, loaded, options) if as_int8 else (loaded, options)
        return find_board_fits(machine, form, options, count, display)


def boards() -> tuple[DeviceProfile, ...]:
    """Return the boards that ``tinymlaas boards`` lists, including your own."""
    user_boards = catalog.load_user_boards()
    warn((*user_boards.remarks, *map(str, user_boards.broken.values())), stacklevel=2)
    return tuple(catalog.all_boards())
