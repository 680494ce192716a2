"""The compiler `fpga`: an int8 model as Verilog and a bitstream, made with open tools.

It is a program that uses only the plugin interface, as a vendor's would.
"""
