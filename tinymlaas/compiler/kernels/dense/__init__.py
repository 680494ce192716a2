"""FULLY_CONNECTED of int8. Other types, and other kinds of cores, use `convolution`."""
