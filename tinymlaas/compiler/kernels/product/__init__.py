"""The matrix products that convolutions, dense and recurrent layers share."""
