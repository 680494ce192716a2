cmake_minimum_required(VERSION 3.16)
project(listen LANGUAGES C)

add_subdirectory(words-cmake)
add_executable(listen listen.c board.c)
target_link_libraries(listen PRIVATE tinymlaas::words)
