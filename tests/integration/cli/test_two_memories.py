"""``--option memories=two`` with the real compiler, linker and simulator."""

import pytest

from tests.support.compiler.memory.tall_networks import Network
from tests.support.compiler.operators.schema import Model

DTCM = 128 * 1024


def wide_network() -> bytes:
    """Return a network whose first tensor alone is larger than the DTCM."""
    network = Network(0)
    network.model = Model()
    x = network.model.input(network.tensor(1, 64, 64, 4))
    for channels, size in ((36, 1), (8, 1), (16, 1), (0, 3), (8, 1), (16, 1)):
        x = network.conv(x, channels, size)
    network.model.outputs.append(network.mean(x))
    return network.model.to_bytes()


@pytest.mark.slow
def test_arena_larger_than_dtcm_is_faster_when_split_over_two_memories(cli):
    (cli.home / "net.tflite").write_bytes(wide_network())

    def compiled(*options: str):
        order = ("compile", "net.tflite", "--board", "nucleo-h743zi", "--first", "--json")
        ran = cli(*order, *(word for each in options for word in ("--option", each)))
        assert ran.status == 0, ran.out
        chosen = ran.json["candidates"][ran.json["chosen"]]
        assert (chosen["status"], chosen["bit_exact"]) == ("verified", True)
        return chosen, ran.json["module"]

    slow, _ = compiled("memories=two", "fast-ram=0")
    two, module = compiled("memories=two", "steps=layers")
    assert slow["arena_bytes"] > DTCM
    assert two["cycles"] < 0.95 * slow["cycles"]
    assert two["cycles"] / 8 < two["longest_step_cycles"] < two["cycles"]
    places = {each["section"]: each["region"] for each in two["sections"]}
    assert (places[".arena"], places[".fast"]) == ("axi_sram", "dtcm")
    checked = cli("verify", module, "--rerun", "--json").json
    assert checked["verification"]["numerics"]["bit_exact"], checked
