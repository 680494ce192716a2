"""The MQTT example: real agents, a real mosquitto, the bridge, the HTTP API and a device server."""

from __future__ import annotations

import contextlib
import getpass
import os
import random
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from paho.mqtt.client import CallbackAPIVersion, Client, MQTTMessage

from tests.integration.devices.fleets import Site
from tests.support.devices import images
from tests.support.devices.key_lists import ROOT as ROOT_KEY
from tests.support.devices.key_lists import SECOND, listing
from tests.support.devices.updater_device import SOURCES
from tests.support.ports import reserve_port
from tests.support.project.project import ROOT
from tests.support.web.api.served_api import ACME, served
from tinymlaas.client.fleet.agent_export import export_agent_sources
from tinymlaas.client.fleet.fleet import Fleet
from tinymlaas.contract.fleets.rollout_status import DeviceCounts
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.storage.memory import MemoryStore

EXAMPLE = ROOT / "examples" / "mqtt"
MOSQUITTO = "/usr/sbin/mosquitto"


@contextlib.contextmanager
def running(*command: object, **environment: str) -> Iterator[None]:
    process = subprocess.Popen(
        [*map(str, command)], env={"PATH": os.environ["PATH"], **environment}
    )
    try:
        yield
        assert process.poll() is None, command
    finally:
        process.kill()
        process.wait()


@contextlib.contextmanager
def bad_link(port: int) -> Iterator[Counter[str]]:
    """Carry messages between the devices' topics and the bridge's. Lose some, and repeat others."""
    client, chance, counts = Client(CallbackAPIVersion.VERSION2), random.Random(0), Counter[str]()
    late: dict[str, bytes] = {}

    def carry(_: Client, __: object, message: MQTTMessage) -> None:
        prefix, rest = message.topic.split("/", 1)
        topic = f"{'tinymlaas' if prefix == 'field' else 'field'}/{rest}"
        (fate,) = chance.choices(("lost", "twice", "later too", "once"), (10, 20, 10, 60))
        counts[fate] += 1
        copies = [message.payload] * {"lost": 0, "twice": 2}.get(fate, 1)
        for payload in (*copies, *filter(None, [late.pop(topic, None)])):
            client.publish(topic, payload, qos=1)
        if fate == "later too":
            late[topic] = message.payload

    topics = [("field/+/report", 1), ("tinymlaas/+/order", 1)]
    client.on_connect, client.on_message = lambda *_: client.subscribe(topics), carry
    client.connect_async("127.0.0.1", port)
    client.loop_start()
    try:
        yield counts
    finally:
        client.disconnect()
        client.loop_stop()


@pytest.mark.slow
def test_twenty_agents_are_updated_over_mqtt_and_return_from_a_bad_model(
    site: Site, tmp_path: Path
) -> None:
    export_agent_sources(
        tmp_path / "agent", None, [site.signer.public_key], root=ROOT_KEY.public_key
    )
    sources = [EXAMPLE / "device.c", *(tmp_path / "agent" / each.name for each in SOURCES)]
    command = ["gcc", "-O1", "-Wall", "-Wextra", "-Werror", "-DTINYMLAAS_WITHOUT_LWM2M", "-Iagent"]
    subprocess.run([*command, *sources, "-lmosquitto", "-o", "device"], cwd=tmp_path, check=True)
    port, site.patience = reserve_port(), 600
    settings = tmp_path / "mosquitto.conf"
    settings.write_text(f"listener {port} 127.0.0.1\nallow_anonymous true\nlog_dest none\n")
    farm = {
        "TINYMLAAS_API_URL": served(SimpleNamespace(fleet=site.fleet)),
        "TINYMLAAS_API_TOKEN": ACME,
    }
    keys = site.fleet.add([f"pump-{number}" for number in range(20)]).devices
    good, deaf = images.make(tmp_path / "good"), images.make_deaf(tmp_path / "deaf")

    with contextlib.ExitStack() as stack:
        stack.enter_context(running(MOSQUITTO, "-c", settings))
        stack.enter_context(running(sys.executable, EXAMPLE / "bridge.py", "--port", port, **farm))
        fates = stack.enter_context(bad_link(port))
        for name, each in keys.items():
            words = tmp_path / "device", name, "127.0.0.1", port, "field", 3
            stack.enter_context(running(*words, DEVICE_KEY=each.key))
        site.until(lambda: site.online() == keys.keys())
        first = site.end(site.start(images.signed(good, site.signer, 1), groups=("100%",)))
        assert (first.devices, site.versions()) == (DeviceCounts(done=20), {1})

        # The key is rotated, and the bad model goes to all devices at once.
        site.fleet.add_key_list(listing(1, SECOND))
        site.until(
            lambda: (
                {each.facts.trusted_keys.version for each in site.fleet.devices().devices} == {1}
            )
        )
        bad = site.start(images.signed(deaf, SECOND, 2), groups=("100%",))
        site.until(lambda: site.fleet.status(bad).has_gone_back and site.versions() == {1})
        status = site.fleet.status(bad)
        assert "on the same inputs its output is 0 ± 0" in status.going_back
        assert (status.devices.back > 0, status.devices.done, status.devices.failed) == (True, 0, 0)

        last = site.end(site.start(images.signed(good, SECOND, 3)))
        assert (last.devices, site.versions()) == (DeviceCounts(done=20), {3})
        assert last.detail.evidence.summary.startswith("no worse in")
        assert site.metric('tinymlaas_devices{state="online"}') == 20
    assert min(fates.values()) > 10, fates


@pytest.fixture
def secure_broker(tmp_path: Path) -> Iterator[int]:
    """A mosquitto that wants TLS, a client's certificate and a password; all are in `tmp_path`."""
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test"
    files = "-keyout key.pem -out cert.pem -addext subjectAltName=IP:127.0.0.1"
    for command in (f"{request} {files}", "mosquitto_passwd -c -b passwords bridge secret"):
        subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)
    port, settings = reserve_port(), tmp_path / "mosquitto.conf"
    settings.write_text(
        f"user {getpass.getuser()}\nlog_dest none\npassword_file {tmp_path}/passwords\n"
        f"listener {port} 127.0.0.1\nrequire_certificate true\ncafile {tmp_path}/cert.pem\n"
        f"certfile {tmp_path}/cert.pem\nkeyfile {tmp_path}/key.pem\n"
    )
    with running(MOSQUITTO, "-c", settings):
        yield port


@pytest.mark.slow
@pytest.mark.parametrize(
    ("trusts", "password", "said"),
    [
        (True, "secret", "this is not a whole report"),  # the farm's answer to what was relayed
        (True, "wrong", "the broker refuses the bridge: Not authorized"),
        (False, "secret", "certificate verify failed"),
    ],
)
def test_bridge_connects_with_tls_and_credentials_or_says_why_not(
    secure_broker: int, tmp_path: Path, trusts: bool, password: str, said: str
) -> None:
    cert, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    device = Client(CallbackAPIVersion.VERSION2)
    device.tls_set(str(cert), str(cert), str(key))
    device.username_pw_set("bridge", "secret")
    device.on_connect = lambda *_: device.publish("tinymlaas/a/report", b"?", qos=1, retain=True)
    device.connect_async("127.0.0.1", secure_broker)
    device.loop_start()
    url = served(SimpleNamespace(fleet=Fleet(FleetStore(MemoryStore(), "acme"))))
    farm = {"TINYMLAAS_API_URL": url, "TINYMLAAS_API_TOKEN": ACME, "MQTT_PASSWORD": password}
    words = ["--port", secure_broker, "--username", "bridge", "--cert", cert, "--key", key]
    command = [sys.executable, EXAMPLE / "bridge.py", *words, *["--cafile", cert] * trusts]
    with subprocess.Popen(
        [*map(str, command)], env=farm, stderr=subprocess.PIPE, text=True
    ) as bridge:
        limit = threading.Timer(90, bridge.kill)
        limit.start()
        has_said = any(said in line for line in bridge.stderr)
        limit.cancel()
        bridge.kill()
    device.loop_stop()
    assert has_said
