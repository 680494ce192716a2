if(NOT CONFIG_TINYMLAAS)
  return()
endif()

set(agent ${CMAKE_CURRENT_LIST_DIR}/../tinymlaas/devices/agent)

# The core, by the name that images have in their header.
if(CONFIG_CPU_CORTEX_M)
  include(${ZEPHYR_BASE}/cmake/gcc-m-cpu.cmake)
  string(REGEX REPLACE "[+].*" "" core ${GCC_M_CPU})
elseif(CONFIG_RISCV AND CONFIG_XIP AND NOT CONFIG_64BIT AND NOT CONFIG_RISCV_ISA_RV32E)
  set(core rv32i)
  foreach(extension M A F C)
    if(CONFIG_RISCV_ISA_EXT_${extension} AND (CONFIG_FPU OR NOT extension STREQUAL "F"))
      string(TOLOWER ${core}${extension} core)
    endif()
  endforeach()
elseif(CONFIG_NATIVE_LIBRARY AND CONFIG_64BIT)
  set(core host)
else()
  message(FATAL_ERROR "tinymlaas runs models in place, on a Cortex-M, on an RV32 that executes "
    "from flash, and on native_sim/native/64, but not on ${BOARD}${BOARD_QUALIFIERS}.")
endif()

foreach(label tinymlaas_slots tinymlaas_journal)
  dt_nodelabel(partition NODELABEL ${label})
  if(NOT partition)
    message(FATAL_ERROR "The devicetree has no flash partition with the node label ${label}. "
      "docs/devices/zephyr.md in the tinymlaas module shows how to add it.")
  endif()
endforeach()

# There is no default key: one that a build machine made up would leave the devices without a signer.
cmake_path(ABSOLUTE_PATH CONFIG_TINYMLAAS_KEYS_FILE BASE_DIRECTORY ${APPLICATION_SOURCE_DIR} OUTPUT_VARIABLE keys)
if(NOT EXISTS ${keys} OR IS_DIRECTORY ${keys})
  message(FATAL_ERROR "The firmware needs the public keys that sign its models. "
    "Run 'tinymlaas agent DIR', and copy DIR/keys.h to ${keys}")
endif()
configure_file(${keys} ${CMAKE_CURRENT_BINARY_DIR}/keys/trusted_keys.h COPYONLY)

# These change the layout of struct tinymlaas_agent, so the application needs them too.
zephyr_compile_definitions(TINYMLAAS_WITHOUT_LWM2M)
zephyr_compile_definitions_ifdef(CONFIG_TINYMLAAS_LWM2M TINYMLAAS_WITH_DELTAS)
zephyr_compile_definitions_ifdef(CONFIG_TINYMLAAS_COMPRESSED_IMAGES TINYMLAAS_COMPRESSED_IMAGES)
zephyr_include_directories(include)

zephyr_library_named(tinymlaas)
zephyr_library_include_directories(${agent} ${CMAKE_CURRENT_BINARY_DIR}/keys)
zephyr_library_compile_definitions(TINYMLAAS_CORE="${core}")
zephyr_library_sources(${agent}/module.c ${agent}/slots.c ${agent}/updater.c src/partitions.c src/port.c)
zephyr_library_sources_ifdef(CONFIG_TINYMLAAS_LWM2M ${agent}/delta.c src/engine.c src/resources.c)

if(NOT "${CONFIG_TINYMLAAS_UPDATABLE_MODULE}" STREQUAL "")
  cmake_path(ABSOLUTE_PATH CONFIG_TINYMLAAS_UPDATABLE_MODULE BASE_DIRECTORY ${APPLICATION_SOURCE_DIR}
    OUTPUT_VARIABLE updatable)
  if(NOT EXISTS ${updatable}/tinymlaas_code.h)
    message(FATAL_ERROR "CONFIG_TINYMLAAS_UPDATABLE_MODULE names no updatable module. "
      "Run 'tinymlaas agent DIR --for MODULE.zip', and copy DIR/updatable to ${updatable}")
  endif()
  file(GLOB updatable_sources CONFIGURE_DEPENDS ${updatable}/*.c)
  zephyr_compile_definitions(TINYMLAAS_WEIGHTS_ONLY)
  zephyr_include_directories(${updatable})
  zephyr_library_sources(${updatable_sources})
endif()

if(CONFIG_TINYMLAAS_PSA)
  zephyr_library_compile_definitions(TINYMLAAS_PSA)
  zephyr_library_link_libraries_ifdef(CONFIG_MBEDTLS mbedTLS)
else()
  # Not mbedtls_ecdsa_verify: it allocates from the heap that is sized for the firmware's TLS sessions, and a good
  # model would pass for damaged whenever that is full.
  zephyr_library_sources(${agent}/p256.c ${agent}/sha256.c)
endif()

if(CONFIG_NATIVE_LIBRARY)
  target_sources(native_simulator INTERFACE ${CMAKE_CURRENT_LIST_DIR}/src/host.c)
elseif(CONFIG_XIP)
  zephyr_linker_sources(SECTIONS src/partitions.ld)
endif()
