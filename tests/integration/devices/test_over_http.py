"""A fleet by the HTTP API and on the status page, with a real device server and real agents."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

from tests.integration.devices.fleets import Site
from tests.support.devices import images
from tests.support.http_api import Http
from tests.support.web.api.served_api import ACME, served
from tests.support.web.status.facts import Farm
from tests.support.web.status.page_text import text_of
from tinymlaas.farm.web.status.fleets import FleetCache
from tinymlaas.storage.directory import DirectoryStore


def test_good_and_bad_rollouts_are_tracked_over_http(
    site: Site, simulator: Path, tmp_path: Path
) -> None:
    http, net = Http(served(SimpleNamespace(fleet=site.fleet)), ACME), images.make(tmp_path / "net")

    def rolled_out(image: bytes) -> Any:
        form = {"files": {"images": image}, "data": {"plan": '{"to": ["site=oslo"]}'}}
        where = http("POST", "/v1/rollouts", 202, **form).headers["Location"]
        *_, (name, end) = http.events(f"{where}/events", "RolloutSummary")
        assert (name, end["devices"]) == ("end", http("GET", where, 200).json()["devices"])
        return end

    with site.devices(simulator, 3):
        for name in ("sim-1", "sim-3"):
            http("PATCH", f"/v1/devices/{name}", 200, json={"labels": {"site": "oslo"}})
        good = rolled_out(images.signed(net, site.signer, 5))
        assert (good["state"], good["devices"]["done"]) == ("done", 2)
        site.until(lambda: site.fleet.device("sim-3").facts.version == 5)
        (found,) = http("GET", "/v1/devices?to=version=5&to=name=*3", 200).json()["devices"]
        assert found["facts"]["name"] == "sim-3"
        wrong = net.content[:-1] + bytes([net.content[-1] ^ 1])
        bad = rolled_out(images.signed(net, site.signer, 6, content=wrong))
        assert http("GET", "/v1/rollouts?limit=1", 200).json() == {"rollouts": [bad]}

        status = Farm()
        status.records.fleets = FleetCache(DirectoryStore(site.folder / "store"))
        shown = " ".join(text_of(status.page("/fleets/local")).split())
        for said in (
            "3 /3 devices online",
            "done 0 0 2 0 0",
            "2 run it",
            "the devices of net-1",
            "0.88-1.00: 100%",
            "1 × the module failed its self-test",
        ):
            assert said in shown

        where = f"/v1/rollouts/{good['rollout_id']}"
        http("DELETE", where, 200)
        http("POST", f"{where}/commands", 200, json={"command": "back"})
        assert [site.store.read_command(1, number) for number in (1, 2)] == ["stop", "back"]
    http("GET", "/v1/rollouts/none-9/events", 404)
    assert "not a module image" in http.reason("POST", "/v1/rollouts", 400, files={"images": b"PK"})
