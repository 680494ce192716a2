"""DEPTHWISE_CONV_2D. For processors with vectors, AVR and MSP430 see `convolution`."""
