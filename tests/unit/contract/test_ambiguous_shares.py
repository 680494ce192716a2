"""A limit that is usually a few percent is refused if its text could mean 0.5% or 50%."""

import pytest

from tinymlaas.cli.fleet_options import parse_small_share
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.options import Options, flag, to_arguments


def read_max_loss(value: object) -> object:
    return Options(max_loss=value, calibration="fit.npz").checked(flag).max_loss


@pytest.mark.parametrize("text", ["0.5", ".5", " 0.50 "])
def test_a_half_without_a_percent_sign_is_refused(text: str) -> None:
    with pytest.raises(UsageError, match=r"ambiguous: write 0\.5% or 50%"):
        read_max_loss(text)
    with pytest.raises(UsageError, match=r"ambiguous: write 0\.5% or 50%"):
        parse_small_share(text, "--stop-at")


@pytest.mark.parametrize(("text", "share"), [("0.5%", 0.005), ("50%", 0.5), ("0.02", 0.02)])
def test_a_percentage_or_a_small_fraction_is_read(text: str, share: float) -> None:
    assert read_max_loss(text) == parse_small_share(text, "--stop-at") == share


def test_a_programs_number_is_a_fraction_and_is_written_so_that_a_command_takes_it() -> None:
    _, text = to_arguments({"max_loss": read_max_loss(0.5)})
    assert read_max_loss(text) == 0.5
