"""Reads the text and the outline of a page."""

from __future__ import annotations

import html
import re
from html.parser import HTMLParser

from tests.support.web.status.facts import EVIL, Farm, record
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.fleets.devices import DeviceFacts, DeviceList, DeviceStatus
from tinymlaas.storage import keys
from tinymlaas.storage.fleet_store import FleetStore


def ready() -> Farm:
    farm = Farm()
    log = f"line one\n{EVIL}\nlast".encode()
    farm.store.put(keys.tenant_log("acme", sha256(log)), log)
    farm.keep(record(log=sha256(log)))
    facts = [DeviceFacts(name=f"{EVIL}{i}", board=EVIL, module=EVIL) for i in range(150)]
    FleetStore(farm.store, "acme").write_devices(
        DeviceList(devices=[DeviceStatus(facts=each) for each in facts])
    )
    return farm


def text_of(page: str) -> str:
    return html.unescape(re.sub(r"<[^>]*>", " ", page))


class Outline(HTMLParser):
    """Landmarks, headings, labels and ids, as far as assistive technology is told of them."""

    def __init__(self, page: str) -> None:
        super().__init__()
        self.tags: list[tuple[str, dict[str, str]]] = []
        self.labelled = 0  # inputs within a label
        self._within = False
        self.feed(page)

    def handle_starttag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        self.tags.append((tag, {name: value or "" for name, value in attributes}))
        self._within |= tag == "label"
        self.labelled += tag == "input" and self._within

    def handle_endtag(self, tag: str) -> None:
        self._within &= tag != "label"

    def of(self, *names: str) -> list[dict[str, str]]:
        return [attributes for tag, attributes in self.tags if tag in names]
