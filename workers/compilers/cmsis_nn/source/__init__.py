"""The kernels ``cmsis-nn/source``: C that calls the copy of CMSIS-NN in the user's SDK."""
