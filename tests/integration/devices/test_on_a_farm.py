"""A rollout through a real farm: its pools make the images, and its broker carries the events."""

from __future__ import annotations

import subprocess
import time
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pika
import pytest

from tests.support.farm import farm
from tests.support.workers.build.networks import five_layers
from tinymlaas import Client, HttpClient, RolloutPlan
from tinymlaas.client.fleet import images
from tinymlaas.client.inference import modules
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import ToolchainError
from tinymlaas.contract.fleets.rollout_status import DeviceCounts, RolloutChanged
from tinymlaas.devices.simulation import SimulatedFleet
from tinymlaas.module import image

TOKEN = "the-token-of-the-tenant"


@pytest.mark.slow
@pytest.mark.parametrize("way", ["amqp", "http"])
def test_a_model_reaches_the_chosen_devices(
    tmp_path: Path, simulator: Path, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    model = tmp_path / "net.tflite"
    model.write_bytes(five_layers(3))
    with (
        farm(tmp_path / "farm", ["native"], TINYMLAAS_API_TOKENS=f"default={TOKEN}") as running,
        pika.BlockingConnection(pika.URLParameters(f"{running.amqp_url}?heartbeat=0")) as broker,
    ):
        port = running.device_server()
        keys = {
            "TINYMLAAS_KEYRING": f"{running.environment['TINYMLAAS_KEYS']}/keyring.json",
            "TINYMLAAS_KEYS": str(tmp_path / "owner"),
        }
        for name, value in (running.environment | keys).items():
            monkeypatch.setenv(name, value)
        wanted = SimulatedFleet(("127.0.0.1", port), 3)
        running.await_ready()
        devices = subprocess.Popen(
            wanted.simulator_command(simulator, tmp_path, images.own_public_key()[0])
        )
        channel = broker.channel()
        queue = channel.queue_declare("", exclusive=True).method.queue
        channel.queue_bind(queue, running.names.rollout_events, "default.*.done")
        try:
            client = Client() if way == "amqp" else HttpClient(running.schedulers[0].url, TOKEN)
            with client, monkeypatch.context() as without_toolchain:
                without_toolchain.setattr(
                    images, "link_image", Mock(side_effect=ToolchainError("gcc"))
                )
                fleet, deadline = client.fleet, time.monotonic() + 120
                fleet.label(["sim-1", "sim-3"], {"site": "oslo"})
                while sum(each.online for each in fleet.devices().devices) < 3:
                    assert time.monotonic() < deadline
                    broker.sleep(0.2)
                job = client.submit(model, "host")
                deadline = time.monotonic() + 300
                while not job.status().final:
                    assert time.monotonic() < deadline
                    broker.sleep(0.5)
                order = fleet.start(model, RolloutPlan(to=("site=oslo",)))
                body = next(channel.consume(queue, inactivity_timeout=120))[2]
                assert RolloutChanged.model_validate_json(body).data.devices == DeviceCounts(done=2)
                assert [d.facts.module for d in fleet.devices().devices] == ["net", "", "net"]
                *_, last = fleet.watch(order.rollout_id, 60)
                assert (last.summary(),) == fleet.rollouts().rollouts
                assert fleet.steer(order.rollout_id, "stop").commands == 1
                fleet.remove(["sim-2"])
                module = Path(client.fetch(client.jobs().ended[0].job_id, tmp_path).module)
        finally:
            devices.kill()
            devices.wait()
        with Client(tenant="other") as other:
            assert not other.fleet.devices().devices + other.fleet.rollouts().rollouts

        # Whoever has the module can make the very image that the farm has vouched for.
        (stored,) = running.store.list("fleets/default/images/")
        assert stored.key.sha256 == order.images[0].digest
        signed = image.decode(running.store.get(stored.key))
        bare = replace(signed, version=0, signature=b"", task=0, stateless=False)
        own = images.write_image(modules.verify(module, None), tmp_path / "net.tmi")
        assert own.unsigned_digest == sha256(image.encode(bare))
