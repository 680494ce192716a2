# Fails, and deletes the firmware, if any of its bytes lies in the agent's journal or slots.
# CMakeLists.txt runs this after each link. Any other build can too:
#
#     cmake -DFIRMWARE=firmware.elf -DREADELF=arm-none-eabi-readelf -P check_flash.cmake
#
# The addresses are read from the constant `port` in the firmware, so they are those that the agent will erase.
cmake_minimum_required(VERSION 3.16)
set(hex "[0-9a-f]+")

# Sets `result` to the little-endian word at an offset of the file.
function(read_word result offset)
  math(EXPR offset "${offset}")
  file(READ "${FIRMWARE}" bytes OFFSET ${offset} LIMIT 4 HEX)
  string(REGEX REPLACE "(..)(..)(..)(..)" "\\4\\3\\2\\1" bytes "${bytes}")
  math(EXPR word "0x0${bytes}")
  set(${result} ${word} PARENT_SCOPE)
endfunction()

# Converts `value` between the columns of a segment: 1 is the offset in the file, 2 the address at run time, and 3
# the address in flash. `result` is empty if no segment has it.
function(translate result value from to)
  set(${result} "" PARENT_SCOPE)
  foreach(segment IN LISTS segments)
    string(REGEX MATCH "(0x${hex}) (0x${hex}) (0x${hex}) (0x${hex})" columns "${segment}")
    math(EXPR inside "${value} - ${CMAKE_MATCH_${from}}")
    math(EXPR size "${CMAKE_MATCH_4}")
    if(inside GREATER_EQUAL 0 AND inside LESS size)
      math(EXPR found "${CMAKE_MATCH_${to}} + ${inside}")
      set(${result} ${found} PARENT_SCOPE)
    endif()
  endforeach()
endfunction()

# Sets `result` if the firmware reserves these bytes itself, by an array that begins at the journal or a slot.
function(is_reserved result start end)
  set(${result} FALSE PARENT_SCOPE)
  foreach(first ${journal} ${slot_0} ${slot_1})
    math(EXPR digits "${first}" OUTPUT_FORMAT HEXADECIMAL)
    string(REPLACE "0x" "0*" digits "${digits}")
    if(first LESS_EQUAL start AND listing MATCHES ": ${digits} +([0-9a-fx]+) OBJECT")
      math(EXPR last "${first} + ${CMAKE_MATCH_1}")
      if(last GREATER_EQUAL end AND last IN_LIST ends)
        set(${result} TRUE PARENT_SCOPE)
      endif()
    endif()
  endforeach()
endfunction()

function(require_clear what start end)
  is_reserved(reserved ${start} ${end})
  translate(image ${start} 3 1)
  if(image)
    read_word(magic "${image} + 64")
  endif()
  if(reserved OR magic EQUAL 1229737300) # "TMLI": the factory's image is linked in
    return()
  endif()
  foreach(section IN LISTS sections)
    string(REGEX MATCH "^([^ ]+) +([^ ]+) +${hex} (${hex}) (${hex})" columns "${section}")
    set(name "${CMAKE_MATCH_1}")
    set(type "${CMAKE_MATCH_2}")
    math(EXPR size "0x${CMAKE_MATCH_4}")
    translate(first "0x${CMAKE_MATCH_3}" 1 3)
    if(type STREQUAL "NOBITS" OR size EQUAL 0 OR first STREQUAL "")
      continue()
    endif()
    math(EXPR last "${first} + ${size}")
    if(first LESS end AND last GREATER start)
      foreach(address first last start end)
        math(EXPR ${address} "${${address}}" OUTPUT_FORMAT HEXADECIMAL)
      endforeach()
      file(REMOVE "${FIRMWARE}")
      message(FATAL_ERROR " the firmware's ${name} (${first} to ${last}) overlaps ${what} (${start} to ${end}), "
        "which the agent erases: link with the regions of ${CMAKE_CURRENT_LIST_DIR}/tinymlaas_flash.ld, "
        "or for new devices change the addresses in port.c")
    endif()
  endforeach()
endfunction()

if(NOT READELF)
  set(READELF readelf)
endif()
execute_process(COMMAND "${READELF}" -W -S -l -s "${FIRMWARE}" OUTPUT_VARIABLE listing)
string(REGEX MATCHALL "LOAD +0x${hex} 0x${hex} 0x${hex} 0x${hex}" segments "${listing}")
string(REGEX MATCHALL "[^] \n]+ +[A-Z_]+ +${hex} ${hex} ${hex} ${hex} +W?A" sections "${listing}")
# Link-time optimisation adds to the name. Other variables of that name are smaller, or have other fields.
string(REGEX MATCHALL ": ${hex} +[1-9][0-9][0-9] OBJECT[^\n]* port(\\.[^\n]*)?\n" ports "${listing}")

set(checked FALSE)
foreach(port IN LISTS ports)
  string(REGEX MATCH "${hex}" address "${port}")
  translate(at "0x${address}" 2 1)
  if(NOT at)
    continue()
  endif()
  foreach(field context slot_0 slot_1 slot_bytes journal page_bytes write_bytes) # struct tinymlaas_port
    read_word(${field} ${at})
    math(EXPR at "${at} + 4")
  endforeach()
  if(journal AND slot_0 AND slot_1 AND write_bytes MATCHES "^(1|2|4|8|16|32|64|128|256|512|1024|2048|4096)$")
    math(EXPR journal_end "${journal} + 2 * ${page_bytes}")
    math(EXPR slot_0_end "${slot_0} + ${slot_bytes}")
    math(EXPR slot_1_end "${slot_1} + ${slot_bytes}")
    set(ends ${journal_end} ${slot_0_end} ${slot_1_end})
    require_clear("the journal" ${journal} ${journal_end})
    require_clear("slot 0" ${slot_0} ${slot_0_end})
    require_clear("slot 1" ${slot_1} ${slot_1_end})
    set(checked TRUE)
  endif()
endforeach()
if(NOT checked)
  message(WARNING " ${READELF} shows no constant `port` in ${FIRMWARE}: "
    "check yourself that none of the firmware lies in the agent's flash")
endif()
