"""The ESP32 component's partition table follows ESP-IDF's guide "Partition Tables"."""

from __future__ import annotations

from pathlib import Path

import pytest

from tinymlaas.contract.errors import UsageError
from tinymlaas.devices.esp32_partitions import FlashNeeds, plan_partitions, read_partitions
from tinymlaas.targets import catalog
from tinymlaas.targets.esp32_chips import find_esp32_board, parse_flash_size


def needs(image_bytes: int, megabytes: int, mapped_bytes: int | None = None) -> FlashNeeds:
    return FlashNeeds(image_bytes, image_bytes + 20_000, megabytes << 20, mapped_bytes)


@pytest.mark.parametrize(
    ("image_bytes", "megabytes", "place"),  # as commit 40783872 has printed them
    [
        (1, 4, "0x3d0000, 0x10000"),
        (28_672, 4, "0x3d0000, 0x20000"),
        (200_000, 4, "0x350000, 0xa0000"),
        (400_000, 8, "0x6b0000, 0x130000"),
        (1_000_000, 8, "0x510000, 0x2e0000"),
        (2_500_000, 16, "0x8b0000, 0x730000"),
    ],
)
def test_released_tables_stay_on_boards_that_they_fit(
    image_bytes: int, megabytes: int, place: str
) -> None:
    for flash in (megabytes, 32):
        table = plan_partitions(needs(image_bytes, flash))
        assert table.line == f"tinymlaas, data, undefined, {place}, encrypted"
        assert table.flash_megabytes == megabytes


@pytest.mark.parametrize(
    ("image_bytes", "megabytes", "apps"), [(300_000, 4, 2), (400_000, 4, 1), (100_000, 2, 1)]
)
def test_small_flash_loses_the_spare_room_and_then_the_second_app(
    image_bytes: int, megabytes: int, apps: int, tmp_path: Path
) -> None:
    table = plan_partitions(needs(image_bytes, megabytes))
    assert (table.flash_megabytes, len(table.app_sizes)) == (megabytes, apps)
    (path := tmp_path / "table.csv").write_text(table.text)
    assert read_partitions(path) == table


@pytest.mark.parametrize(
    ("asked", "said"),
    [
        (needs(1_000_000, 4), "the board's 4 MB of flash: .* give --flash-size"),
        (needs(1_500_000, 8, 4 << 20), "the flash that the chip can map"),
        (needs(6_000_000, 32), "the flash that the chip can map"),
    ],
)
def test_model_that_fits_no_table_is_refused(asked: FlashNeeds, said: str) -> None:
    with pytest.raises(UsageError, match=said):
        plan_partitions(asked)


def test_table_may_leave_out_offsets_and_have_units(tmp_path: Path) -> None:
    path = tmp_path / "table.csv"
    path.write_text(
        "# mine\nnvs,data,nvs,,16K\n\nfactory, app, factory, , 2M\ntinymlaas,64,0,,65536"
    )
    table = read_partitions(path)
    assert (table.end, table.size, table.app_sizes) == (0x22_0000, 0x1_0000, (2 << 20,))
    assert not needs(28_672, 4).find_obstacle(table)
    assert "has 65,536 B, and needs 73,728 B" in needs(28_673, 4).find_obstacle(table)
    assert "is for 4 MB of flash" in needs(1, 2).find_obstacle(table)
    path.write_text("factory,app,factory,64K,2M\ntinymlaas,data,undefined,1M,64K")
    with pytest.raises(UsageError, match="line 2: the partition 'tinymlaas' overlaps"):
        read_partitions(path)
    path.write_text("nvs, data\n")
    with pytest.raises(UsageError, match="line 1: write offset and size"):
        read_partitions(path)


@pytest.mark.parametrize(
    ("name", "chip", "megabytes"),
    [
        ("xiao-esp32c6", "esp32c6", 4),
        ("esp32-s3-devkitc-1", "esp32s3", 8),
        ("ESP32-H2", "esp32h2", 2),
        ("ESP32-S2-WROOM-N16", "esp32s2", 16),
        ("ESP32-WROOM-32E-N16", "esp32", 16),
        ("m5stack-fire", "esp32", 16),
    ],
)
def test_boards_chip_and_whole_flash_are_found(name: str, chip: str, megabytes: int) -> None:
    profile = catalog.get(name)
    found = find_esp32_board(profile.capability_class(), profile)
    assert (found.idf_target, found.flash_bytes) == (chip, megabytes << 20)
    assert find_esp32_board(profile.capability_class(), None).idf_target == chip


def test_other_risc_v_boards_are_not_taken_for_an_esp32() -> None:
    assert find_esp32_board(catalog.get("longan-nano").capability_class(), None) is None


@pytest.mark.parametrize("text", ["8", "3M", "much"])
def test_flash_size_must_be_that_of_a_chip(text: str) -> None:
    with pytest.raises(UsageError, match="such as 4M"):
        parse_flash_size(text)


@pytest.mark.parametrize("factory", ["256K", "2M"])
def test_users_table_is_judged_by_its_smallest_ota_partition(factory: str, tmp_path: Path) -> None:
    (path := tmp_path / "table.csv").write_text(
        f"f,app,factory,,{factory}\na,app,ota_0,,1M\nb,app,ota_1,,512K\n"
        "nvs,data,nvs,,16K\ntinymlaas,data,undefined,,2M"
    )
    table = read_partitions(path)
    assert "an app partition is too small" in needs(700_000, 8).find_obstacle(table)
    assert not needs(200_000, 8).find_obstacle(table)
    small, misplaced = needs(200_000, 8).list_risks(table)
    assert "only 304,288 B beside the module" in small
    assert "multiple of 64 KiB" in misplaced
