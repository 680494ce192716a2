"""Says why a rollout's devices have not compared its module's answers with the former module's."""

from __future__ import annotations

from collections import Counter

from tinymlaas.contract.fleets.rollout_status import Step
from tinymlaas.devices.membership import Membership

_NO_ROOM = 4
# By the numbers of `enum tinymlaas_obstacle` in agent/module.h.
_OBSTACLES = {
    1: "its devices' firmware switches that off (TINYMLAAS_NO_COMPARISON)",
    2: "its devices keep no former module",
    3: "the former module has other inputs or outputs",
    _NO_ROOM: "its devices' arenas have no room to run both modules",
    5: "a crash has ended the comparison",
    6: "its devices lose the comparison at each reset (give their port woke and retained_state)",
    7: "a new image or key list has ended the comparison",
    8: "a reset has lost the former module's state",
}


def find_obstacle(members: Membership) -> str:
    """Return the most common reason that devices report for not comparing the two modules."""
    counters = (members.progress[name].after for name in members.at[Step.DONE])
    numbers = Counter(snapshot.obstacle for snapshot in counters if snapshot and snapshot.obstacle)
    if not numbers and any(comparison.no_room for comparison in members.comparisons.values()):
        return _OBSTACLES[_NO_ROOM]  # released agents give no other reason
    for number, _ in numbers.most_common(1):
        return _OBSTACLES.get(number, f"its devices give the reason {number}")
    return ""


def explain_no_pairs(members: Membership) -> str:
    """Explain why the rollout has no usable comparison of the new module with the former one."""
    if (done := members.at[Step.DONE]) and done <= members.find_stragglers():
        return "its updated devices had another module than most"
    if obstacle := find_obstacle(members):
        return obstacle
    if any(comparison.skipped for comparison in members.comparisons.values()):
        return "its devices' inputs do not vary"
    return "its devices' firmware does not run both modules"
