# Stands in for ESP-IDF, which no package registry has: what its guide "Build System" says of
# components, with the flags of its tools/cmake/build.cmake and of CONFIG_COMPILER_OPTIMIZATION_DEBUG.
macro(idf_component_register)
  cmake_parse_arguments(given "" "" "SRCS;INCLUDE_DIRS" ${ARGN})
  get_filename_component(COMPONENT_NAME . ABSOLUTE)
  get_filename_component(COMPONENT_NAME ${COMPONENT_NAME} NAME)
  set(COMPONENT_LIB __idf_${COMPONENT_NAME})
  add_library(${COMPONENT_LIB} STATIC ${given_SRCS})
  target_include_directories(${COMPONENT_LIB} PUBLIC ${given_INCLUDE_DIRS})
endmacro()

macro(project name)
  _project(${name} C)
  add_compile_options(-std=gnu17 -Og -mlongcalls -ffunction-sections -fdata-sections -Wall -Werror=all
    -Wextra -Wno-error=unused-function -Wno-error=unused-variable -Wno-unused-parameter -Wno-sign-compare
    -fstrict-volatile-bitfields -fno-jump-tables -fno-tree-switch-conversion)
  add_subdirectory(main)
  file(GLOB components components/*)
  foreach(folder ${components} ${EXTRA_COMPONENT_DIRS})
    get_filename_component(component ${folder} NAME)
    add_subdirectory(${folder} ${component})
    target_link_libraries(__idf_main PUBLIC __idf_${component})
  endforeach()
  add_executable(app $ENV{IDF_PATH}/xtensa.c $ENV{IDF_PATH}/rom.c)
  target_link_libraries(app __idf_main m)
endmacro()
