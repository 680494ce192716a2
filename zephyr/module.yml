name: tinymlaas
build:
  cmake: zephyr
  kconfig: zephyr/Kconfig
