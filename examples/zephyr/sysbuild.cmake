# MCUboot is a build of its own, and has to agree with the application on where its slots are.
string(REPLACE "/" "_" board "${BOARD}${BOARD_QUALIFIERS}")
if(EXISTS ${APP_DIR}/boards/${board}.overlay)
  set(mcuboot_EXTRA_DTC_OVERLAY_FILE ${APP_DIR}/boards/${board}.overlay CACHE INTERNAL "")
endif()
