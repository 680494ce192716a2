"""The rule by which processes step back without the store, in simulated time."""

from __future__ import annotations

import pytest

from tinymlaas.storage.health import ProbeEnded, StoreHealth

# How long a probe takes on each kind of link, and its fault.
LINKS = {
    "good": (0.5, None),
    "slow": (12.0, None),
    "resets": (3.0, "unavailable"),
    "silence": (40.0, "unavailable"),
    "no token": (1.0, "credentials"),
    "denied": (0.5, "refused"),
    "one folder denied": (0.5, "refused"),
}
BROKEN = ("resets", "silence", "no token")


class Process:
    def __init__(self, group: Group, link: str) -> None:
        self.group = group
        self.link = link
        self.probes: list[tuple[float, str | None, ProbeEnded]] = []
        self.folder_probes = 0
        self.was_cut_off = False
        self.health = StoreHealth(self._start_probe, group.reports.append, lambda: group.now)

    def _start_probe(self, on_end: ProbeEnded, with_folders: bool) -> None:
        is_unaffected = self.link == "one folder denied" and not with_folders
        seconds, fault = LINKS["good" if is_unaffected else self.link]
        self.folder_probes += with_folders
        self.probes.append((self.group.now + seconds, fault, on_end))

    def tick(self) -> None:
        for at, fault, on_end in self.probes:
            if at == self.group.now:
                on_end(fault)
        self.health.tick()
        self.was_cut_off |= self.health.is_cut_off


class Group:
    """Peers that hear all reports, also their own. A request of the first one has just failed."""

    def __init__(self, *links: str) -> None:
        self.now = 0.0
        self.reports: list[bool] = []
        self.processes = [Process(self, link) for link in links]
        self.first = self.processes[0]
        self.first.health.request_probe()

    def run(self, seconds: float) -> None:
        for _ in range(int(2 * seconds)):
            self.now += 0.5
            heard = self.reports.copy()
            self.reports.clear()
            for process in self.processes:
                for has_store in heard:
                    process.health.on_peer_report(has_store)
                process.tick()


@pytest.mark.parametrize("link", [*BROKEN, "slow", "denied"])
def test_a_process_is_cut_off_beside_a_healthy_peer_until_its_link_is_mended(link: str) -> None:
    group = Group(link, "good")
    group.run(12)
    for _ in range(100):
        assert [each.health.is_cut_off for each in group.processes] == [True, False]
        group.run(1)
    group.first.link = "good"
    group.run(45)
    assert group.first.health.describe_outage() is None
    probes = [len(each.probes) for each in group.processes]
    group.run(600)
    assert [len(each.probes) for each in group.processes] == probes


@pytest.mark.parametrize("link", BROKEN)
def test_nobody_is_cut_off_by_a_general_outage_whenever_it_ends(link: str) -> None:
    for seconds in range(20, 70):
        group = Group(link, "resets", "silence")
        group.run(seconds)
        assert all(each.health.lacks_store for each in group.processes)
        for each in group.processes:
            each.link = "good"
        group.run(45)
        assert not any(each.was_cut_off or each.health.lacks_store for each in group.processes)


@pytest.mark.parametrize("links", [("denied", "denied"), ("resets", "denied"), ("slow", "slow")])
def test_nobody_steps_back_for_an_operators_fault_or_a_slow_store(links: tuple[str, ...]) -> None:
    group = Group(*links)
    group.run(300)
    assert not any(each.was_cut_off for each in group.processes)


def test_a_process_is_ready_again_when_its_last_healthy_peer_is_gone() -> None:
    group = Group("silence", "good")
    group.run(30)
    group.processes.pop()
    group.run(11)
    assert (group.first.health.lacks_store, group.first.health.is_cut_off) == (True, False)


@pytest.mark.parametrize("link", ["good", "silence"])
def test_probes_tell_a_long_upload_from_a_request_that_hangs(link: str) -> None:
    group = Group("good", link)
    uploader = group.processes[1]
    uploader.health.on_request_started("upload")
    group.run(600)
    assert uploader.was_cut_off == (link == "silence")


def test_a_store_that_stays_slow_pauses_each_process_rarely() -> None:
    group = Group("slow", "slow", "slow")
    group.run(30)
    for _ in range(300):
        group.first.health.request_probe()
        group.run(1)
        assert not any(each.health.lacks_store for each in group.processes)
    for each in group.processes:
        each.link = "good"
    group.run(30)
    group.first.link = "silence"
    group.first.health.request_probe()
    group.run(12)
    assert group.first.health.is_cut_off


def test_a_process_that_stays_slow_steps_back_once_its_peers_have_recovered() -> None:
    group = Group("slow", "slow")
    group.run(60)
    group.processes[1].link = "good"
    group.run(630)
    assert group.first.health.is_cut_off


def test_a_stalled_process_does_not_blame_the_store() -> None:
    group = Group("slow", "good")
    group.run(1)
    group.now += 10
    group.run(0.5)
    assert not group.first.health.lacks_store


def test_processes_that_are_all_refused_still_take_work() -> None:
    group = Group("denied", "denied")
    group.run(60)
    assert [each.health.lacks_store for each in group.processes] == [False, False]


@pytest.mark.parametrize("link", ["good", "denied"])
def test_a_refused_request_counts_only_if_the_probe_is_refused_too(link: str) -> None:
    group = Group("good", link)
    refused = group.processes[1]
    refused.health.on_request_ended("write", "refused")
    group.run(10)
    assert refused.was_cut_off == refused.health.was_refused == (link == "denied")


@pytest.mark.parametrize("peer", ["good", "one folder denied"])
def test_a_refused_folder_moves_work_only_to_a_peer_that_may_write_it(peer: str) -> None:
    group = Group("one folder denied", peer)
    group.first.health.on_request_ended("write", "refused")
    group.run(60)
    assert [each.was_cut_off for each in group.processes] == [peer == "good", False]


def test_a_peer_probes_its_folders_once_however_long_it_is_asked() -> None:
    group = Group("silence", "good")
    group.run(300)
    assert group.first.health.is_cut_off
    assert group.processes[1].folder_probes == 1


def test_answers_to_small_requests_do_not_hide_that_large_ones_hang() -> None:
    group = Group("good", "silence")
    health = group.processes[1].health
    health.on_request_started("large")
    for _ in range(35):
        health.on_request_ended("small", None)
        group.run(1)
    assert health.is_cut_off


@pytest.mark.parametrize("link", [*BROKEN, "denied"])
def test_a_peer_with_a_slow_store_takes_over_from_one_without_any(link: str) -> None:
    group = Group(link, "slow")
    group.run(75)
    for _ in range(100):
        assert [each.health.is_cut_off for each in group.processes] == [True, False]
        group.run(1)
    group.first.link = "slow"
    group.run(200)
    assert not group.first.health.needs_peer
