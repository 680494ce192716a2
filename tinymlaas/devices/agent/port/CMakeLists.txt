# The agent as a library: add_subdirectory(this folder), then link your firmware with tinymlaas_agent.
cmake_minimum_required(VERSION 3.16)
project(tinymlaas_agent C)
add_library(tinymlaas_agent STATIC agent.c coap.c delta.c module.c p256.c port.c sha256.c slots.c)
target_include_directories(tinymlaas_agent PUBLIC ${CMAKE_CURRENT_SOURCE_DIR})
target_compile_features(tinymlaas_agent PUBLIC c_std_11)
