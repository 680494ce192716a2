"""Lists alternative names of boards, and reads part numbers out of boards' names.

If a new board's name begins like an existing board's, add it to `LATER_BOARD_PREFIXES`, so that
abbreviations still mean the older board.
"""

import re

_ALIASES = {
    "arduino-mega2560": "arduinomega",
    "arduino-uno": "unorev3",
    "arduino-zero": "samd21 atsamd21",
    "blackpill-f411ce": "weactf411",
    "esp32-devkitc": "esp32dev esp32d0wd esp32devkit esp32devkitv1 esp32devkitcv4 esp32doitdevkitv1"
    " esp32wroom esp32wroom32 esp32wroom32d esp32wroom32e esp32wrover nodemcu32s espwroom32",
    "himax-wiseeye2-u55": "himax grovevisionaiv2 grovevisionaimodulev2",
    "nano33ble-sense": "nano33blerev2 nano33blesenserev2",
    "nicla-sense-me": "niclasense",
    "nucleo-f401re": "f401 stm32f401 nucleof401",
    "nucleo-f411re": "f411 stm32f411 nucleof411",
    "rpi-pico": "picow rpipicow raspberrypipicow rp2040plus",
    "rpi-pico2": "pico2 pico2w rpipico2w raspberrypipico2w",
    "xiao-esp32s3": "xiaoesp32s3sense",
    "xiao-nrf52840": "xiaoble xiaoblesense xiaonrf52840sense",
    "xiao-nrf54l15": "xiaonrf54l15sense",
    "xiao-samd21": "seeeduinoxiao",
}
ALIASES = {alias: name for name, aliases in _ALIASES.items() for alias in aliases.split()}
MAKERS = ("seeedstudio", "seeed", "weactstudio", "weact", "arduino", "espressif", "nordic")
"""Vendor names that may precede a board's name, as in PlatformIO's and Zephyr's board IDs."""
LATER_BOARD_PREFIXES = (
    *("blackpill-", "ch32v", "esp32-devkitc", "esp32-s3-", "nicla-", "nrf54l15", "xiao-"),
    *("nucleo-f401re", "nucleo-f411re"),
)
"""Name prefixes of boards added later. An abbreviation that matches one other board keeps it."""
LOW_PRIORITY_PREFIXES = ("nicla-voice", "xiao-")
"""Name prefixes of the boards with the lowest priority when several have the requested MCU."""
FAMILIES = ("esp32",)
"""MCU names that are prefixes of different chips: an ESP32-S2 is not a package of the ESP32."""
PLATFORMIO = {
    "due": "arduino-due",
    "leonardo": "arduino-leonardo",
    "megaatmega2560": "arduino-mega2560",
    "uno": "arduino-uno",
    "zero": "arduino-zero",
    "bbcmicrobit": "microbit",
    "bbcmicrobitv2": "microbit-v2",
    "nano33ble": "nano33ble-sense",
    "pico": "rpi-pico",
    "rpipico": "rpi-pico",
    "discof407vg": "stm32f4-discovery",
    "stm32f4disco": "stm32f4-discovery",
    "discof072rb": "stm32f072b-discovery",
    "stm32f072bdisco": "stm32f072b-discovery",
    "discol475vgiot01a": "b-l475e-iot01a",
    "discol475iot1": "b-l475e-iot01a",
    "esp32c6devkitc": "esp32-c6-devkitc-1",
    "raspberrypi3b": "raspberry-pi-3",
    "lpcxpresso55s69": "lpc55s69-evk",
}
"""Maps PlatformIO's and Zephyr's board IDs to our board names, where they differ."""
USUAL_BOARD_IDS = {
    "arduinonano": "nanoatmega328",
    "arduinopromicro": "sparkfun_promicro16",
    "arduinopromini": "pro16MHzatmega328",
    "bluepill": "bluepill_f103c8",
    "stm32bluepill": "bluepill_f103c8",
    **dict.fromkeys(("edgebadge", "adafruitedgebadge"), "adafruit_pybadge_m4"),
    **dict.fromkeys(("xg24", "xg24devkit", "efr32xg24", "brd2601b"), "xg24_dk2601b"),
    "thunderboardsense2": "tb_sense_12",
    "launchxlcc1352p": "cc1352p1_launchxl",
}
"""Maps common names that fit several listed boards, or none, to the ID of the one that is meant."""
_CHIP_MAKERS = ("infineon", "labs", "nxp", "silabs", "silicon", "st", "ti")
_FILLERS = frozenset(("board", "dev", "development", "kit", "the", *_CHIP_MAKERS))

# The part numbers within the names of boards such as nucleo_g474re, or genericCH32V203C8T6.
_PART_NUMBER_PATTERNS = (
    (re.compile(r"(?:st_)?nucleo_?(wba\d\d[a-z]{2}|[cfghluw][0-9bl]\w\w[a-wz][0-9a-z])"), "stm32"),
    (re.compile(r"(?:disco|b[a-z]+pill|black)_([cfghluw][0-9bl]\w\w[a-z][0-9a-z])"), "stm32"),
    (re.compile(r"(?:generic)?((?:stm32|ch32|at(?:mega|tiny|90))[0-9a-z]+)$"), ""),
    (re.compile(r"(esp32-?[chps][0-9]{1,2})\b"), ""),
)


def normalise(text: str) -> str:
    """Reduce a board name to lower-case letters and digits, so that spellings compare equal."""
    return re.sub(r"[^a-z0-9]", "", text.lower().replace("+", "plus"))


def find_part_numbers(board_id: str) -> list[str]:
    """Return what may be part numbers in a board's ID, such as stm32g474re in nucleo_g474re."""
    matches = (
        (pattern.match(board_id.lower()), prefix) for pattern, prefix in _PART_NUMBER_PATTERNS
    )
    return [prefix + match[1] for match, prefix in matches if match]


def split_words(text: str) -> list[str]:
    """Return the words that tell a board from others, in lower case."""
    words = re.findall("[a-z0-9]+", text.lower().replace("discovery", "disco").replace("'s ", " "))
    return [word for word in words if word not in _FILLERS]
